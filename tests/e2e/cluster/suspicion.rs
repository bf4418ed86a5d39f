//! Suspect tunnels and links. One that goes silent with requests pending gets no new requests, and idempotent requests
//! are retried elsewhere, long before the ping timeout.

use futures_util::future::join_all;
use piko_test_support::client::get;
use piko_test_support::program::{Node, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};

use crate::piko;

const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "my-endpoint");
/// Longer than any test, so that no connection is declared dead.
const NO_PINGS: [&str; 2] = ["--tunnel.ping-interval=50s", "--tunnel.ping-timeout=50s"];

async fn send_requests(node: &Node, requests: usize) -> Vec<u16> {
    let sent = (0..requests)
        .map(|_| async { get(node.proxy, "/", &[ENDPOINT]).await.map_or(0, |response| response.status) });
    within("the responses", join_all(sent)).await
}

/// Waits until both services have served requests through `node`.
async fn served_by_both(node: &Node, services: &[Service; 2]) {
    let before = [services[0].served(), services[1].served()];
    eventually("both services get requests", || async {
        send_requests(node, 4).await;
        (services[0].served() > before[0] && services[1].served() > before[1]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn frozen_agent_is_bypassed_and_recovers() {
    let nodes = cluster(piko(), 2, &NO_PINGS).await;
    let services = [Service::start("one").await, Service::start("two").await];
    let agents = [0, 1]
        .map(|n| agent(piko(), nodes[1].upstream, &format!("my-endpoint/{}", services[n].addr), &NO_PINGS));
    nodes[1].upstreams(2).await;
    // Also through the other node.
    for node in &nodes {
        served_by_both(node, &services).await;
    }
    agents[0].signal("STOP");
    for node in &nodes {
        for _ in 0..3 {
            assert_eq!(send_requests(node, 10).await, [200; 10]);
        }
    }
    agents[0].signal("CONT");
    for node in &nodes {
        served_by_both(node, &services).await;
    }
}

#[tokio::test]
async fn frozen_node_is_bypassed_and_recovers() {
    let nodes = cluster(piko(), 2, &NO_PINGS).await;
    let services = [Service::start("one").await, Service::start("two").await];
    let _agents = [0, 1]
        .map(|n| agent(piko(), nodes[n].upstream, &format!("my-endpoint/{}", services[n].addr), &NO_PINGS));
    served_by_both(&nodes[0], &services).await;
    nodes[1].program.signal("STOP");
    for _ in 0..3 {
        assert_eq!(send_requests(&nodes[0], 10).await, [200; 10]);
    }
    nodes[1].program.signal("CONT");
    served_by_both(&nodes[0], &services).await;
}
