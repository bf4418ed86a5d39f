#![allow(clippy::unwrap_used, reason = "a test may panic")]

use super::*;

fn compare(before: &str, after: &str) -> Vec<WeakenedGuard> {
    weakened_guards(&serde_yaml::from_str(before).unwrap(), &serde_yaml::from_str(after).unwrap())
}

fn entry(text: &str) -> String {
    format!(
        "proxy: {{endpoints: {{app: {{{text}}}, api: {{internal: true}}, staff: {{access: {{deny_ips: ['::1']}}}}}}}}"
    )
}

/// Asserts that the change weakens exactly `key`, and that its reverse weakens nothing.
fn assert_weakens(before: &str, after: &str, key: &str) -> WeakenedGuard {
    let mut found = compare(before, after);
    assert!(found.len() == 1 && found[0].key == key, "{before} -> {after}: {found:?}");
    assert_eq!(compare(after, before), [], "{after} -> {before}");
    assert_eq!(compare(before, before), []);
    found.remove(0)
}

#[test]
fn weaker_entry_names_its_endpoint() {
    for (before, after, key) in [
        ("access: {allow_ips: [10.8.0.0/16]}", "", "access"),
        ("access: {deny_ips: ['::1']}", "access: {deny_ips: ['::1'], enforce: false}", "access"),
        ("access: {allow_ips: [10.8.0.0/16]}", "access: {allow_ips: [10.8.0.0/1]}", "access.allow_ips"),
        (
            "access: {allow_ips: [10.0.0.0, 10.0.0.3]}",
            "access: {allow_ips: [10.0.0.0/30]}",
            "access.allow_ips",
        ),
        ("access: {allow_ips: ['::1']}", "access: {}", "access.allow_ips"),
        ("access: {deny_ips: ['::1', '::2']}", "access: {deny_ips: ['::1']}", "access.deny_ips"),
        ("access: {any_of: [{token: {}}]}", "access: {}", "access.any_of"),
        ("internal: true", "", "internal"),
        ("max_body: 1MiB", "", "max_body"),
        ("bandwidth: 1MiB", "bandwidth: 2MiB", "bandwidth"),
        ("rate_limit: {requests: 1}", "", "rate_limit"),
        ("rate_limit: {requests: 1}", "rate_limit: {requests: 1, enforce: false}", "rate_limit"),
        ("rate_limit: {requests: 9, per: 1h}", "rate_limit: {requests: 9}", "rate_limit"),
        ("rate_limit: {requests: 9, burst: 1}", "rate_limit: {requests: 9}", "rate_limit"),
        ("rate_limit: {requests: 9, by: endpoint}", "rate_limit: {requests: 9}", "rate_limit"),
        ("cors: {origins: ['https://a.test']}", "cors: {origins: ['*']}", "cors.origins"),
        ("protocol: http", "protocol: any", "protocol"),
    ] {
        let found = assert_weakens(&entry(before), &entry(after), &format!("proxy.endpoints.app.{key}"));
        assert_eq!(found.endpoint.as_deref(), Some("app"));
    }
}

#[test]
fn wider_method_is_reported() {
    let methods = |text: &str| entry(&format!("access: {{any_of: [{text}]}}"));
    for (before, after) in [
        ("{token: {}}", "{basic_auth: {file: f}}, {token: {}}"),
        ("{ips: [10.8.0.0/16]}", "{ips: [10.0.0.0/8]}"),
        ("{token: {claims: {a: [x], b: [1]}}}", "{token: {claims: {a: [x]}}}"),
        ("{token: {claims: {a: [x]}}}", "{token: {claims: {a: [x, true]}}}"),
        (
            "{login: {name: s, claims: {email: ['a@b.test']}}}",
            "{login: {name: s, claims: {email: ['*@b.test']}}}",
        ),
        ("{plugin: {name: p, claims: {a: [x]}}}", "{plugin: {name: p}}"),
        ("{client_cert: {ca_file: f, names: [a]}}", "{client_cert: {ca_file: f}}"),
        ("{client_cert: {ca_file: f, names: ['a?']}}", "{client_cert: {ca_file: f, names: ['a*']}}"),
        ("{forward_auth: {url: u}}", "{forward_auth: {url: u, tls: {insecure_skip_verify: true}}}"),
    ] {
        assert_weakens(&methods(before), &methods(after), "proxy.endpoints.app.access.any_of[0]");
    }
    let split = "{ips: [10.0.0.0/9]}, {ips: [10.128.0.0/9]}";
    let joined = "{ips: [10.0.0.0/8]}";
    assert_eq!(compare(&methods(split), &methods(joined)), []);
}

#[test]
fn routes_are_compared_by_their_effect() {
    let routes = |text: &str| entry(&format!("routes: [{text}]"));
    let blocked = "{path: /a, respond: {status: 403}}";
    for (before, after, change) in [
        (blocked, "", "/a now reaches the service"),
        (blocked, "{path: /a, methods: [POST], respond: {status: 403}}", "/a now reaches the service"),
        (blocked, &format!("{{path: /a/b}}, {blocked}"), "/a/b now reaches the service"),
        ("", "{path: /a, public: true}", "/a is now public"),
        (
            "{path: /a, public: true, methods: [GET]}",
            "{path: /a, public: true, methods: [GET, PUT]}",
            "/a is now public",
        ),
        ("{path: /a}, {path: /, public: true}", "{path: /, public: true}, {path: /a}", "/a is now public"),
        ("{path: /a, endpoint: staff}", "", "/a no longer goes to a guarded endpoint"),
        ("", "{path: /a, endpoint: api}", "/a now reaches an internal endpoint"),
    ] {
        let found = assert_weakens(&routes(before), &routes(after), "proxy.endpoints.app.routes");
        assert!(found.change.ends_with(change), "{found:?}");
    }
    assert_eq!(compare(&routes(blocked), &routes("{path: /b, endpoint: b}, {path: /a, redirect: /b}")), []);
}

#[test]
fn ports_and_tenants_are_compared() {
    for (before, after, key) in [
        ("proxy: {trusted_proxies: [10.0.0.1]}", "{}", "proxy.trusted_proxies"),
        ("admin: {tls: {client_cas: f}}", "{}", "admin.tls.client_cas"),
        ("admin: {auth: {KEY, audience: a}}", "admin: {auth: {KEY}}", "admin.auth.audience"),
        ("admin: {auth: {KEY}}", "admin: {auth: {KEY}, open_probes: true}", "admin.open_probes"),
        (
            "proxy: {auth: {KEY}}",
            "proxy: {auth: {KEY, allow_all_endpoints: true}}",
            "proxy.auth.allow_all_endpoints",
        ),
        ("proxy: {tenants: {acme: {auth: {KEY}}}}", "{}", "proxy.tenants.acme.auth"),
        ("upstream: {tenants: [{id: acme, auth: {KEY}}]}", "{}", "upstream.tenants[0].auth"),
    ] {
        let [before, after] = [before, after].map(|text| text.replace("KEY", "hmac_secret_key: hunter2"));
        let found = assert_weakens(&before, &after, key);
        assert_eq!(found.tenant.as_deref(), key.contains("tenants").then_some("acme"));
        assert!(!format!("{found:?}").contains("hunter2"));
    }
}

#[test]
fn new_entry_that_replaces_tokens_is_reported() {
    let config = |entry: &str| format!("proxy: {{auth: {{hmac_secret_key: k}}, endpoints: {{{entry}}}}}");
    for (entry, key) in
        [("a: {access: {any_of: [{ips: ['::1']}]}}", "access.any_of"), ("a: {port: 5432}", "port")]
    {
        let found = compare(&config(""), &config(entry));
        assert!(found.len() == 1 && found[0].key == format!("proxy.endpoints.a.{key}"), "{found:?}");
    }
}

#[test]
fn guard_that_becomes_an_alternative_is_reported() {
    let with_methods = |methods: &str| {
        format!(
            "plugins: [{{name: keys, path: p}}]\nproxy: {{endpoints: {{app: {{access: {{any_of: [{methods}]}}}}}}}}"
        )
    };
    let before = "plugins: [{name: keys, path: p}]";
    let found = compare(before, &with_methods("{plugin: {name: keys}}, {ips: ['::1']}"));
    assert!(found.len() == 1 && found[0].key == "proxy.endpoints.app.access.any_of", "{found:?}");
    assert_eq!(compare(before, &with_methods("{plugin: {name: keys}}")), []);
}

#[test]
fn plugin_names_the_patterns_that_it_leaves() {
    let plugin = |text: &str| format!("plugins: [{{name: keys, path: p, {text}}}]");
    for (before, after, key) in [
        (plugin("endpoints: [shop]"), "{}".to_owned(), "plugins[0]"),
        (plugin("endpoints: [app, shop]"), plugin("endpoints: [app]"), "plugins[0].endpoints"),
        (plugin("endpoints: [shop]"), plugin("endpoints: [shop], on_error: allow"), "plugins[0].on_error"),
        (plugin("endpoints: [shop]"), plugin("endpoints: [shop], token: true"), "plugins[0].token"),
        (plugin("endpoints: [shop], sha256: a"), plugin("endpoints: [shop]"), "plugins[0].sha256"),
    ] {
        assert_eq!(assert_weakens(&before, &after, key).endpoint.as_deref(), Some("shop"));
    }
    assert_weakens(&plugin(""), &plugin("endpoints: ['a*']"), "plugins[0].endpoints");
    assert_eq!(compare(&plugin(""), &plugin("").replace("keys", "renamed")), []);
}
