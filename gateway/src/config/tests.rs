#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::path::Path;

use piko_auth::AuthConfig;
use piko_config::{Flags, check_file, load};
use serde_json::Value;

use super::*;

fn full() -> Config {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/config/valid/server-full.yaml");
    check_file::<Config>(&file, false).unwrap()
}

#[test]
fn file_with_every_key_parses() {
    let config = full();
    assert_eq!(config.proxy.http.read_header_timeout, HumanDuration::secs(6));
    assert_eq!(config.proxy.access_log.request_headers.allow_list, ["accept"]);
    assert_eq!(config.upstream.rebalance, RebalanceConfig { threshold: 0.2, shed_rate: 0.01, min_conns: 25 });
    let tenants: Vec<_> = config.upstream.tenants.iter().map(|tenant| tenant.id.as_str()).collect();
    assert_eq!(tenants, ["tenant-1", "tenant-2"]);
    assert_eq!(config.upstream.tenants[1].auth.audience, "two");
    assert_eq!(config.proxy.tenants["tenant-1"].domains, ["tenant-1.example.com"]);
    assert_eq!(config.proxy.endpoints["reports"].timeout, Some(HumanDuration::secs(600)));
    assert_eq!(config.proxy.endpoints["reports"].protocol, Some(EndpointProtocol::Http));
    // Set through the original Piko's alias, `proxy.tls.client`.
    assert_eq!(config.cluster.peer.tls.client.server_name, "piko.internal");
    assert_eq!(config.cluster.join, ["10.26.104.14", "10.26.104.75:8003"]);
    let defaults = serde_json::to_value(Config::default()).unwrap();
    let left: Vec<_> = leaves("", &serde_json::to_value(&config).unwrap())
        .into_iter()
        .filter(|(path, value)| defaults.pointer(&format!("/{}", path.replace('.', "/"))) == Some(value))
        .map(|(path, _)| path)
        .collect();
    // These conflict with keys in the file, or are covered by other files.
    let known = [
        "rsa_public_key",
        "ecdsa_public_key",
        "hmac_secret_key",
        "jwks",
        "plugins",
        "external_account.hmac_key",
        "cluster.secret",
        "cluster.accepted_secret",
        "cluster.previous_secret",
        "cluster.insecure",
        "dynamic.store",
    ];
    let known = |path: &String| {
        known.iter().any(|known| path.contains(known))
            || path.contains("peer.tls")
            || path.contains(".tls.")
            || ["upstream.auth.", "admin.auth.", "cluster.node_id", "proxy.access_log"]
                .iter()
                .any(|start| path.starts_with(start))
    };
    let forgotten: Vec<_> = left.into_iter().filter(|path| !known(path)).collect();
    assert_eq!(forgotten, [""; 0], "keys that the file should set");
}

/// Every scalar and list, by its path.
fn leaves(path: &str, value: &Value) -> Vec<(String, Value)> {
    match value {
        Value::Object(map) => map
            .iter()
            .flat_map(|(name, value)| {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                leaves(&path, value)
            })
            .collect(),
        value => vec![(path.to_owned(), value.clone())],
    }
}

#[test]
fn every_key_has_an_equivalent_flag() {
    let mut config = full();
    // Lists and maps of objects have no flags.
    config.upstream.tenants.clear();
    config.proxy.tenants.clear();
    config.proxy.endpoints.clear();
    config.proxy.logins.clear();
    config.proxy.certificates.clear();
    config.events.webhooks.clear();
    config.traces.headers.clear();
    let wanted = serde_json::to_value(&config).unwrap();
    let mut args = vec!["server".to_owned()];
    for (path, value) in leaves("", &wanted) {
        let text = match &value {
            Value::Array(items) if items.iter().any(Value::is_object) => continue,
            // Secrets serialize redacted, and the placeholder is not a valid secret.
            _ if path == "store.url" || path == "store.sentinels" => "rediss://store.internal".into(),
            _ if path == "dynamic.url" => "https://control.internal".into(),
            Value::Array(items) => items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
            Value::String(text) if text == "********" => "a-secret-key-of-at-least-32-bytes".into(),
            Value::String(text) => text.clone(),
            Value::Null => continue,
            other => other.to_string(),
        };
        if text.is_empty() || path == "plugins" {
            continue;
        }
        args.push(format!("--{}={text}", path.replace('_', "-")));
    }
    let by_flags = load(&Flags::<Config>::parse(args).unwrap()).unwrap();
    assert_eq!(serde_json::to_value(by_flags).unwrap(), wanted);
}

#[test]
fn a_header_limit_above_the_tunnels_is_capped() {
    for (configured, limit, warns) in [(1 << 20, 128 << 10, true), (0, 128 << 10, false), (4096, 4096, false)]
    {
        let mut config = Config::default();
        config.proxy.http.max_header_bytes = piko_units::ByteSize(configured);
        assert_eq!(config.validate(), Ok(()));
        let is_warned = config.warnings().iter().any(|warning| warning.starts_with("proxy.http."));
        assert_eq!((config.proxy.http.header_limit(), is_warned), (limit, warns));
    }
}

#[test]
fn invalid_tenants_are_reported_by_key() {
    let keyed = AuthConfig { hmac_secret_key: "k".repeat(32).into(), ..AuthConfig::default() };
    let mut config = Config::default();
    config.upstream.tenants = vec![TenantConfig { id: "a".into(), auth: AuthConfig::default() }];
    assert_eq!(config.validate().unwrap_err().key, "upstream.tenants[0].auth");
    config.upstream.tenants = vec![TenantConfig { id: "a/b".into(), auth: keyed }];
    assert_eq!(config.validate().unwrap_err().key, "upstream.tenants[0].id");
    config.upstream.tenants.clear();
    let with = |domains: &[&str]| ProxyTenantConfig {
        domains: domains.iter().map(ToString::to_string).collect(),
        auth: AuthConfig::default(),
    };
    config.proxy.tenants.insert("acme".into(), with(&["acme.example.com"]));
    assert_eq!(config.validate(), Ok(()));
    config.proxy.tenants.insert("other".into(), with(&[".ACME.example.com"]));
    assert_eq!(config.validate().unwrap_err().key, "proxy.tenants.other.domains");
    config.proxy.tenants.insert("other".into(), with(&[]));
    config.proxy.tenants.insert("no tenant".into(), with(&[]));
    assert_eq!(config.validate().unwrap_err().key, "proxy.tenants.no tenant");
}

#[test]
fn public_url_defaults_to_the_first_domain() {
    let public_urls = |text: &str| {
        let proxy: ProxyConfig = serde_yaml::from_str(text).unwrap();
        proxy.public().and_then(|public| public.of(&"shop".parse().unwrap(), None).url)
    };
    let some = |text: &str| Some(text.to_owned());
    assert_eq!(public_urls("domains: [Example.com, other.com]"), some("http://shop.example.com"));
    assert_eq!(
        public_urls("domains: ['*.example.com']\ntls: {cert: c, key: k}"),
        some("https://shop.example.com")
    );
    let both = "domains: [example.com]\npublic_url: https://*.example.org:8443";
    assert_eq!(public_urls(both), some("https://shop.example.org:8443"));
    assert_eq!(public_urls("public_url: ''"), None);
}
