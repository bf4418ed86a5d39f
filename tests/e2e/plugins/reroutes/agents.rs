//! A plugin's choice of an agent, and the agents that a retry avoids, across nodes.

use std::collections::BTreeSet;
use std::path::Path;

use piko_test_support::client::{self, HttpResponse};
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, cluster};
use piko_test_support::service::Service;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::piko;

/// Two nodes with the actor `p0`. Each agent has one tunnel, and a service of its own.
struct Pool {
    nodes: Vec<Node>,
    agents: Vec<(Program, Service)>,
    _dir: TempDir,
}

impl Pool {
    async fn start(policy: Value) -> Pool {
        let dir = tempfile::tempdir().unwrap();
        let actor = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/actor.wasm");
        let plugin = json!({ "name": "p0", "path": actor, "config": "p0", "timeout": "5s" });
        let file = dir.path().join("piko.yaml");
        let config = json!({ "plugins": [plugin], "proxy": { "endpoints": { "app": policy } } });
        std::fs::write(&file, config.to_string()).unwrap();
        let nodes = cluster(piko(), 2, &[&format!("--config.path={}", file.display())]).await;
        Pool { nodes, agents: Vec::new(), _dir: dir }
    }

    async fn add(&mut self, node: usize, flags: &str) {
        let service = Service::start("service").await;
        let args = format!(
            "agent http app {} --connect.url=http://{} --connect.tunnels=1 --inspect.disable {flags}",
            service.addr, self.nodes[node].upstream
        );
        let agent = Program::start(piko(), &Vec::from_iter(args.split_whitespace().map(str::to_owned)));
        self.agents.push((agent, service));
    }

    async fn send(&self, node: usize, script: &str, more: &[(&str, &str)], body: usize) -> HttpResponse {
        let headers =
            [&[("x-piko-endpoint", "app"), ("x-p0", script), ("x-p0-upstream", "yes")], more].concat();
        let method = if body == 0 { "GET" } else { "POST" };
        client::send(self.nodes[node].proxy, method, "/", &headers, vec![b'x'; body].into()).await.unwrap()
    }

    /// Waits until both nodes list the same `count` agents, and returns their IDs.
    async fn ids(&self, count: usize) -> Vec<String> {
        eventually(&format!("both nodes list {count} agents"), || async {
            let first = self.send(0, "list-upstreams app", &[], 0).await.text();
            let second = self.send(1, "list-upstreams app", &[], 0).await.text();
            let ids = Vec::from_iter(first.split_terminator(',').map(str::to_owned));
            (first == second && ids.len() == count).then_some(ids)
        })
        .await
    }

    /// The status of the response, and the ID of the agent that has sent it.
    async fn choose(&self, node: usize, id: &str, mode: &str) -> (u16, String) {
        let response = self.send(node, &format!("set-upstream {id} {mode}"), &[], 0).await;
        (response.status, response.header("x-upstream").to_owned())
    }

    fn served(&self) -> Vec<usize> {
        self.agents.iter().map(|(_, service)| service.served()).collect()
    }
}

/// Gossip lists at most eight agents of a node.
#[tokio::test]
async fn any_number_of_agents_can_be_chosen_through_any_node() {
    let mut pool = Pool::start(json!({ "affinity": { "header": "x-user" } })).await;
    for node in [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1] {
        pool.add(node, "").await;
    }
    let ids = pool.ids(12).await;
    for id in &ids {
        for (node, mode, body) in [(0, "strict", 0), (1, "loose", 0), (1, "strict", 200_000)] {
            let response =
                pool.send(node, &format!("set-upstream {id} {mode}"), &[("x-user", "ada")], body).await;
            assert_eq!((response.status, response.header("x-upstream")), (200, id.as_str()), "{node} {mode}");
            assert!(!response.text().contains("x-piko-affinity"));
        }
    }
    assert_eq!(pool.served(), [3; 12], "each ID is another agent");
}

#[tokio::test]
async fn only_a_strict_choice_fails_without_its_agent() {
    let mut pool = Pool::start(json!({})).await;
    pool.add(0, "").await;
    let leaving = pool.ids(1).await.remove(0);
    pool.add(0, "").await;
    pool.ids(2).await;
    pool.agents[0].0.kill();
    let staying = pool.ids(1).await.remove(0);
    for node in 0..2 {
        for id in [&leaving, "no-such-agent"] {
            assert_eq!(pool.choose(node, id, "loose").await, (200, staying.clone()));
            let response = pool.send(node, &format!("set-upstream {id} strict"), &[], 0).await;
            assert_eq!((response.status, response.header("x-piko-error")), (502, "no_upstream"));
            assert_eq!(response.header("x-upstream"), "none");
        }
    }
    assert_eq!(pool.choose(0, "not/an/id", "loose").await.0, 503, "the plugin does not handle invalid-value");
}

#[tokio::test]
async fn only_a_strict_choice_reaches_an_unhealthy_agent() {
    let mut pool = Pool::start(json!({})).await;
    pool.add(0, "").await;
    let failing = pool.ids(1).await.remove(0);
    pool.add(0, "").await;
    pool.ids(2).await;
    // Its service now refuses connections.
    let (_agent, service) = pool.agents.remove(0);
    drop(service);
    for node in 0..2 {
        assert_eq!(pool.choose(node, &failing, "loose").await.0, 200);
    }
    eventually("the agent is ejected", || async {
        assert_eq!(pool.choose(0, &failing, "strict").await, (502, failing.clone()));
        (!pool.send(1, "list-upstreams app", &[], 0).await.text().contains(&failing)).then_some(())
    })
    .await;
    assert_eq!(pool.choose(1, &failing, "strict").await, (502, failing.clone()));
    assert_eq!(pool.served(), [2]);
}

#[tokio::test]
async fn only_a_strict_choice_reaches_a_draining_agent() {
    let mut pool = Pool::start(json!({})).await;
    pool.add(0, "").await;
    let draining = pool.ids(1).await.remove(0);
    let _held = tokio::spawn(client::get(pool.nodes[0].proxy, "/hold", &[("x-piko-endpoint", "app")]));
    eventually("the agent has a request", || async { (pool.served() == [1]).then_some(()) }).await;
    pool.add(0, "").await;
    pool.ids(2).await;
    pool.agents[0].0.signal("TERM");
    let staying = pool.ids(1).await.remove(0);
    for node in 0..2 {
        assert_eq!(pool.choose(node, &draining, "loose").await, (200, staying.clone()));
        assert_eq!(pool.choose(node, &draining, "strict").await, (200, draining.clone()));
    }
}

#[tokio::test]
async fn a_choice_reaches_no_standby_while_a_preferred_agent_is_usable() {
    let mut pool = Pool::start(json!({})).await;
    pool.add(0, "--priority=1").await;
    let standby = pool.ids(1).await.remove(0);
    pool.add(1, "").await;
    let preferred = eventually("the preferred agent has taken over", || async {
        pool.ids(1).await.pop().filter(|id| *id != standby)
    })
    .await;
    for node in 0..2 {
        assert_eq!(pool.choose(node, &standby, "loose").await, (200, preferred.clone()));
        assert_eq!(pool.choose(node, &standby, "strict").await.0, 502);
    }
    assert_eq!(pool.served(), [0, 2]);
}

#[tokio::test]
async fn a_retry_tries_each_agent_before_it_repeats_one() {
    let mut pool = Pool::start(json!({})).await;
    for node in [0, 0, 1] {
        pool.add(node, "").await;
    }
    pool.ids(3).await;
    for (_, service) in &pool.agents {
        service.respond_with(429);
    }
    let retries = |limit| [("x-p0-retry", "with-body"), ("x-p0-retry-limit", limit)];
    for round in 1..=20 {
        assert_eq!(pool.send(round % 2, "allow", &retries("2"), 0).await.status, 429);
        assert_eq!(pool.served(), [round; 3]);
    }
    assert_eq!(pool.send(0, "allow", &retries("4"), 0).await.status, 429);
    assert_eq!(pool.served().iter().sum::<usize>(), 65, "with no other agent left, a retry repeats one");
}

/// A node's listing can be out of date, so its other agents may be of no use.
#[tokio::test]
async fn a_retry_prefers_a_node_that_it_has_not_tried() {
    let mut pool = Pool::start(json!({})).await;
    for node in [0, 0, 1] {
        pool.add(node, "").await;
    }
    pool.ids(3).await;
    for (_, service) in &pool.agents[..2] {
        service.respond_with(429);
    }
    for _ in 0..30 {
        let retry = [("x-p0-retry", "with-body"), ("x-p0-retry-limit", "1")];
        assert_eq!(pool.send(1, "allow", &retry, 0).await.status, 200);
    }
}

#[tokio::test]
async fn affinity_keeps_a_retry_at_its_agent_unless_the_plugin_chooses_another() {
    let mut pool = Pool::start(json!({ "affinity": { "header": "x-user" } })).await;
    for node in 0..2 {
        pool.add(node, "").await;
    }
    let ids = pool.ids(2).await;
    let retry =
        [("x-user", "ada"), ("x-p0-retry", "with-body"), ("x-p0-retry-on", "200"), ("x-p0-retry-limit", "1")];
    let owner = pool.send(0, "allow", &retry, 0).await.header("x-upstream").to_owned();
    assert_eq!(BTreeSet::from_iter(pool.served()), BTreeSet::from([0, 2]));
    let other = ids.iter().find(|id| **id != owner).unwrap();
    let response = pool.send(1, &format!("allow | set-upstream {other} loose"), &retry, 0).await;
    assert_eq!(response.header("x-upstream"), other);
}
