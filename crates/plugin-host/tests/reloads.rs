//! Plugin reloads: atomic replacement, background loading and release of old versions.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use piko_plugin_host::{
    Directory, Host, HostOptions, OnError, Outcome, PluginConfig, ReloadCounts, RequestHead, ResponseHead,
    When,
};
use tokio_util::sync::CancellationToken;

struct EmptyDirectory;

impl Directory for EmptyDirectory {
    fn endpoints(&self, _: &str, _: usize) -> Vec<String> {
        Vec::new()
    }

    fn upstreams(&self, _: &str) -> u32 {
        0
    }

    fn endpoint(&self, _: Option<&str>, name: &str) -> Option<String> {
        Some(name.to_owned())
    }
}

fn chaos(config: usize) -> Vec<PluginConfig> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/plugins/chaos.wasm");
    vec![PluginConfig { config: config.to_string().into(), ..PluginConfig::new("x", path) }]
}

/// Resident memory of this process in bytes.
fn rss() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() << 10
}

fn options(cache: PathBuf) -> HostOptions {
    HostOptions::new(Arc::new(EmptyDirectory), Some(cache))
}

/// The running version's config, as returned for `x-chaos: config`.
async fn config_of(host: &Host) -> String {
    let mut headers = http::HeaderMap::new();
    headers.insert("x-chaos", "config".parse().unwrap());
    let head = RequestHead { headers: Arc::new(headers), ..RequestHead::default() };
    match host.current().on_request(head, &mut bytes::Bytes::new()).await.0 {
        Outcome::Answer(response) => String::from_utf8(response.body.to_vec()).unwrap(),
        _ => panic!("expected a plugin response"),
    }
}

#[tokio::test]
async fn thousands_of_reloads_leave_memory_flat() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::start(options(dir.path().join("cache")), &chaos(0)).await.unwrap();
    let mut baseline = 0;
    for n in 1..=4_000 {
        assert_eq!(host.take(&chaos(n), When::Reload).await.unwrap(), ReloadCounts { loaded: 1, total: 1 });
        if n % 1000 == 0 {
            assert_eq!(config_of(&host).await, n.to_string(), "the newest version responds");
        }
        if n == 1000 {
            baseline = rss();
        }
    }
    let grown = rss().saturating_sub(baseline);
    assert!(grown < 3 << 20, "3,000 reloads cost {grown} bytes");
}

/// A WebSocket holds the versions that saw its request for as long as it is open.
#[tokio::test]
async fn replaced_version_keeps_no_idle_instances() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::start(options(dir.path().join("cache")), &chaos(0)).await.unwrap();
    let mut open = Vec::new();
    for n in 1..=3 {
        open.push(host.current().on_request(RequestHead::default(), &mut bytes::Bytes::new()).await.1);
        host.take(&chaos(n), When::Reload).await.unwrap();
        let status = serde_json::to_value(host.status()).unwrap();
        assert_eq!(status[0]["instances"], 1, "the newest version's");
    }
    let response =
        open[0].on_response(ResponseHead::default(), &mut bytes::Bytes::new()).await.unwrap().head.headers;
    assert!(!response.is_empty(), "the version that saw the request handles its response");
}

#[tokio::test]
async fn a_list_that_cannot_be_loaded_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let host = Host::start(options(dir.path().join("cache")), &chaos(1)).await.unwrap();
    let mut bad = chaos(2);
    bad.push(PluginConfig::new("y", "/does/not/exist.wasm"));
    let refused = host.take(&bad, When::Reload).await.unwrap_err().to_string();
    assert!(refused.starts_with("plugins[1].path") && refused.contains("/does/not/exist.wasm"), "{refused}");
    assert_eq!(config_of(&host).await, "1");
}

/// JavaScript takes 20 s to compile, so operators may choose to start the node without waiting.
#[tokio::test]
async fn on_error_applies_while_a_plugin_loads_in_the_background() {
    let dir = tempfile::tempdir().unwrap();
    let host = Arc::new(Host::start(options(dir.path().join("cache")), &[]).await.unwrap());
    let plugins = |on_error| {
        chaos(7).into_iter().map(move |plugin| PluginConfig { wait_until_loaded: false, on_error, ..plugin })
    };
    let request =
        async || host.current().on_request(RequestHead::default(), &mut bytes::Bytes::new()).await.0;
    host.take(&plugins(OnError::Allow).collect::<Vec<_>>(), When::Start).await.unwrap();
    assert!(matches!(request().await, Outcome::Next { .. }));
    host.take(&[], When::Reload).await.unwrap();
    let deny: Vec<_> = plugins(OnError::Deny).collect();
    host.take(&deny, When::Start).await.unwrap();
    assert!(matches!(request().await, Outcome::Failed(_)));

    let stop = CancellationToken::new();
    let watching = tokio::spawn(host.clone().watch(stop.clone()));
    while !matches!(request().await, Outcome::Next { .. }) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(config_of(&host).await, "7");
    stop.cancel();
    watching.await.unwrap();
}
