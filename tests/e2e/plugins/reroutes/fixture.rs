//! Two nodes with the `actor` and `probe` plugins, and one endpoint each whose service is up and down.

use std::path::Path;

use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::piko;
use crate::plugins::probe::Gate;

/// The chain is `actor` as `first`, then `probe` with the backend `gate`, then `actor` as `last`.
///
/// The endpoints `up` and `closed` have a service, but a policy denies every request for `closed`. The service of `down`
/// refuses connections.
pub(super) struct Fixture {
    /// The agent is connected to the first.
    pub(super) nodes: Vec<Node>,
    pub(super) service: Service,
    pub(super) gate: Gate,
    _agent: Program,
    _dir: TempDir,
}

impl Fixture {
    pub(super) async fn start() -> Fixture {
        let gate = Gate::start().await;
        let mut probe = plugin("probe", "probe.wasm");
        probe["backends"] = json!({ "gate": gate.backend() });
        let config = json!({
            "proxy": {
                "access_log": { "level": "info" },
                "endpoints": { "closed": { "access": { "allow_ips": ["192.0.2.1"] } } },
            },
            "plugins": [plugin("first", "actor.wasm"), probe, plugin("last", "actor.wasm")],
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
        Fixture { nodes, service, gate, _agent: agent, _dir: dir }
    }
}

fn plugin(name: &str, file: &str) -> Value {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins").join(file);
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
