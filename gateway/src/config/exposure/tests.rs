#![allow(clippy::unwrap_used, reason = "a test may panic")]

use serde_json::{Value, json};

use crate::config::{Config, ProxyConfig};

/// Returns the findings of a node whose ports are on loopback, unless `changes` says otherwise.
fn findings_with(changes: Value) -> Vec<String> {
    let mut config =
        json!({"upstream": {"bind_addr": "127.0.0.1:8001"}, "admin": {"bind_addr": "[::1]:8002"}});
    config.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    serde_yaml::from_str::<Config>(&config.to_string()).unwrap().findings()
}

#[track_caller]
fn assert_one(found: &[String], key: &str) {
    assert!(found.len() == 1 && found[0].starts_with(&format!("{key}: ")), "{found:?}");
}

#[test]
fn a_default_node_gets_one_notice_for_both_ports() {
    let found = Config::default().findings();
    assert_one(&found, "upstream.auth");
    assert!(found[0].contains("admin.auth"), "{found:?}");
}

#[test]
fn each_open_port_is_named() {
    assert_eq!(findings_with(json!({})), [""; 0]);
    for port in ["upstream", "admin"] {
        assert_one(&findings_with(json!({port: {}})), &format!("{port}.auth"));
        assert_eq!(findings_with(json!({port: {"auth": {"hmac_secret_key": "key"}}})), [""; 0]);
        assert_eq!(findings_with(json!({port: {"tls": {"client_cas": "ca.pem"}}})), [""; 0]);
    }
    assert_one(&findings_with(json!({"proxy": {"agent_host": "agents.example.test"}})), "upstream.auth");
    assert_one(&findings_with(json!({"cluster": {"insecure": true}})), "cluster.insecure");
}

#[test]
fn rules_by_address_get_one_finding_unless_the_proxies_are_chosen() {
    let default = ProxyConfig::default().trusted_proxies;
    let extended = [default.clone(), vec!["198.51.100.7".to_owned()]].concat();
    for (rule, key) in [
        (json!({"access": {"allow_ips": ["::1"]}}), "access.allow_ips"),
        (json!({"access": {"deny_ips": ["::1"]}}), "access.deny_ips"),
        (json!({"access": {"any_of": [{"token": {}}, {"ips": ["::1"]}]}}), "access.any_of"),
        (json!({"access": {"any_of": [{"forward_auth": {"url": "http://auth"}}]}}), "access.any_of"),
        (json!({"rate_limit": {"requests": 1}}), "rate_limit"),
    ] {
        let trusting = |list: Value| {
            findings_with(json!({"proxy": {"trusted_proxies": list, "endpoints": {"a": rule, "b": rule}}}))
        };
        for list in [json!(default), json!(extended), json!(["0.0.0.0/0"]), json!(["::/0"])] {
            assert_one(&trusting(list), &format!("proxy.endpoints.a.{key}"));
        }
        for list in [json!([]), json!(["10.0.1.0/24"])] {
            assert_eq!(trusting(list), [""; 0]);
        }
    }
    let by_endpoint = json!({"a": {"rate_limit": {"requests": 1, "by": "endpoint"}}});
    assert_eq!(findings_with(json!({"proxy": {"endpoints": by_endpoint}})), [""; 0]);
}

#[test]
fn the_rate_limit_plugin_is_a_rule_by_address() {
    let plugin = |config: Value| {
        findings_with(json!({"plugins": [{"name": "limit", "path": "builtin:rate-limit", "config": config}]}))
    };
    assert_one(&plugin(json!({"rate": 1})), "plugins[0]");
    assert_one(&plugin(json!({"rate": 1, "by": "address"})), "plugins[0]");
    assert_eq!(plugin(json!({"rate": 1, "by": "endpoint"})), [""; 0]);
}

#[test]
fn a_login_at_a_public_provider_needs_claims() {
    let endpoints = json!({"a": {"access": {"any_of": [{"login": {"name": "hub"}}]}}});
    let found =
        findings_with(json!({"proxy": {"logins": {"hub": {"provider": "github"}}, "endpoints": endpoints}}));
    assert_one(&found, "proxy.endpoints.a.access.any_of[0].login");
}

#[test]
fn a_key_for_two_ports_needs_an_audience() {
    let auth = |audience: &str| json!({"hmac_secret_key": "k".repeat(32), "audience": audience});
    let with_clients = |port: &str, audience: &str| {
        findings_with(json!({"proxy": {"auth": auth("")}, port: {"auth": auth(audience)}}))
    };
    assert_one(&with_clients("upstream", ""), "proxy.auth");
    assert_one(&with_clients("admin", ""), "admin.auth");
    assert_eq!(with_clients("upstream", "agents"), [""; 0]);
    assert_eq!(with_clients("admin", "operators"), [""; 0]);
    let tenant = findings_with(json!({
        "proxy": {"tenants": {"acme": {"auth": auth("")}}},
        "upstream": {"tenants": [{"id": "acme", "auth": auth("")}]},
    }));
    assert_one(&tenant, "proxy.tenants.acme.auth");
}

#[test]
fn weak_keys_are_reported() {
    let auth = json!({"hmac_secret_key": "short", "allow_weak_keys": true});
    assert_one(&findings_with(json!({"upstream": {"auth": auth}})), "upstream.auth.allow_weak_keys");
}

#[test]
fn tenants_that_share_a_key_are_reported() {
    let tenant = |id: &str, letter: &str| json!({"id": id, "auth": {"hmac_secret_key": letter.repeat(32)}});
    let with_second =
        |letter| findings_with(json!({"upstream": {"tenants": [tenant("a", "a"), tenant("b", letter)]}}));
    assert_one(&with_second("a"), "upstream.tenants[1].auth");
    assert_eq!(with_second("b"), [""; 0]);
}
