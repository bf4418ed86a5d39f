//! Tunnels that only the agent knows to be dead.

use std::net::SocketAddr;

use piko_test_support::client::{raw, send};
use piko_test_support::eventually;
use piko_test_support::program::{Node, agent, cluster};
use piko_test_support::service::Service;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

/// Longer than any test, so that a PING timeout cannot be what closes the tunnel.
const NO_PINGS: [&str; 2] = ["--tunnel.ping-interval=50s", "--tunnel.ping-timeout=50s"];

/// A NAT. Each change of the destination closes the agent's side of every connection and leaves the node's side open.
async fn nat(destination: watch::Receiver<SocketAddr>) -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut agent, _)) = listener.accept().await {
            let mut destination = destination.clone();
            connections.spawn(async move {
                let to = *destination.borrow_and_update();
                let mut node = TcpStream::connect(to).await.unwrap();
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut agent, &mut node) => return,
                    _ = destination.changed() => drop(agent),
                }
                std::future::pending().await
            });
        }
    });
    (addr, AbortOnDropHandle::new(task))
}

async fn agent_moves(from: &Node, to: &Node) {
    let service = Service::start("one").await;
    let destination = watch::Sender::new(from.upstream);
    let (nat, _task) = nat(destination.subscribe()).await;
    let agent = agent(
        piko(),
        nat,
        &format!("app/{}", service.addr),
        &["--connect.tunnels=1", "--tunnel.resume=false"],
    );
    from.routes("app", 200).await;
    destination.send_replace(to.upstream);
    eventually("the agent is back and the old tunnel is closed", || async {
        let back = agent.log().matches("\"connected\"").count() == 2;
        (back && from.program.log().contains("agent disconnected")).then_some(())
    })
    .await;
    from.routes("app", 200).await;
    for _ in 0..20 {
        let response = send(from.proxy, "POST", "/", &[("x-piko-endpoint", "app")], "a=1".into()).await;
        assert_eq!(response.unwrap().status, 200);
    }
}

#[tokio::test]
async fn a_node_closes_the_tunnel_that_its_agent_replaces() {
    let nodes = cluster(piko(), 1, &NO_PINGS).await;
    agent_moves(&nodes[0], &nodes[0]).await;
}

#[tokio::test]
async fn a_replaced_tunnel_is_closed_through_another_node() {
    let nodes = cluster(piko(), 2, &NO_PINGS).await;
    eventually("the nodes are linked", || async {
        (nodes[1].metric("piko_cluster_links").await == 1.0).then_some(())
    })
    .await;
    agent_moves(&nodes[0], &nodes[1]).await;
}

#[tokio::test]
async fn a_guessed_bundle_name_closes_nothing() {
    let node = cluster(piko(), 1, &[]).await.remove(0);
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("app/{}", service.addr), &[]);
    node.routes("app", 200).await;
    let id = node.id().await;
    let guess = "0".repeat(32);
    let handshake = format!(
        "GET /piko/v1/tunnel HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: piko-tunnel\r\n\
         x-piko-known-nodes: {id}\r\nx-piko-lost-tunnels: {guess}@{id}, junk, @, {guess}@unknown\r\n\r\n"
    );
    let response = raw(node.upstream, handshake.as_bytes()).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 409 "), "{response}");
    assert!(!node.program.log().contains("replaced"));
}

#[tokio::test]
async fn a_node_parks_connections_only_while_it_has_a_peer() {
    let node = Node::start(piko(), &[], &["--cluster.node-id=known"]);
    node.ready().await;
    let mut peer = Node::start(piko(), &[node.gossip], &[]);
    let search =
        b"GET /piko/v1/tunnel HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: piko-tunnel\r\n\
        x-piko-known-nodes: known\r\nx-piko-park: 1\r\n\r\n";
    let responds = async |text: &str| raw(node.upstream, search).await.ok()?.contains(text).then_some(());
    eventually("the connection is parked", || responds("parked")).await;
    peer.program.kill();
    eventually("the search is refused", || responds("already_connected")).await;
}
