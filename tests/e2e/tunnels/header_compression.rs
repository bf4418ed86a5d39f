//! HPACK on the tunnel.

use piko_test_support::client::get;
use piko_test_support::eventually;
use piko_test_support::program::{Node, agent};
use piko_test_support::service::Service;

use crate::piko;

/// The forwarding headers alone take over 100 bytes as literals.
#[tokio::test]
async fn headers_that_repeat_cost_about_a_byte_each() {
    const REQUESTS: usize = 200;
    const SENT: &str = "piko_upstream_tunnel_bytes_total{direction=\"out\"}";
    const RECEIVED: &str = "piko_upstream_tunnel_bytes_total{direction=\"in\"}";
    let node = Node::start_with(piko(), &[], &["--tunnel.ping-interval=1s"], &[]);
    let service = Service::start("one").await;
    node.ready().await;
    let _agent = agent(piko(), node.upstream, &format!("app/{}", service.addr), &[]);
    node.routes("app", 200).await;
    let mut body_bytes = 0;
    for _ in 0..REQUESTS {
        body_bytes += get(node.proxy, "/", &[("x-piko-endpoint", "app")]).await.unwrap().body.len();
    }
    // Each PING updates both counters.
    eventually("the requests are counted", || async {
        (node.metric(RECEIVED).await >= body_bytes as f64).then_some(())
    })
    .await;
    // The frame header, the request ID and its name take 45 bytes.
    let per_request = node.metric(SENT).await / REQUESTS as f64;
    assert!(per_request < 90.0, "{per_request} bytes");
}
