//! Checks of the node's public host names: DNS, the HTTPS and redirect ports, the ACME directory and certificates.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use piko_gateway::check_acme_directory;
use piko_gateway::config::{ProxyConfig, normal_domain};
use serde_json::Value;
use url::{Host, Url};

use super::net;
use super::report::Report;
use crate::commands::client::admin::Admin;
use crate::commands::support::time::timestamp;

/// Names to resolve, since each lookup may take until its timeout.
const MAX_NAMES: usize = 20;
/// The label that stands in for a wildcard.
const SAMPLE_LABEL: &str = "piko-doctor";

/// Runs the checks. `admin` is the node's admin port, if the node is running.
pub(super) async fn check(report: &mut Report, proxy: &ProxyConfig, admin: Option<&Admin>) {
    let names = names(proxy);
    let mut first = Vec::new();
    for name in names.iter().take(MAX_NAMES) {
        let found = net::addresses(report, name, public_port(proxy)).await;
        if first.is_empty() {
            first = found;
        }
    }
    if names.len() > MAX_NAMES {
        report.skip("dns", format!("{} more names are not checked", names.len() - MAX_NAMES));
    }
    if proxy.acme.is_enabled() {
        directory(report, proxy).await;
    }
    let Some(admin) = admin else {
        if !names.is_empty() {
            report.skip("public ports, certificates", "only checked while the node is running".to_owned());
        }
        return;
    };
    if proxy.acme.is_enabled() || !proxy.public_url.is_empty() {
        ports(report, proxy, &first).await;
    }
    if proxy.has_tls() {
        match admin.get("/status/certificates").await {
            Ok(list) => {
                for entry in list.as_array().into_iter().flatten() {
                    certificate(report, entry);
                }
            }
            Err(e) => report.skip("certificates", format!("cannot fetch them from the node: {e:#}")),
        }
    }
}

/// The configured names that must resolve, in ASCII.
fn names(proxy: &ProxyConfig) -> BTreeSet<String> {
    let mut names = vec![proxy.agent_host.clone()];
    names.extend(proxy.endpoints.values().flat_map(|endpoint| endpoint.hosts.iter().cloned()));
    if proxy.acme.is_enabled() {
        names.extend(proxy.acme.names.iter().cloned());
        names.extend(proxy.domains.iter().map(|domain| format!("*.{}", normal_domain(domain))));
    }
    let hosts = names.iter().filter_map(|name| Host::parse(&name.replacen('*', SAMPLE_LABEL, 1)).ok());
    hosts.map(|host| host.to_string()).collect()
}

/// The port that clients connect to.
fn public_port(proxy: &ProxyConfig) -> u16 {
    let url = Url::parse(&proxy.public_url.replacen('*', SAMPLE_LABEL, 1)).ok();
    url.and_then(|url| url.port_or_known_default()).unwrap_or_else(|| proxy.bind_addr.socket().port())
}

/// Connects to the public ports at the addresses of one name.
async fn ports(report: &mut Report, proxy: &ProxyConfig, addresses: &[SocketAddr]) {
    let hint = "check that the DNS record has this server's address, and that firewalls pass the port";
    net::connects(report, addresses, hint).await;
    // Behind a load balancer that maps ports, the public number of the redirect port is unknown.
    let is_direct = public_port(proxy) == proxy.bind_addr.socket().port();
    if let Some(redirect) = &proxy.redirect_bind_addr
        && is_direct
    {
        let port = redirect.socket().port();
        let addresses: Vec<_> = addresses.iter().map(|addr| SocketAddr::new(addr.ip(), port)).collect();
        net::connects(report, &addresses, hint).await;
    }
}

async fn directory(report: &mut Report, proxy: &ProxyConfig) {
    let name = "acme directory";
    let url = &proxy.acme.directory;
    match check_acme_directory(&proxy.acme).await {
        Ok(()) => report.good(name, format!("{url} responds")),
        Err(error) => report.problem(
            name,
            format!("{url}: {error}"),
            "check proxy.acme, and outbound HTTPS from this machine",
        ),
    }
}

/// Reports one entry of `/status/certificates`.
fn certificate(report: &mut Report, entry: &Value) {
    let field = |key: &str| match &entry[key] {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    };
    let name = format!("certificate {}", field("name"));
    let error = field("error");
    let expiry = timestamp(entry["expires_at"].as_u64().unwrap_or_default());
    let valid = format!("from {}, valid until {expiry}", field("source"));
    let hint = "check the name's DNS record and the ports; see docs/guides/certificates.md";
    match field("state").as_str() {
        "valid" if error.is_empty() => report.good(&name, valid),
        // No order has failed, so the error is from `data_dir`.
        "valid" if entry["failures"] == 0 => report.warn(
            &name,
            format!("{valid}, but not stored: {error}"),
            "free disk space, or repair that file",
        ),
        "valid" => report.warn(&name, format!("{valid}, but not renewed: {error}"), hint),
        "pending" => report.warn(&name, "not issued yet".to_owned(), "check again in a minute"),
        state => report.problem(&name, format!("{state}: {error}"), hint),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn domains_are_only_checked_with_acme() {
        let mut proxy = ProxyConfig { domains: vec!["example.com".into()], ..ProxyConfig::default() };
        assert!(names(&proxy).is_empty());
        proxy.acme.email = "ops@example.com".into();
        proxy.acme.names = vec!["bücher.example".into()];
        assert_eq!(Vec::from_iter(names(&proxy)), ["piko-doctor.example.com", "xn--bcher-kva.example"]);
    }

    #[test]
    fn only_a_failed_certificate_is_a_problem() {
        let mut report = Report::default();
        certificate(&mut report, &json!({"name": "a", "state": "pending"}));
        certificate(&mut report, &json!({"name": "b", "state": "valid", "error": "rate limited"}));
        certificate(&mut report, &json!({"name": "d", "state": "valid", "failures": 0, "error": "full"}));
        assert!(
            report.render().contains("not renewed: rate") && report.render().contains("not stored: full")
        );
        assert!(report.is_healthy());
        certificate(&mut report, &json!({"name": "c", "state": "failed", "error": "no A record"}));
        assert!(report.render().contains("PROBLEM  certificate c: failed: no A record"));
    }
}
