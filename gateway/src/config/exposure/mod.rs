//! What a valid configuration exposes to people who may not belong there.
//!
//! Startup, a reload, `piko config check` and `piko doctor` all print these findings. Each starts with its key, and names
//! the setting that fixes it.

mod addresses;
mod keys;
mod ports;
mod sections;
#[cfg(test)]
mod tests;

pub(crate) use self::addresses::{ListenerTrustWarning, address_problem};
pub(super) use self::sections::Sections;
use super::{EndpointConfig, ProxyConfig};

/// Returns everything that the configuration exposes, gravest first.
pub(super) fn findings(config: &Sections<'_>) -> Vec<String> {
    let proxy = config.proxy;
    let entries: Vec<_> = proxy.endpoints.iter().map(|(name, entry)| (name.as_str(), entry)).collect();
    let mut findings = ports::findings(config);
    findings.extend(keys::findings(config));
    findings.extend(addresses::finding(proxy, &entries, config.plugins));
    findings.extend(open_logins(proxy, &entries));
    findings
}

/// Returns what these entries of a dynamic source expose.
pub(crate) fn of_entries(proxy: &ProxyConfig, entries: &[(&str, &EndpointConfig)]) -> Vec<String> {
    let mut findings = Vec::from_iter(addresses::finding(proxy, entries, &[]));
    findings.extend(open_logins(proxy, entries));
    findings
}

/// Finds the logins without a rule at a provider where anyone can create an account.
fn open_logins(proxy: &ProxyConfig, entries: &[(&str, &EndpointConfig)]) -> Vec<String> {
    let mut findings = Vec::new();
    for (pattern, endpoint) in entries {
        let methods = endpoint.access.iter().flat_map(|access| access.any_of.iter().flatten());
        for (i, method) in methods.enumerate() {
            if let Some(rule) = &method.login
                && rule.claims.is_empty()
                && let Some(login) = proxy.logins.get(&rule.name)
                && login.is_public()
            {
                findings.push(format!(
                    "proxy.endpoints.{pattern}.access.any_of[{i}].login: admits anyone with an account at {}; add \
                     claims, or `claims: {{sub: [\"*\"]}}` if that is intended",
                    login.provider_url()
                ));
            }
        }
    }
    findings
}
