//! Tenant qualification: an endpoint that one plugin calls `shop` is `acme/shop` to the next.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::path::Path;
use std::sync::Arc;

use piko_plugin_host::{Directory, Host, HostOptions, Outcome, PluginConfig, RequestHead};

struct Tenants;

impl Directory for Tenants {
    fn endpoints(&self, _: &str, _: usize) -> Vec<String> {
        Vec::new()
    }

    fn upstreams(&self, endpoint: &str) -> u32 {
        u32::from(endpoint == "acme/chaos")
    }

    fn endpoint(&self, tenant: Option<&str>, name: &str) -> Option<String> {
        Some(tenant.map_or(name.to_owned(), |tenant| format!("{tenant}/{name}")))
    }
}

/// Guards against a rerouted request bypassing the plugin that protects its new endpoint.
#[tokio::test]
async fn tenant_guard_sees_rerouted_requests() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/plugins/chaos.wasm");
    let guard = PluginConfig { endpoints: vec!["acme/*".into()], ..PluginConfig::new("guard", &path) };
    let dir = tempfile::tempdir().unwrap();
    let cache = Some(dir.path().join("cache"));
    let options = HostOptions::new(Arc::new(Tenants), cache);
    let host = Host::start(options, &[PluginConfig::new("router", &path), guard]).await.unwrap();
    let request = async |what: &str| {
        let headers =
            Arc::new(http::HeaderMap::from_iter([("x-chaos".parse().unwrap(), what.parse().unwrap())]));
        let head = RequestHead { headers, tenant: Some("acme".into()), ..RequestHead::default() };
        host.current().on_request(head, &mut bytes::Bytes::new()).await.0
    };
    assert!(
        matches!(request("to shop").await, Outcome::Next { endpoint: Some(to), .. } if to == "acme/shop")
    );
    let status = serde_json::to_value(host.status()).unwrap();
    assert_eq!(status[1]["calls"], 1, "the guard was called");
    let Outcome::Answer(live) = request("live").await else { panic!("expected a plugin response") };
    assert_eq!(live.body, "[] 1", "queries are scoped to the tenant too");
}
