//! The WASI subset: what a plugin gets, and what stays out of its reach.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod support;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use piko_plugin_host::{Host, HostError, HostOptions, Isolation, Outcome, PluginConfig, RequestHead};
use support::EmptyDirectory;

/// Loads `wasi.wat` in one of its modes.
async fn start(mode: &str) -> Result<Host, HostError> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("wasi.wasm");
    std::fs::write(&file, wat::parse_str(include_str!("wasi.wat")).unwrap()).unwrap();
    let plugin = PluginConfig {
        config: mode.into(),
        isolation: Isolation::PerRequest,
        ..PluginConfig::new("x", file)
    };
    Host::start(HostOptions::new(Arc::new(EmptyDirectory), None), &[plugin]).await
}

async fn body(host: &Host) -> Vec<u8> {
    match host.current().on_request(RequestHead::default(), &mut bytes::Bytes::new()).await.0 {
        Outcome::Answer(response) => response.body.to_vec(),
        _ => panic!("the plugin did not respond"),
    }
}

#[tokio::test]
async fn wall_clock_is_the_current_time() {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let host = start("c").await.unwrap();
    let before = now();
    let seconds = u64::from_le_bytes(body(&host).await.try_into().unwrap());
    assert!((before..=now()).contains(&seconds), "{seconds}");
}

#[tokio::test]
async fn random_bytes_differ_between_instances() {
    let host = start("r").await.unwrap();
    let first = body(&host).await;
    assert_eq!(first.len(), 16);
    assert_ne!(first, body(&host).await);
}

#[tokio::test]
async fn environment_is_empty() {
    assert!(std::env::vars_os().next().is_some());
    assert_eq!(body(&start("e").await.unwrap()).await, b"");
}

#[tokio::test]
async fn misuse_traps_with_its_reason() {
    let cases = [
        ("H", "opened more than 1024 WASI handles"),
        ("R", "requested more than 1048576 random bytes"),
        ("S", "called wasi:sockets/instance-network#instance-network, which is not available to plugins"),
        ("T", "instruction executed: line 7 | Error: boom"),
    ];
    for (mode, expected) in cases {
        let error = start(mode).await.err().unwrap().to_string();
        assert!(error.contains(expected), "{mode}: {error}");
    }
}

/// Go's toolchain gives every function an entry.
#[tokio::test]
async fn a_large_function_table_loads() {
    let dir = tempfile::tempdir().unwrap();
    let memory = "(memory (export \"memory\") 32)";
    let file = dir.path().join("table.wasm");
    let (before, after) = include_str!("amplify.wat").split_once(memory).unwrap();
    std::fs::write(&file, wat::parse_str(format!("{before}(table 90000 funcref){memory}{after}")).unwrap())
        .unwrap();
    let options = HostOptions::new(Arc::new(EmptyDirectory), None);
    assert!(Host::start(options, &[PluginConfig::new("x", file)]).await.is_ok());
}
