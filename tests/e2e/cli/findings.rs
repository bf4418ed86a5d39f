//! Startup, a reload, `config check` and `doctor` report the same findings about what a node exposes.

use piko_test_support::program::Node;
use serde_json::json;

use super::config_input::WorkDir;
use crate::piko;
use crate::tokens::{KEY, sign};

const FINDINGS: [&str; 3] = [
    "proxy.auth: has the same key as upstream.auth",
    "admin.auth: has the same key as upstream.auth",
    "proxy.endpoints.wiki.access.allow_ips: this rule depends on the client's address",
];

#[tokio::test]
async fn all_four_report_the_same_findings() {
    let auth = json!({"hmac_secret_key": KEY});
    let config = json!({
        "proxy": {"auth": auth, "endpoints": {"wiki": {"access": {"allow_ips": ["203.0.113.7"]}}}},
        "upstream": {"auth": auth},
        "admin": {"auth": auth, "open_probes": true},
    });
    let dir = WorkDir::with(&[("server.yaml", &config.to_string())]);
    let file = format!("--config.path={}", dir.path().join("server.yaml").display());
    let node = Node::start(piko(), &[], &[&file]);
    node.ready().await;
    let at_startup = node.program.log();
    let token = sign(json!({"piko": {"admin": "write"}}));
    let variables = [("PIKO_STATUS_TOKEN", token.as_str())];
    let reload = dir.run(&format!("reload --server.url=http://{}", node.admin), &variables);
    node.program.line_with("\"reloaded\"").await;
    let after_reload = node.program.log()[at_startup.len()..].to_owned();
    let check = dir.run("config check server.yaml", &[]);
    let doctor = dir.run(&format!("doctor server {file} --admin.bind-addr={}", node.admin), &variables);
    for output in [at_startup, after_reload, reload.stderr, check.stderr, doctor.stdout] {
        for finding in FINDINGS {
            assert!(output.contains(finding), "{finding}: {output}");
        }
    }
}

#[test]
fn config_check_counts_a_key_from_a_variable() {
    let dir = WorkDir::with(&[("server.yaml", "admin: {bind_addr: '127.0.0.1:8002'}")]);
    assert!(dir.run("config check server.yaml", &[]).stderr.contains("upstream.auth: agents need no token"));
    let with_key = dir.run("config check server.yaml", &[("PIKO_UPSTREAM_AUTH_HMAC_SECRET_KEY", KEY)]);
    assert_eq!(with_key.stderr, "");
}

#[test]
fn a_node_from_init_has_no_findings() {
    let dir = WorkDir::with(&[]);
    let init = dir.run("init --domain example.com --email ops@example.com", &[]);
    assert_eq!(init.code, Some(0), "{init:?}");
    assert_eq!(dir.run("config check server.yaml", &[]).stderr, "");
}

#[test]
fn an_invalid_key_is_not_also_reported_as_missing() {
    let dir = WorkDir::with(&[("server.yaml", "upstream: {auth: {hmac_secret_key: short}}")]);
    let check = dir.run("config check server.yaml", &[]);
    assert!(check.code == Some(78) && !check.stderr.contains("need no token"), "{check:?}");
}
