//! Comparison of the guards of ports, tenants and plugins.

use std::collections::HashMap;

use piko_auth::AuthConfig;
use piko_plugin_host::{OnError, PluginConfig};

use super::access::{covers, includes};
use super::report::{REMOVED, Report, WeakenedGuard};
use crate::config::{Config, EndpointConfig};

pub(super) fn compare(before: &Config, after: &Config, found: &mut Vec<WeakenedGuard>) {
    let old = &before.proxy;
    let new = &after.proxy;
    let mut report = Report::new(found, "proxy");
    let trusts_more = !includes(&old.trusted_proxies, &new.trusted_proxies);
    report.add_if(trusts_more, "trusted_proxies", "lets more clients choose their address");
    let passes_underscores = new.http.passes_underscores() && !old.http.passes_underscores();
    report.add_if(passes_underscores, "http.underscore_headers", "lets clients spoof headers");
    let opens_probes = after.admin.open_probes && !before.admin.open_probes && before.admin.auth.is_enabled();
    Report::new(found, "admin").add_if(opens_probes, "open_probes", "was enabled");

    let before_dynamic = &before.dynamic;
    let dynamic = &after.dynamic;
    let mut report = Report::new(found, "dynamic");
    for pattern in before_dynamic.required.iter().filter(|pattern| !covers(&dynamic.required, pattern)) {
        report.add("required", format!("no longer includes {pattern}"));
    }

    auth(&old.auth, &new.auth, Report::new(found, "proxy.auth"));
    auth(&before.upstream.auth, &after.upstream.auth, Report::new(found, "upstream.auth"));
    auth(&before.admin.auth, &after.admin.auth, Report::new(found, "admin.auth"));
    let none = AuthConfig::default();
    for (id, tenant) in &old.tenants {
        let report = Report { tenant: Some(id), ..Report::new(found, format!("proxy.tenants.{id}.auth")) };
        auth(&tenant.auth, new.tenants.get(id).map_or(&none, |tenant| &tenant.auth), report);
    }
    let tenants: HashMap<_, _> =
        after.upstream.tenants.iter().map(|tenant| (&tenant.id, &tenant.auth)).collect();
    for (i, tenant) in before.upstream.tenants.iter().enumerate() {
        // While other tenants remain, the agents of a removed one are refused.
        let Some(now) = tenants.get(&tenant.id).copied().or(tenants.is_empty().then_some(&none)) else {
            continue;
        };
        let report = Report::new(found, format!("upstream.tenants[{i}].auth"));
        auth(&tenant.auth, now, Report { tenant: Some(&tenant.id), ..report });
    }

    for (port, old, new) in [
        ("proxy", &old.tls.client_cas, &new.tls.client_cas),
        ("upstream", &before.upstream.tls.client_cas, &after.upstream.tls.client_cas),
        ("admin", &before.admin.tls.client_cas, &after.admin.tls.client_cas),
        ("cluster.peer", &before.cluster.peer.tls.client_cas, &after.cluster.peer.tls.client_cas),
    ] {
        let change = "was removed, which takes effect at the next restart";
        Report::new(found, port).add_if(old.is_some() && new.is_none(), "tls.client_cas", change);
    }
}

fn auth(old: &AuthConfig, new: &AuthConfig, mut report: Report<'_>) {
    if !old.is_enabled() {
        return;
    }
    if !new.is_enabled() {
        return report.add("", REMOVED);
    }
    report.add_if(!old.issuer.is_empty() && new.issuer.is_empty(), "issuer", REMOVED);
    report.add_if(!old.audience.is_empty() && new.audience.is_empty(), "audience", REMOVED);
    for (name, old, new) in [
        ("allow_all_endpoints", old.allow_all_endpoints, new.allow_all_endpoints),
        ("allow_weak_keys", old.allow_weak_keys, new.allow_weak_keys),
        ("disable_disconnect_on_expiry", old.disable_disconnect_on_expiry, new.disable_disconnect_on_expiry),
        ("forward_authorization", old.forward_authorization, new.forward_authorization),
        (
            "jwks.tls.insecure_skip_verify",
            old.jwks.tls.insecure_skip_verify,
            new.jwks.tls.insecure_skip_verify,
        ),
    ] {
        report.add_if(new && !old, name, "was enabled");
    }
}

/// Any plugin may be a guard. Each finding is listed once per pattern, with the plugin's former position.
pub(super) fn compare_plugins(
    before: &[PluginConfig],
    after: &[PluginConfig],
    found: &mut Vec<WeakenedGuard>,
) {
    for (i, old) in before.iter().enumerate() {
        let renamed = || after.iter().find(|new| new.path == old.path && new.config == old.config);
        let new = after.iter().find(|new| new.name == old.name).or_else(renamed);
        for pattern in &old.endpoints {
            let mut report =
                Report { endpoint: Some(pattern), ..Report::new(found, format!("plugins[{i}]")) };
            let mut add = |name, change: &str| report.add(name, format!("({}) {change}", old.name));
            match new {
                None => add("", &format!("was removed from {pattern}")),
                Some(new) if !covers(&new.endpoints, pattern) => {
                    add("endpoints", &format!("no longer includes {pattern}"));
                }
                Some(new) => {
                    if old.on_error == OnError::Deny && new.on_error == OnError::Allow {
                        add("on_error", &format!("lets requests for {pattern} pass if the plugin fails"));
                    }
                    if new.token && !old.token {
                        add("token", &format!("may now read the tokens of requests for {pattern}"));
                    }
                    if !old.sha256.is_empty() && new.sha256.is_empty() {
                        add("sha256", REMOVED);
                    }
                    if !old.config.is_null() && new.config.is_null() {
                        add("config", REMOVED);
                    }
                }
            }
        }
    }
}

/// A plugin that every client had to pass is no longer required where `any_of` starts to offer another way in.
pub(super) fn compare_plugin_methods(before: &Config, after: &Config, found: &mut Vec<WeakenedGuard>) {
    let names = |entry: &EndpointConfig, name: &str| {
        entry.auth_methods().filter_map(|method| method.plugin.as_ref()).any(|rule| rule.name == name)
    };
    for (pattern, entry) in &after.proxy.endpoints {
        let is_enforced = entry.access.as_ref().is_some_and(|access| access.enforce);
        let has_other_way = entry.auth_methods().count() > 1 || entry.routes.iter().any(|route| route.public);
        if !is_enforced || !has_other_way {
            continue;
        }
        let old = before.proxy.endpoints.get(pattern);
        let old = old.filter(|old| old.access.as_ref().is_some_and(|access| access.enforce));
        for plugin in before.plugins.iter().filter(|plugin| covers(&plugin.endpoints, pattern)) {
            if names(entry, &plugin.name) && !old.is_some_and(|old| names(old, &plugin.name)) {
                let mut report = Report::new(found, format!("proxy.endpoints.{pattern}"));
                report.endpoint = Some(pattern);
                report
                    .add("access.any_of", format!("makes the plugin {} one of several ways in", plugin.name));
            }
        }
    }
}
