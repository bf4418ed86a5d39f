//! Who may report a client's address. A PROXY protocol header from loopback lets a test come from any peer.

use piko_test_support::client::raw;
use piko_test_support::program::Node;
use serde_json::{Value, json};

use crate::policies::cluster::PolicyCluster;

const OFFICE: &str = "203.0.113.7";

fn config() -> Value {
    json!({"proxy": {"proxy_protocol": true, "endpoints": {
        "listed": {"access": {"allow_ips": [OFFICE]}},
        "any-of": {"access": {"any_of": [{"ips": [OFFICE]}]}},
        "blocked": {"access": {"deny_ips": ["198.51.100.0/24", "192.168.6.6"]}},
    }}})
}

/// Returns the whole response to a request from `peer` with the header `lines`.
async fn request(node: &Node, peer: &str, endpoint: &str, lines: &str) -> String {
    let request = format!(
        "PROXY TCP4 {peer} 127.0.0.1 1 2\r\n\
         GET / HTTP/1.1\r\nhost: {endpoint}.example.test\r\nconnection: close\r\n{lines}\r\n\r\n"
    );
    raw(node.proxy, request.as_bytes()).await.unwrap()
}

async fn forwarded_for(node: &Node, peer: &str, endpoint: &str, chain: &str) -> String {
    request(node, peer, endpoint, &format!("x-forwarded-for: {chain}")).await
}

#[track_caller]
fn assert_status(response: &str, status: u16) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
}

#[tokio::test]
async fn a_private_peer_cannot_admit_a_client_until_it_is_listed() {
    let cluster = PolicyCluster::start(2, &["listed", "any-of"], config()).await;
    let service = cluster.service("listed").addr;
    let _agent = cluster.listen(&format!("http own {service} --allow-ip {OFFICE}")).await;
    let advice = "`proxy.trusted_proxies: [10.0.0.5, 127.0.0.1]`";
    for node in &cluster.nodes {
        for endpoint in ["own", "listed", "any-of"] {
            assert_status(&forwarded_for(node, "127.0.0.1", endpoint, OFFICE).await, 200);
            let direct = forwarded_for(node, "10.0.0.5", endpoint, OFFICE).await;
            let appended = forwarded_for(node, "127.0.0.1", endpoint, &format!("{OFFICE}, 10.0.0.5")).await;
            for response in [direct, appended] {
                assert_status(&response, 403);
                assert!(response.contains(advice), "{response}");
            }
            let outsider = forwarded_for(node, "10.0.0.5", endpoint, "198.51.100.7").await;
            assert_status(&outsider, 403);
            assert!(!outsider.contains("hint"), "listing the peer would not help: {outsider}");
        }
        node.program.line_with(advice).await;
    }

    let mut listed = config();
    let mut trusted = piko_gateway::config::ProxyConfig::default().trusted_proxies;
    trusted.push("10.0.0.5".to_owned());
    listed["proxy"]["trusted_proxies"] = json!(trusted);
    cluster.reload(&listed).await;
    for node in &cluster.nodes {
        for endpoint in ["own", "listed", "any-of"] {
            assert_status(&forwarded_for(node, "10.0.0.5", endpoint, OFFICE).await, 200);
            assert_status(&forwarded_for(node, "10.0.0.6", endpoint, OFFICE).await, 403);
        }
    }
}

#[tokio::test]
async fn a_deny_list_matches_a_private_peer_and_the_client_that_it_reports() {
    let cluster = PolicyCluster::start(1, &["blocked"], config()).await;
    let node = &cluster.nodes[0];
    assert_status(&forwarded_for(node, "10.0.0.5", "blocked", OFFICE).await, 200);
    assert_status(&forwarded_for(node, "10.0.0.5", "blocked", "198.51.100.7").await, 403);
    assert_status(&forwarded_for(node, "192.168.6.6", "blocked", OFFICE).await, 403);
}

#[tokio::test]
async fn the_service_hears_the_client_of_x_forwarded_for() {
    let cluster = PolicyCluster::start(2, &["open"], config()).await;
    let lines = format!("x-forwarded-for: {OFFICE}\r\nx-real-ip: 10.9.9.9\r\nforwarded: for=10.9.9.9");
    for node in &cluster.nodes {
        let response = request(node, "10.0.0.5", "open", &lines).await;
        assert!(response.contains(&format!(r#""x-real-ip":["{OFFICE}"]"#)), "{response}");
        assert!(!response.contains("10.9.9.9"), "{response}");
    }
}

/// The line replaces the default, so it must keep a proxy on the node's own machine trusted.
#[tokio::test]
async fn the_line_in_the_hint_admits_the_client_and_keeps_deny_lists() {
    let cluster = PolicyCluster::start(1, &["listed", "blocked"], config()).await;
    let node = &cluster.nodes[0];
    let office = format!("{OFFICE}, 10.0.0.5");
    let denial = forwarded_for(node, "127.0.0.1", "listed", &office).await;
    let line: Value = serde_yaml::from_str(denial.split('`').nth(1).unwrap()).unwrap();
    let mut advised = config();
    advised["proxy"]["trusted_proxies"] = line["proxy.trusted_proxies"].clone();
    cluster.reload(&advised).await;
    assert_status(&forwarded_for(node, "127.0.0.1", "listed", &office).await, 200);
    assert_status(&forwarded_for(node, "127.0.0.1", "blocked", "198.51.100.7, 10.0.0.5").await, 403);
}
