//! `piko migrate` for a node of Piko in Go: it names what unchanged agents and clients may need, and sets none of it.

use crate::cli::config_input::{Outcome, WorkDir};

const KEY: &str = "0123456789abcdef0123456789abcdef";

/// Settles everything that is reported for any file.
const DECIDED: &str = "cluster: {insecure: true}\nadmin: {allowed_hosts: []}\n";
const PROXY_DECIDED: &str = "trusted_proxies: [], http: {underscore_headers: drop}";

fn migrate(text: &str) -> Outcome {
    WorkDir::with(&[("old.yaml", text)]).run("migrate old.yaml", &[])
}

fn reported_keys(outcome: &Outcome) -> Vec<&str> {
    let lines = outcome.stderr.lines().filter_map(|line| line.strip_prefix("review: "));
    lines.map(|line| line.split_once(": ").unwrap().0).collect()
}

/// Asserts the keys that are reported for a file with this `upstream` section and these `proxy` keys.
#[track_caller]
fn assert_reported(upstream: &str, proxy: &str, expected: &[&str]) {
    let outcome =
        migrate(&format!("{DECIDED}upstream: {{{upstream}}}\nproxy: {{{PROXY_DECIDED}, {proxy}}}\n"));
    assert_eq!(reported_keys(&outcome), expected, "{outcome:?}");
    assert!(!outcome.stderr.contains(KEY), "{outcome:?}");
    for key in expected {
        let name = key.rsplit('.').next().unwrap();
        let is_in_input = upstream.contains(name) || proxy.contains(name);
        assert_eq!(outcome.stdout.contains(name), is_in_input, "{key} must not be written: {outcome:?}");
    }
}

#[test]
fn stricter_defaults_are_reported_for_nodes_only() {
    let outcome = migrate("proxy: {timeout: 15s}\n");
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    assert_eq!(
        reported_keys(&outcome),
        [
            "cluster.secret_file",
            "proxy.http.underscore_headers",
            "proxy.trusted_proxies",
            "admin.allowed_hosts"
        ]
    );
    assert_reported("", "", &[]);
    let agent = migrate("listeners: [{endpoint_id: app, addr: '3000'}]\n");
    assert_eq!((agent.code, reported_keys(&agent).len()), (Some(0), 0), "{agent:?}");
}

#[test]
fn token_settings_are_reported_for_ports_with_a_key() {
    let auth = format!("auth: {{hmac_secret_key: {KEY}}}");
    assert_reported(&auth, "", &["upstream.auth.allow_all_endpoints"]);
    assert_reported("", &auth, &["proxy.auth.allow_all_endpoints", "proxy.auth.forward_authorization"]);
    assert_reported("auth: {hmac_secret_key: ''}", "", &[]);
    assert_reported(&format!("auth: {{hmac_secret_key: {KEY}, allow_all_endpoints: false}}"), "", &[]);
    let old_spelling = migrate(&format!("auth: {{token_hmac_secret_key: {KEY}}}\nproxy: {{timeout: 1s}}\n"));
    assert!(reported_keys(&old_spelling).contains(&"upstream.auth.allow_all_endpoints"), "{old_spelling:?}");
}

#[test]
fn keys_that_cannot_be_checked_or_used_are_reported() {
    for (key, expected) in [
        ("hmac_secret_key: '${SECRET}'", "upstream.auth.allow_weak_keys"),
        ("jwks: {endpoint: 'file:///keys.json'}", "upstream.auth.allow_weak_keys"),
        ("ecdsa_public_key: MIGbMBAGByqGSM49AgEGBSuBBAAjA4GGAAQ", "upstream.auth.ecdsa_public_key"),
    ] {
        assert_reported(&format!("auth: {{allow_all_endpoints: true, {key}}}"), "", &[expected]);
    }
}

#[test]
fn tenants_need_domains_and_client_keys() {
    let tenants = format!("tenants: [{{id: acme, auth: {{hmac_secret_key: {KEY}}}}}]");
    let tokens = "upstream.tenants[0].auth.allow_all_endpoints";
    assert_reported(&tenants, "", &[tokens, "proxy.tenants.acme.domains"]);
    let proxy = format!(
        "tenants: {{acme: {{domains: [acme.example.com]}}}}, \
         auth: {{hmac_secret_key: {KEY}, allow_all_endpoints: true, forward_authorization: true}}"
    );
    assert_reported(&tenants, &proxy, &[tokens, "proxy.tenants.acme.auth"]);
}

#[test]
fn endpoints_with_policies_need_a_protocol() {
    let endpoints = "endpoints: {db: {max_body: 1MiB}, cache: {protocol: tcp}}";
    assert_reported("", endpoints, &["proxy.endpoints.db.protocol"]);
}

#[test]
fn a_short_secret_works_only_with_the_opt_in_and_a_warning() {
    let file = |more: &str| {
        format!("upstream: {{tenants: [{{id: acme, auth: {{hmac_secret_key: hunter2, {more}}}}}]}}\n")
    };
    let refused = migrate(&file(""));
    assert_eq!(refused.code, Some(78), "{refused:?}");
    assert!(
        refused.stderr.contains("allow_weak_keys: true") && !refused.stderr.contains("hunter2"),
        "{refused:?}"
    );
    assert!(!refused.stdout.contains("allow_weak_keys"), "{refused:?}");

    let checked =
        WorkDir::with(&[("new.yaml", &file("allow_weak_keys: true"))]).run("config check new.yaml", &[]);
    assert_eq!(checked.code, Some(0), "{checked:?}");
    let output = format!("{}{}", checked.stdout, checked.stderr);
    assert!(output.contains("upstream.tenants[0].auth.allow_weak_keys: tokens for"), "{checked:?}");
}
