//! The endpoints that stand for another tool's hosts and proxies.

use crate::frp_template;

/// The endpoint of a host that moves to the nodes. It has the whole host, so that the files of two sites do not share one.
pub(crate) fn host_endpoint(host: &str) -> String {
    let host = lowercase(domain(host));
    let (prefix, name) = host.strip_prefix("*.").map_or(("", host.as_str()), |name| ("wildcard.", name));
    piko_wire::endpoint_of_host(&format!("{prefix}{}", ascii(name)))
}

/// A host without its port and its trailing dot.
pub(crate) fn domain(host: &str) -> &str {
    host.split(':').next().unwrap_or_default().trim_end_matches('.')
}

pub(crate) fn first_label(host: &str) -> String {
    lowercase(host.split(['.', ':']).next().unwrap_or_default())
}

/// The name of a variable keeps its case.
pub(crate) fn lowercase(host: &str) -> String {
    if frp_template::is_in(host) { host.to_owned() } else { host.to_ascii_lowercase() }
}

/// Replaces the characters that an endpoint's name cannot have.
pub(crate) fn endpoint_id(name: &str) -> String {
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_.~".contains(c) || frp_template::is_mark(c);
    ascii(name).replace(|c| !fits(c), "-")
}

/// Punycode keeps names with other letters distinct, and browsers turn a host name into it.
fn ascii(name: &str) -> String {
    if name.is_ascii() || frp_template::is_in(name) {
        return name.to_owned();
    }
    idna::domain_to_ascii(name).unwrap_or_else(|_| name.to_owned())
}
