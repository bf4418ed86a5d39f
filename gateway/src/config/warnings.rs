//! Warnings about policies that are valid, but probably do not do what their author expects.

mod limits;
mod patterns;
mod routers;

use std::collections::HashSet;

use piko_auth::AuthConfig;
use piko_plugin_host::PluginConfig;
use piko_units::spellings;

use self::patterns::{matches_tenant, tenant_prefix, without_tenant};
pub(crate) use self::routers::may_route;
pub(super) use self::routers::of_routers;
use super::hosts::parse_host;
use super::proxy::ProxyConfig;
use super::{AccessConfig, ClaimValue, ClaimsConfig, EndpointConfig, normal_domain};
use crate::names::parent_domains;

/// Each warning starts with its key.
pub(super) fn of_policies(proxy: &ProxyConfig, plugins: &[PluginConfig]) -> Vec<String> {
    let entries: Vec<_> = proxy.endpoints.iter().map(|(name, entry)| (name.as_str(), entry)).collect();
    [of_entries(proxy, &entries, plugins), limits::of_limits(proxy, plugins)].concat()
}

/// Like [`of_policies`], for entries from any source.
pub(crate) fn of_entries(
    proxy: &ProxyConfig,
    entries: &[(&str, &EndpointConfig)],
    plugins: &[PluginConfig],
) -> Vec<String> {
    let mut warnings = Vec::new();
    let domains = proxy.domains.iter().chain(proxy.tenants.values().flat_map(|tenant| &tenant.domains));
    let domains: HashSet<_> = domains.map(|domain| normal_domain(domain)).collect();
    for &(pattern, endpoint) in entries {
        let key = format!("proxy.endpoints.{pattern}");
        let naming = own_host(pattern, endpoint).or_else(|| subdomain(pattern, &domains));
        warnings.extend(naming.map(|message| format!("{key}: {message}")));
        warnings.extend(matched_tenants(pattern, proxy.tenants.keys().map(String::as_str)));
        if endpoint.max_body.is_some_and(|size| size.0 == 0) {
            warnings
                .push(format!("{key}.max_body: 0 refuses every request body; remove the key for no limit"));
        }
        warnings.extend(endpoint.access.iter().flat_map(|access| of_access(&key, access)));
    }
    for (i, plugin) in plugins.iter().enumerate() {
        let misnamed = plugin.endpoints.iter().filter_map(|pattern| subdomain(pattern, &domains));
        warnings.extend(misnamed.map(|message| format!("plugins[{i}].endpoints: {message}")));
    }
    warnings
}

/// `piko token new` trims a key file, but a Kubernetes Secret passes its last newline on.
pub(super) fn of_key((port, auth): (&str, &AuthConfig)) -> Option<String> {
    auth.hmac_secret_key.expose().ends_with('\n').then(|| {
        format!(
            "{port}.auth.hmac_secret_key: ends in a newline, which is part of the key, so the tokens of \
             `piko token new` are invalid; remove it, for example with --from-literal for a Kubernetes Secret"
        )
    })
}

/// In a token, `dev-*` names endpoints of one tenant. In a policy, its `*` also matches the slash of `dev-co/web`.
pub(crate) fn matched_tenants<'t>(pattern: &str, tenants: impl Iterator<Item = &'t str>) -> Option<String> {
    tenant_prefix(pattern).filter(|prefix| !prefix.is_empty())?;
    let spellings = spellings(pattern);
    let mut matched = tenants.filter(|id| spellings.iter().any(|pattern| matches_tenant(pattern, id)));
    let first = matched.next()?;
    let others = match matched.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "proxy.endpoints.{pattern}: also matches endpoints of the tenant {first}{others}, since a wildcard \
         matches a slash; choose a prefix that no tenant's ID has"
    ))
}

fn own_host(pattern: &str, endpoint: &EndpointConfig) -> Option<String> {
    let name = without_tenant(pattern);
    let as_host = parse_host(name).ok().filter(|host| host.contains('.'))?;
    endpoint.hosts.iter().any(|host| parse_host(host).is_ok_and(|host| host == as_host)).then(|| {
        format!(
            "is named after its host, so it applies only if an agent listens on the endpoint {name}; name the \
             entry after the agent's endpoint"
        )
    })
}

/// A host under a domain selects the endpoint that its first labels name, not one with the whole host as its name.
fn subdomain(pattern: &str, domains: &HashSet<String>) -> Option<String> {
    let lower = without_tenant(pattern).to_ascii_lowercase();
    let domain = parent_domains(lower.trim_end_matches('.')).find(|domain| domains.contains(*domain))?;
    let name = pattern.trim_end_matches('.');
    let name = &name[..name.len() - domain.len() - 1];
    Some(format!(
        "{pattern:?} is a host under {domain}, not an endpoint, so it does not apply to requests for that host; \
         write {name:?}"
    ))
}

fn of_access(key: &str, access: &AccessConfig) -> Vec<String> {
    if access.allow_ips.is_none() && access.deny_ips.is_empty() && access.any_of.is_none() {
        return vec![format!(
            "{key}.access: has no rule, so it restricts nothing; add allow_ips, deny_ips or any_of"
        )];
    }
    let mut warnings = Vec::new();
    for (i, method) in access.any_of.iter().flatten().enumerate() {
        let login = method.login.iter().map(|login| ("login", &login.claims));
        for (name, claims) in login.chain(method.token.iter().map(|token| ("token", &token.claims))) {
            let describe = |message| format!("{key}.access.any_of[{i}].{name}.claims.email: {message}");
            warnings.extend(emails(claims).map(describe));
        }
    }
    warnings
}

fn emails(claims: &ClaimsConfig) -> impl Iterator<Item = String> {
    claims.get("email").into_iter().flatten().filter_map(|value| {
        let ClaimValue::Text(text) = value else { return None };
        let domain = text.trim_start_matches(['*', '@']);
        let problem = match (text.contains('@'), text.contains('*')) {
            (true, _) if text.starts_with('@') => "matches no address",
            (false, false) => "matches no address",
            (false, true) if domain.contains('.') && !domain.starts_with('.') && !domain.contains('*') => {
                "also matches other domains that end in the same letters"
            }
            _ => return None,
        };
        Some(format!("{text:?} {problem}; for a whole domain, write \"*@{domain}\""))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn warnings(proxy: &str) -> Vec<String> {
        of_policies(&serde_yaml::from_str(proxy).unwrap(), &[])
    }

    #[test]
    fn a_pattern_matches_tenants_as_written_and_in_lowercase() {
        for (pattern, id, warns) in
            [("Dev-*", "dev-co", true), ("Dev-*", "Dev-co", true), ("dev-*", "Dev-co", false)]
        {
            assert_eq!(matched_tenants(pattern, [id].into_iter()).is_some(), warns, "{pattern} {id}");
        }
    }

    #[test]
    fn a_key_that_ends_in_a_newline_warns() {
        for (key, warns) in [("key\n", true), ("key", false)] {
            let auth = AuthConfig { hmac_secret_key: key.to_owned().into(), ..AuthConfig::default() };
            assert_eq!(of_key(("admin", &auth)).is_some(), warns);
        }
    }

    #[test]
    fn likely_mistakes_name_their_fix() {
        let email = |value: &str| {
            format!("a: {{access: {{any_of: [{{token: {{claims: {{email: ['{value}']}}}}}}]}}}}")
        };
        let check = |entry: &str| {
            warnings(&format!(
                "domains: ['*.example.test']\ntenants: {{acme: {{domains: [acme.test]}}}}\nendpoints: {{{entry}}}"
            ))
        };
        for (entry, fix) in [
            ("shop.example.org: {hosts: [Shop.example.org.]}", "name the entry after"),
            ("App.Example.test: {internal: true}", "write \"App\""),
            ("'*.example.test': {internal: true}", "write \"*\""),
            ("acme/a.acme.test: {internal: true}", "write \"acme/a\""),
            ("a: {max_body: 0}", "remove the key"),
            ("a: {access: {}}", "add allow_ips"),
            (&email("@example.com"), "\"*@example.com\""),
            (&email("example.com"), "\"*@example.com\""),
            (&email("*example.com"), "\"*@example.com\""),
        ] {
            let found = check(entry);
            assert!(found.len() == 1 && found[0].contains(fix), "{entry}: {found:?}");
        }
        for entry in [
            "shop: {hosts: [shop.example.org]}",
            "'*.s3': {max_body: 1}",
            &email("*@example.com"),
            &email("*"),
        ] {
            assert_eq!(check(entry), [""; 0], "{entry}");
        }
    }
}
