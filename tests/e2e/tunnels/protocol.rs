//! Redundant tunnels: an agent connects to several nodes, so clients do not notice the loss of one.

use piko_test_support::client::get;
use piko_test_support::nginx::Nginx;
use piko_test_support::program::{Node, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, require};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use crate::cli::walkthrough::shipped;
use crate::piko;

const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "my-endpoint");

async fn tunnels(nodes: &[Node]) -> Vec<u64> {
    let mut all = Vec::new();
    for node in nodes {
        all.push(node.metric("piko_upstream_tunnels").await as u64);
    }
    all
}

async fn has_two(nodes: &[Node]) -> Vec<u64> {
    eventually("the agent has two tunnels", || async {
        let all = tunnels(nodes).await;
        (all.iter().sum::<u64>() == 2).then_some(all)
    })
    .await
}

#[tokio::test]
async fn lost_tunnel_fails_over_and_is_replaced() {
    require!("nginx");
    let mut nodes = cluster(piko(), 3, &["--cluster.abort-if-join-fails=false"]).await;
    let nginx = Nginx::start(&shipped("docs/demo/config/nginx.conf"), &nodes).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nginx.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    let all = has_two(&nodes).await;
    assert!(all.iter().all(|here| *here <= 1), "to distinct nodes: {all:?}");
    let holder = all.iter().position(|here| *here == 1).unwrap();
    let mut other = Vec::new();
    for (node, here) in nodes.iter().zip(&all) {
        if *here == 1 {
            other.push(node.id().await);
        }
    }
    eventually("the status shows where else the agent is", || async {
        let agents = nodes[holder].status("/status/upstream/agents").await;
        let here = agents[0]["tunnels"].as_array().map_or(0, Vec::len);
        (here == 1 && agents[0]["other_nodes"] == serde_json::json!([other[1]])).then_some(())
    })
    .await;
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
    }
    let mut lost = nodes.remove(holder);
    lost.program.kill();
    // Requests in flight on the killed node may be lost, but new ones are not.
    for node in nodes.iter().cycle().take(60) {
        let response = get(node.proxy, "/", &[ENDPOINT]).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    }
    assert_eq!(has_two(&nodes).await, [1, 1]);
}

/// A second tunnel to the same node is refused, without logging an error.
#[tokio::test]
async fn single_node_gets_a_single_tunnel() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let agent = agent(
        piko(),
        node.upstream,
        &format!("my-endpoint/{}", service.addr),
        &["--connect.tunnels=3", "--log.level=debug"],
    );
    assert!(agent.line_with("the cluster has one node").await.contains("DEBUG"));
    assert!(!agent.log().contains("fewer tunnels than wanted"));
    assert_eq!(node.metric("piko_upstream_tunnels").await, 1.0);
    node.routes("my-endpoint", 200).await;
    let log = agent.log();
    assert!(!log.contains("failed") && !log.contains("disconnected"), "{log}");
}

/// Two agents, one with two tunnels. Each still gets half of the traffic.
#[tokio::test]
async fn traffic_is_weighted_by_agent_not_by_tunnel() {
    require!("nginx");
    let nodes = cluster(piko(), 3, &["--cluster.abort-if-join-fails=false"]).await;
    let nginx = Nginx::start(&shipped("docs/demo/config/nginx.conf"), &nodes).await;
    let services = [Service::start("two").await, Service::start("one").await];
    let _agents = [("--connect.tunnels=2", 0), ("--connect.tunnels=1", 1)].map(|(tunnels, n)| {
        agent(piko(), nginx.upstream, &format!("my-endpoint/{}", services[n].addr), &[tunnels])
    });
    eventually("three tunnels", || async { (tunnels(&nodes).await.iter().sum::<u64>() == 3).then_some(()) })
        .await;
    for node in &nodes {
        eventually("each node knows both agents", || async {
            get(node.proxy, "/", &[ENDPOINT]).await.ok()?;
            let known = node.status("/status/cluster/nodes").await;
            let all = known.as_array()?.iter().filter_map(|node| node["upstreams"].as_u64());
            (all.sum::<u64>() == 3).then_some(())
        })
        .await;
    }
    let before = services[0].served();
    for n in 0..600 {
        let response = get(nodes[n % 3].proxy, "/", &[ENDPOINT]).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    }
    // Weighting by tunnel would give 400. The bounds are four standard deviations from that and from 300.
    let share = services[0].served() - before;
    assert!((240..=350).contains(&share), "{share} of 600");
}

/// Returns an agent's `listen` control message.
pub(crate) fn listen(id: u32, endpoint: &str) -> String {
    format!("{{\"type\":\"listen\",\"id\":{id},\"endpoint\":\"{endpoint}\"}}\n")
}

/// Connects a hand-written agent that sends arbitrary control messages. It stays connected until dropped.
pub(crate) async fn scripted_agent(node: &Node, messages: String) -> AbortOnDropHandle<()> {
    let mut stream = TcpStream::connect(node.upstream).await.unwrap();
    let upgrade = "Connection: Upgrade\r\nUpgrade: piko-tunnel";
    let handshake = format!("GET /piko/v1/tunnel HTTP/1.1\r\nHost: x\r\n{upgrade}\r\n\r\n");
    stream.write_all(handshake.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let mut tunnel = h2::server::handshake(stream).await.unwrap();
    let (_request, mut respond) = tunnel.accept().await.unwrap().unwrap();
    let mut control = respond.send_response(http::Response::new(()), false).unwrap();
    control.send_data(messages.into(), false).unwrap();
    AbortOnDropHandle::new(tokio::spawn(async move {
        let _open = control;
        while tunnel.accept().await.is_some() {}
    }))
}

/// Each change to an endpoint scans all its listeners, so closing a tunnel with thousands would stall the node.
#[tokio::test]
async fn listeners_per_endpoint_are_capped_per_tunnel() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let messages = (0..100).map(|id| listen(id, "same")).chain([listen(100, "last")]).collect();
    let _agent = scripted_agent(&node, messages).await;
    let endpoints = eventually("the node has processed all messages", || async {
        Some(node.status("/status/upstream/endpoints").await).filter(|all| all.get("last").is_some())
    })
    .await;
    assert_eq!(endpoints["same"], 16);
}
