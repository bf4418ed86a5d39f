//! Rebalancing: a node with more than its share of agents sheds some without losing requests.

use piko_test_support::client::get;
use piko_test_support::nginx::Nginx;
use piko_test_support::program::{Node, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, require};

use crate::cli::doctor::round_robin;
use crate::cli::walkthrough::shipped;
use crate::piko;

async fn upstreams(nodes: &[Node]) -> Vec<u64> {
    let mut all = Vec::new();
    for node in nodes {
        all.push(node.metric("piko_upstreams_connected_upstreams").await as u64);
    }
    all
}

#[tokio::test]
async fn agents_on_one_node_are_rebalanced() {
    require!("nginx");
    let flags = [
        "--upstream.rebalance.threshold=0.2",
        "--upstream.rebalance.shed-rate=0.5",
        "--upstream.rebalance.min-conns=2",
        "--cluster.abort-if-join-fails=false",
    ];
    let mut nodes = cluster(piko(), 3, &flags).await;
    let service = Service::start("one").await;
    // Through the load balancer, a shed agent eventually reconnects to another node.
    let nginx = Nginx::start(&shipped("docs/demo/config/nginx.conf"), &nodes).await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    // One tunnel each, because an agent with two is already on two nodes.
    let one = ["--connect.tunnels=1"];
    let _agents: Vec<_> = (0..9).map(|_| agent(piko(), nginx.upstream, &endpoint, &one)).collect();
    eventually("all agents are connected", || async {
        (upstreams(&nodes).await.iter().sum::<u64>() == 9).then_some(())
    })
    .await;
    // Stop two nodes so that all agents move to the third, then restart them empty.
    for node in &mut nodes[1..] {
        node.program.signal("TERM");
        assert!(node.program.ended("the node stops").await.success());
    }
    nodes[0].upstreams(9).await;
    for node in &mut nodes[1..] {
        node.restart();
        node.ready().await;
    }
    eventually("every node has its share", || async {
        let response = get(nodes[0].proxy, "/", &[("x-piko-endpoint", "my-endpoint")]).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
        (upstreams(&nodes).await == [3, 3, 3]).then_some(())
    })
    .await;
    assert!(nodes[0].program.log().contains("rebalancing"), "{}", nodes[0].program.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn agents_with_several_listeners_move_at_the_default_rate() {
    let flags = ["--upstream.rebalance.threshold=0.2", "--upstream.rebalance.min-conns=2"];
    let mut nodes = cluster(piko(), 2, &flags).await;
    let (balancer, _task) = round_robin(&nodes).await;
    nodes[1].program.signal("TERM");
    nodes[1].program.ended("the node stops").await;
    let service = Service::start("one").await;
    let endpoints = ["a", "b", "c"].map(|name| format!("{name}/{}", service.addr)).join(",");
    let mut agents = Vec::new();
    for count in [3, 6] {
        agents.push(agent(piko(), balancer, &endpoints, &["--connect.tunnels=1"]));
        nodes[0].upstreams(count).await;
    }
    nodes[1].restart();
    eventually("each node has one agent", || async { (upstreams(&nodes).await == [3, 3]).then_some(()) })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_not_ready_does_not_lower_the_average() {
    let flags = ["--upstream.rebalance.threshold=0.2", "--upstream.rebalance.min-conns=2"];
    let nodes = cluster(piko(), 2, &flags).await;
    let source = format!("--dynamic.url=http://{}/", free_addr());
    let _starting = Node::start(piko(), &[nodes[0].gossip], &[&source]);
    eventually("it is a member", || async { (nodes[0].statuses().await.len() == 3).then_some(()) }).await;
    let _agents = ["a/1", "b/1"].map(|endpoint| agent(piko(), nodes[0].upstream, endpoint, &[]));
    let line = eventually("the node rebalances", || async {
        nodes[0].program.log().lines().find(|line| line.contains("rebalancing")).map(str::to_owned)
    })
    .await;
    assert!(line.contains(r#""nodes":2"#), "{line}");
}
