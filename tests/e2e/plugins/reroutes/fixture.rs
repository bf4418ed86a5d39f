//! Two nodes with two `actor` plugins, and endpoints whose requests succeed, fail and are denied.

use std::path::Path;

use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::piko;

/// The plugins are named `first` and `last`.
///
/// The endpoints `up` and `closed` have a service, but a policy denies every request for `closed`. The service of `down`
/// refuses connections.
pub(super) struct Fixture {
    /// The agent is connected to the first.
    pub(super) nodes: Vec<Node>,
    pub(super) service: Service,
    _agent: Program,
    _dir: TempDir,
}

impl Fixture {
    /// Starts the nodes, with these `backends` for the plugin `first`.
    pub(super) async fn start(backends: Value) -> Fixture {
        let mut first = actor("first");
        first["backends"] = backends;
        let config = json!({
            "proxy": {
                "access_log": { "level": "info" },
                "endpoints": {
                    "closed": { "access": { "allow_ips": ["192.0.2.1"] } },
                    "down": { "cors": { "origins": ["https://app.example"], "expose": ["x-own"] } },
                },
            },
            "plugins": [first, actor("last")],
        });
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("piko.yaml");
        std::fs::write(&file, config.to_string()).unwrap();
        let nodes = cluster(piko(), 2, &[&format!("--config.path={}", file.display())]).await;

        let service = Service::start("up").await;
        let endpoints = format!("up/{0},closed/{0},down/{1}", service.addr, free_addr());
        let agent = agent(piko(), nodes[0].upstream, &endpoints, &[]);
        nodes[1].routes("up", 200).await;
        eventually("the second node reaches the agent of `down`", || async {
            let response = get(nodes[1].proxy, "/", &[("x-piko-endpoint", "down")]).await.ok()?;
            (response.header("x-piko-error") == "service_refused").then_some(())
        })
        .await;
        Fixture { nodes, service, _agent: agent, _dir: dir }
    }
}

fn actor(name: &str) -> Value {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/actor.wasm");
    json!({ "name": name, "path": path, "config": name, "timeout": "5s" })
}

/// Waits for a line of the node's log that contains `text`, and returns it.
pub(super) async fn logged(node: &Node, text: &str) -> Value {
    eventually(&format!("the log has {text:?}"), || async {
        let log = node.program.log();
        log.lines().find(|line| line.contains(text)).map(|line| line.parse().unwrap())
    })
    .await
}
