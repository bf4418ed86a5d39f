//! Memory amplification: a plugin whose lists alias the same memory must not make the host copy it repeatedly.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod support;

use std::sync::Arc;

use piko_plugin_host::{Host, HostOptions, Outcome, PluginConfig, RequestHead};
use support::EmptyDirectory;

/// Peak resident memory since [`reset_peak`], in bytes.
fn peak() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() << 10
}

fn reset_peak() {
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
}

#[tokio::test]
async fn response_with_aliased_headers_is_not_copied() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("amplify.wasm");
    std::fs::write(&file, wat::parse_str(include_str!("amplify.wat")).unwrap()).unwrap();
    let options = HostOptions::new(Arc::new(EmptyDirectory), None);
    let host = Host::start(options, &[PluginConfig::new("x", file)]).await.unwrap();
    reset_peak();
    let before = peak();
    for _ in 0..3 {
        let outcome = host.current().on_request(RequestHead::default(), &mut bytes::Bytes::new()).await.0;
        assert!(matches!(outcome, Outcome::Failed(_)), "the response is invalid");
    }
    let grown = peak().saturating_sub(before);
    assert!(grown < 16 << 20, "three responses of 120 MiB cost {grown} bytes");
    let status = serde_json::to_value(host.status()).unwrap();
    assert_eq!(status[0]["errors"], serde_json::json!({ "invalid": 3 }));
}
