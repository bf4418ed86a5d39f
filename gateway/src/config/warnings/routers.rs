//! The warnings about built-in routers: targets that clients can also reach by name, and keys that are checked first.

use std::collections::BTreeSet;

use piko_plugin_host::{Builtin, PluginConfig};
use piko_policy::config::qualify;
use piko_units::spellings;
use serde_json::Value;

use super::patterns::{covers, matches, matches_tenant, overlaps, tenant_prefix};
use crate::config::ProxyConfig;

/// Each warning starts with its key. `tenants` is `None` if any tenant may exist.
pub(crate) fn of_routers(
    proxy: &ProxyConfig,
    tenants: Option<&[&str]>,
    plugins: &[PluginConfig],
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (i, plugin) in plugins.iter().enumerate() {
        let messages = [bypass(proxy, tenants, plugin), early_key_check(plugin, &plugins[i + 1..])];
        warnings
            .extend(messages.into_iter().flatten().map(|message| format!("plugins[{i}].config: {message}")));
    }
    warnings
}

/// Whether the plugin may send the requests for `name` to another endpoint. The name is empty for a host that selects none.
///
/// Any plugin of the operator's may do that. But one for all endpoints is more likely a guard, so it does not count.
pub(crate) fn may_route(plugin: &PluginConfig, name: &str) -> bool {
    let mut patterns = plugin.endpoints.iter().filter(|pattern| matches(pattern, name)).peekable();
    if patterns.peek().is_none() {
        return false;
    }
    match builtin(plugin) {
        Some((builtin, config)) => targets(builtin, &config).is_some(),
        None => patterns.any(|pattern| pattern != "*"),
    }
}

/// One warning for all targets, since they have one fix.
fn bypass(proxy: &ProxyConfig, tenants: Option<&[&str]>, plugin: &PluginConfig) -> Option<String> {
    let (builtin, config) = builtin(plugin)?;
    let (targets, routes_all) = targets(builtin, &config)?;
    // Clients are meant to name an endpoint that the plugin lists.
    let is_routed = |name: &str| {
        plugin.endpoints.iter().any(|pattern| pattern == name || routes_all && covers(pattern, name))
    };
    let is_internal =
        |name: &str| proxy.endpoints.iter().any(|(pattern, entry)| entry.internal && covers(pattern, name));
    let is_exposed = |name: &String| !is_routed(name) && !is_internal(name);
    // A target without a tenant is in the tenant of each request.
    let in_tenants = |target: &str, from: &str| {
        if target.contains('/') {
            return None;
        }
        let prefix = tenant_prefix(from)?;
        let exposes = |id: &&str| matches_tenant(from, id) && is_exposed(&format!("{id}/{target}"));
        tenants.is_none_or(|ids| ids.iter().any(exposes)).then(|| format!("{prefix}*/{target}"))
    };
    let sources: Vec<_> = plugin.endpoints.iter().flat_map(|from| spellings(from)).collect();
    let exposed: BTreeSet<String> = targets
        .into_iter()
        .chain([&config["default"]])
        .filter_map(Value::as_str)
        .flat_map(|target| sources.iter().map(move |from| (target, from)))
        .flat_map(|(target, from)| in_tenants(target, from).into_iter().chain([qualify(target, from)]))
        .filter(is_exposed)
        .collect();
    // The whole list, because setting `endpoints` replaces its default.
    let listed = Value::from_iter(plugin.endpoints.iter().chain(&exposed).cloned());
    let names = Vec::from_iter(exposed).join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "clients can reach {names} by name, which bypasses this router and the guards of the endpoints that it \
             routes from; set proxy.endpoints.NAME.internal to true for each, or if that is intended, set the \
             plugin's endpoints to {listed}"
        )
    })
}

/// `api-key` checks a key's `endpoints` against the endpoint that it sees, which one of the `later` plugins may change.
fn early_key_check(plugin: &PluginConfig, later: &[PluginConfig]) -> Option<String> {
    let (_, config) = builtin(plugin).filter(|(name, _)| *name == "api-key")?;
    let is_restricted =
        |key: &Value| key["endpoints"].as_array().is_some_and(|list| list.iter().all(|name| name != "*"));
    config["keys"].as_array()?.iter().find(|key| is_restricted(key))?;
    let shares_endpoints = |other: &PluginConfig| {
        plugin.endpoints.iter().any(|own| other.endpoints.iter().any(|name| overlaps(own, name)))
    };
    // Any plugin of the operator's may reroute, retry or set fallbacks.
    let is_router = |other| builtin(other).is_none_or(|(name, config)| targets(name, &config).is_some());
    let router = later.iter().find(|other| shares_endpoints(other) && is_router(other))?;
    Some(format!(
        "a key's endpoints are checked before {0} runs, so they do not restrict where it sends the request; if it \
         reroutes, retries or sets fallbacks, move this plugin after it",
        router.name
    ))
}

/// The name and configuration of a built-in plugin.
fn builtin(plugin: &PluginConfig) -> Option<(&'static str, Value)> {
    let name = Builtin::find(&plugin.path).ok()??.name;
    let config = match plugin.config.as_str() {
        Some(text) => serde_json::from_str(text).ok()?,
        None => serde_json::to_value(&plugin.config).ok()?,
    };
    Some((name, config))
}

/// A router's targets other than `default`, and whether it routes or rejects every request that it sees.
fn targets<'c>(builtin: &str, config: &'c Value) -> Option<(Vec<&'c Value>, bool)> {
    let has_fallback = config["default"].is_string() || config["strict"].as_bool() == Some(true);
    match builtin {
        "path-router" => {
            let routes = config["routes"].as_array()?;
            let targets = routes.iter().map(|route| &route["endpoint"]);
            Some((targets.collect(), has_fallback || routes.iter().any(is_catch_all)))
        }
        "body-router" => Some((config["routes"].as_object()?.values().collect(), has_fallback)),
        "canary" => {
            let targets = config["to"].as_array()?.iter().map(|target| &target["endpoint"]);
            Some((targets.filter(|name| name.as_str() != config["endpoint"].as_str()).collect(), false))
        }
        // Only its backend knows the others.
        "lookup" => Some((Vec::new(), true)),
        _ => None,
    }
}

fn is_catch_all(route: &Value) -> bool {
    route["host"].as_str().is_none_or(|host| host == "*")
        && route["path"].as_str().is_none_or(|path| path == "/")
        && route["only_if_live"].as_bool() != Some(true)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn restricted_keys_belong_after_routers() {
        let plugin = |name: &str, endpoint: &str, config: &str| {
            let path = if name.ends_with(".wasm") { name.to_owned() } else { format!("builtin:{name}") };
            let yaml = format!("{{name: p, path: '{path}', endpoints: ['{endpoint}'], config: {config}}}");
            serde_yaml::from_str::<PluginConfig>(&yaml).unwrap()
        };
        for (key, later, endpoint, warns) in [
            ("{endpoints: [app]}", "path-router", "*", true),
            ("{endpoints: [app]}", "path-router", "other", false),
            ("{endpoints: [app]}", "rate-limit", "app", false),
            ("{endpoints: ['*']}", "path-router", "app", false),
            ("{endpoints: [app]}", "failover.wasm", "app", true),
            ("{}", "path-router", "app", false),
        ] {
            let keys = plugin("api-key", "app", &format!("{{keys: [{key}]}}"));
            let warning = early_key_check(&keys, &[plugin(later, endpoint, "{routes: []}")]);
            assert_eq!(warning.is_some(), warns, "{key} {later} {endpoint}");
        }
    }

    #[test]
    fn names_the_targets_that_clients_can_reach() {
        let proxy: ProxyConfig = serde_yaml::from_str("endpoints: {'hidden-*': {internal: true}}").unwrap();
        for (builtin, endpoints, config, expected) in [
            ("path-router", "app", "{routes: [{endpoint: a}], default: b}", Some("a, b")),
            ("path-router", "app", "{routes: [{endpoint: Hidden-a}], default: app}", None),
            ("path-router", "acme/app", "{routes: [{endpoint: hidden-a}]}", Some("acme/hidden-a")),
            ("path-router", "'*'", "{routes: [{path: /a, endpoint: a}]}", Some("a")),
            ("path-router", "'*'", "{routes: [{path: /a, endpoint: a}, {endpoint: b}]}", None),
            ("body-router", "'*'", "{routes: {x: a}, strict: true}", None),
            ("body-router", "app", r#"'{"routes": {"x": "a"}}'"#, Some("a")),
            ("canary", "'*'", "{endpoint: app, to: [{endpoint: app}, {endpoint: a}]}", Some("a")),
            ("canary", "app, a", "{endpoint: app, to: [{endpoint: a}]}", None),
            ("lookup", "app", "{default: a}", Some("a")),
            ("maintenance", "app", "{default: a}", None),
        ] {
            let yaml =
                format!("{{name: p, path: 'builtin:{builtin}', endpoints: [{endpoints}], config: {config}}}");
            let warning =
                bypass(&proxy, Some(&[]), &serde_yaml::from_str(&yaml).unwrap()).unwrap_or_default();
            assert_eq!(names(&warning), expected, "{yaml}");
        }
    }

    fn names(warning: &str) -> Option<&str> {
        warning.split_once("clients can reach ")?.1.split(" by name").next()
    }

    fn warning(rest: &str, endpoints: &str) -> String {
        let router = "name: p, path: 'builtin:path-router', config: {routes: [{path: /a, endpoint: a}]}";
        let yaml = format!("{rest}\nplugins: [{{{router}, endpoints: {endpoints}}}]");
        let config: crate::config::Config = serde_yaml::from_str(&yaml).unwrap();
        of_routers(&config.proxy, config.tenant_ids().as_deref(), &config.plugins).concat()
    }

    #[test]
    fn a_wildcard_exposes_the_targets_of_tenants() {
        let acme = "upstream: {tenants: [{id: acme}]}";
        let dynamic = "dynamic: {store: true}";
        for (tenants, endpoints, internal, expected) in [
            ("", "['*']", "other", None),
            (acme, "['*']", "other", Some("*/a")),
            (acme, "['*']", "acme/a", None),
            (acme, "['*']", "*/a", None),
            (acme, "['*/app']", "?/a", Some("*/a")),
            (acme, "['ac*']", "other", Some("ac*/a")),
            (acme, "[app, 'app-*']", "other", None),
            (dynamic, "['*']", "acme/a", Some("*/a")),
            (dynamic, "['*']", "*/a", None),
            (dynamic, "['dev-*']", "other", Some("dev-*/a")),
            (dynamic, "['dev-*']", "*/a", None),
            (dynamic, "['dev-?']", "other", None),
            (acme, "['A?m*']", "other", Some("a*/a")),
            ("upstream: {tenants: [{id: Acme}]}", "['Ac*']", "other", Some("Ac*/a")),
            (acme, "['acme?app']", "other", Some("acme*/a")),
            (acme, "['a?x*', 'a?me']", "other", None),
        ] {
            let entries = format!("a: {{internal: true}}, '{internal}': {{internal: true}}");
            let rest = format!("{tenants}\nproxy: {{endpoints: {{{entries}}}}}");
            assert_eq!(names(&warning(&rest, endpoints)), expected, "{rest} {endpoints}");
        }
    }

    #[test]
    fn tokens_can_name_undeclared_tenants() {
        let key = "{hmac_secret_key: key}";
        for (agents, clients, expected) in [(key, key, "*/a, a"), (key, "{}", "a"), ("{}", key, "a")] {
            let rest = format!("upstream: {{auth: {agents}}}\nproxy: {{auth: {clients}}}");
            assert_eq!(names(&warning(&rest, "['*']")), Some(expected), "{rest}");
        }
    }

    #[test]
    fn the_suggested_endpoints_keep_the_router_running() {
        let tenants = "proxy: {tenants: {acme: {}}}";
        let suggested = r#"["*","*/a","a"]"#;
        assert!(warning(tenants, "['*']").ends_with(suggested));
        assert_eq!(warning(tenants, suggested), "");
    }
}
