//! A node that has yet to join its cluster.

use std::io::ErrorKind;
use std::net::{Ipv6Addr, SocketAddr, TcpStream, UdpSocket};

use bytes::Bytes;
use piko_test_support::client::{get, send};
use piko_test_support::program::Node;
use piko_test_support::{eventually, free_addr};
use serde_json::json;

use crate::piko;
use crate::tokens::{KEY, sign};

const SECRET: &str = "--cluster.secret=a-secret-of-this-test";
const OTHER_SECRET: &str = "--cluster.secret=the-secret-of-another-cluster";

fn refuses(addr: SocketAddr) -> bool {
    TcpStream::connect(addr).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

async fn logs(node: &Node, text: &str) {
    eventually(text, || async { node.program.log().contains(text).then_some(()) }).await;
}

async fn failing_doctor(node: &Node) -> String {
    let mut doctor = tokio::process::Command::new(piko());
    doctor.args(["doctor", "server", &format!("--admin.bind-addr={}", node.admin)]);
    let output = doctor.env("PIKO_STATUS_TOKEN", sign(json!({}))).output().await.unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn ports_for_clients_and_agents_open_after_the_join() {
    let [gossip, tcp, udp] = std::array::from_fn(|_| free_addr());
    let file = tempfile::NamedTempFile::new().unwrap();
    let endpoints = json!({"db": {"port": tcp.port()}, "dns": {"port": udp.port(), "udp": true}});
    std::fs::write(&file, json!({"proxy": {"endpoints": endpoints}}).to_string()).unwrap();
    let node = Node::start(piko(), &[gossip], &["--config.path", file.path().to_str().unwrap()]);
    logs(&node, "failed to join; retrying").await;
    assert_eq!([node.proxy, node.upstream, tcp].map(refuses), [true; 3]);
    assert!(!node.program.log().contains("public port opened"));

    let _other = Node::start(piko(), &[], &[&format!("--cluster.gossip.bind-addr={gossip}")]);
    node.ready().await;
    assert_eq!([node.proxy, node.upstream, tcp].map(refuses), [false; 3]);
    assert!(UdpSocket::bind(udp).is_err());
}

#[tokio::test]
async fn ports_stay_closed_without_the_revocations() {
    let first = Node::start(piko(), &[], &[SECRET, "--cluster.peer.advertise-addr=127.0.0.1:1"]);
    first.ready().await;
    let second = Node::start(piko(), &[first.gossip], &[SECRET]);
    logs(&second, "not ready: waiting for the state").await;
    assert!(refuses(second.proxy) && refuses(second.upstream));
}

#[tokio::test]
async fn a_port_in_use_fails_the_start_before_the_join() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let flag = format!("--upstream.bind-addr={}", taken.local_addr().unwrap());
    let mut node = Node::start(piko(), &[free_addr()], &[&flag]);
    assert!(!node.program.ended("the node exits").await.success());
    assert!(node.program.log().contains("upstream.bind_addr: cannot listen"));
}

#[tokio::test]
async fn reaching_itself_is_no_join() {
    let start = |others: &[SocketAddr]| {
        let own = free_addr();
        let bind = format!("--cluster.gossip.bind-addr={own}");
        let flags = [SECRET, &bind, "--cluster.gossip.advertise-addr=127.0.0.2", "--cluster.join-timeout=1s"];
        Node::start(piko(), &[&[own], others].concat(), &flags)
    };
    let nobody = free_addr();
    for nobody in [nobody, (Ipv6Addr::LOCALHOST, nobody.port()).into()] {
        let mut one_of_two = start(&[nobody]);
        assert_eq!(one_of_two.program.ended("the node gives up").await.code(), Some(1));
        assert!(one_of_two.program.log().contains(&format!("{nobody}: ")));
    }
    start(&[]).ready().await;
}

#[tokio::test]
async fn the_admin_port_serves_only_diagnostics_without_the_revocations() {
    let first = Node::start(piko(), &[], &[SECRET, "--cluster.peer.advertise-addr=127.0.0.1:1"]);
    first.ready().await;
    let node =
        Node::start(piko(), &[first.gossip], &[SECRET, &format!("--admin.auth.hmac-secret-key={KEY}")]);
    logs(&node, "not ready: waiting for the state").await;
    let bearer = format!("Bearer {}", sign(json!({})));
    for (method, path, expected) in [
        ("POST", "/revocations?id=a", (409, "starting")),
        ("PUT", "/config/endpoints/a", (503, "policy_unavailable")),
        ("GET", "/config/export", (503, "policy_unavailable")),
        ("GET", "/config", (503, "policy_unavailable")),
        ("POST", "/reload", (409, "starting")),
        ("GET", "/status/cluster/endpoints", (409, "starting")),
        ("GET", "/metrics?forward=other", (409, "starting")),
        ("GET", "/metrics", (200, "")),
        ("GET", "/status/node", (200, "")),
        ("GET", "/status/cluster/nodes", (409, "starting")),
        ("GET", "/status/cluster/nodes/local", (409, "starting")),
        ("GET", "/status/gossip/nodes", (409, "starting")),
    ] {
        let response =
            send(node.admin, method, path, &[("authorization", &bearer)], Bytes::new()).await.unwrap();
        assert_eq!((response.status, response.header("x-piko-error")), expected, "{path}");
    }
    let metrics = get(node.admin, "/metrics", &[("authorization", &bearer)]).await.unwrap().text();
    assert!(metrics.contains("piko_node_phase{phase=\"starting\"} 1"), "{metrics}");
    assert!(!metrics.contains("node_id=") && !metrics.contains("piko_config_"), "{metrics}");
    let report = failing_doctor(&node).await;
    assert!(report.contains("has not completed its join") && report.contains("8004"), "{report}");
}

#[tokio::test]
async fn doctor_reports_a_node_that_has_met_no_other() {
    let node = Node::start(piko(), &[free_addr()], &[SECRET, &format!("--admin.auth.hmac-secret-key={KEY}")]);
    logs(&node, "failed to join; retrying").await;
    let report = failing_doctor(&node).await;
    assert!(report.contains("is not ready: it waits for its cluster"), "{report}");
}

#[tokio::test]
async fn ports_stay_closed_without_the_key_set_while_another_node_is_ready() {
    let first = Node::start(piko(), &[], &[]);
    first.ready().await;
    let keys = format!("--proxy.auth.jwks.endpoint=http://{}/", free_addr());
    let second = Node::start(piko(), &[first.gossip], &[&keys]);
    logs(&second, "refusing clients and agents until the key set").await;
    assert!(refuses(second.proxy));
    first.program.signal("TERM");
    eventually("the last node serves", || async { (!refuses(second.proxy)).then_some(()) }).await;
}

#[tokio::test]
async fn losing_the_cluster_before_its_revocations_fails_the_join() {
    for signal in ["KILL", "TERM"] {
        let first = Node::start(piko(), &[], &[SECRET, "--cluster.peer.advertise-addr=127.0.0.1:1"]);
        first.ready().await;
        let mut second = Node::start(piko(), &[first.gossip], &[SECRET, "--cluster.join-timeout=3s"]);
        logs(&second, "not ready: waiting for the state").await;
        first.program.signal(signal);
        assert_eq!(second.program.ended("the node gives up").await.code(), Some(1), "{signal}");
    }
}

#[tokio::test]
async fn a_node_with_the_same_id_or_address_is_no_peer() {
    for (flag, key) in [
        ("--cluster.node-id=copied".to_owned(), "cluster.node_id"),
        (format!("--cluster.gossip.advertise-addr={}", free_addr()), "cluster.gossip.advertise_addr"),
    ] {
        let own = free_addr();
        let first = Node::start(piko(), &[], &[SECRET, &flag, &format!("--cluster.gossip.bind-addr={own}")]);
        first.ready().await;
        let mut second = Node::start(piko(), &[own], &[SECRET, &flag, "--cluster.join-timeout=1s"]);
        assert_eq!(second.program.ended("the node gives up").await.code(), Some(1));
        assert!(second.program.log().contains(key), "{}", second.program.log());
    }
}

#[tokio::test]
async fn a_node_that_lists_only_its_advertised_address_checks_that_it_is_its_own() {
    let own = free_addr();
    let advertise = format!("--cluster.gossip.advertise-addr={own}");
    let first =
        Node::start(piko(), &[own], &[SECRET, &advertise, &format!("--cluster.gossip.bind-addr={own}")]);
    first.ready().await;
    let mut copy = Node::start(piko(), &[own], &[SECRET, &advertise, "--cluster.join-timeout=1s"]);
    assert_eq!(copy.program.ended("the node gives up").await.code(), Some(1));
    assert!(copy.program.log().contains("another node also advertises"), "{}", copy.program.log());
}

#[tokio::test]
async fn a_node_with_the_id_of_a_third_stays_closed_and_takes_none_of_its_commands() {
    let id = "--cluster.node-id=copied";
    let key = format!("--admin.auth.hmac-secret-key={KEY}");
    let other = Node::start(piko(), &[], &[SECRET, &key, "--admin.open-probes=true"]);
    other.ready().await;
    let first = Node::start(piko(), &[other.gossip], &[SECRET, id]);
    first.ready().await;
    let copy = Node::start(piko(), &[other.gossip], &[SECRET, id, "--cluster.abort-if-join-fails=false"]);
    logs(&copy, "has this node's cluster.node_id").await;
    logs(&copy, "failed to join; retrying").await;
    logs(&other, &copy.gossip.to_string()).await;
    assert!(refuses(copy.proxy));

    let bearer = format!("Bearer {}", sign(json!({})));
    let revoked = send(other.admin, "POST", "/revocations?id=a", &[("authorization", &bearer)], Bytes::new())
        .await
        .unwrap();
    assert!(revoked.text().contains(&copy.gossip.to_string().replace(':', "_")), "{}", revoked.text());
    assert_eq!(first.status("/status/revocations").await[0]["value"], "a");
    let missing = copy.gossip.to_string().replace(':', "_");
    eventually("the node with that ID counts its copy", || async {
        first.status("/status/overview").await["nodes"].to_string().contains(&missing).then_some(())
    })
    .await;
    let overview = get(other.admin, "/status/overview", &[("authorization", &bearer)]).await.unwrap().text();
    assert!(overview.contains(&missing), "{overview}");
    assert!(failing_doctor(&other).await.contains("two active nodes have this ID"));
    drop(first);
    copy.ready().await;
}

/// Two nodes that list each other and `third`.
fn start_pair(secret: &str, third: SocketAddr) -> [Node; 2] {
    let own = [free_addr(), free_addr()];
    own.map(|addr| {
        Node::start(
            piko(),
            &[own[0], own[1], third],
            &[secret, &format!("--cluster.gossip.bind-addr={addr}")],
        )
    })
}

#[tokio::test]
async fn two_nodes_with_one_wrong_secret_stay_closed_while_the_cluster_runs() {
    let running = Node::start(piko(), &[], &[SECRET]);
    running.ready().await;
    let pairs = [OTHER_SECRET, "--cluster.insecure=true"].map(|secret| start_pair(secret, running.gossip));
    for node in pairs.as_flattened() {
        logs(node, "runs with another cluster secret").await;
        assert!(refuses(node.proxy) && refuses(node.upstream));
    }
    drop(running);
    for node in pairs.as_flattened() {
        node.ready().await;
    }
}

#[tokio::test]
async fn a_node_with_a_wrong_secret_holds_up_no_other() {
    let starting = Node::start(piko(), &[free_addr()], &[OTHER_SECRET, "--cluster.join-timeout=1h"]);
    logs(&starting, "failed to join; retrying").await;
    for node in &start_pair(SECRET, starting.gossip) {
        node.ready().await;
    }
    let running = [SECRET, OTHER_SECRET].map(|secret| Node::start(piko(), &[], &[secret]));
    for node in &running {
        node.ready().await;
    }
    Node::start(piko(), &running.each_ref().map(|node| node.gossip), &[SECRET]).ready().await;
}

#[tokio::test]
async fn ports_stay_closed_without_the_dynamic_document() {
    let first = Node::start(piko(), &[], &[]);
    first.ready().await;
    let second = Node::start(piko(), &[first.gossip], &[&format!("--dynamic.url=http://{}/", free_addr())]);
    logs(&second, "refusing clients and agents until the dynamic document").await;
    assert!(refuses(second.proxy) && refuses(second.upstream));
}

#[tokio::test]
async fn a_listed_node_that_was_never_joined_counts_as_missing() {
    let other = Node::start(piko(), &[], &[OTHER_SECRET]);
    other.ready().await;
    let node =
        Node::start(piko(), &[other.gossip, free_addr()], &[SECRET, "--cluster.abort-if-join-fails=false"]);
    node.ready().await;
    let missing = node.status("/status/config").await["unresponsive"].take();
    assert_eq!(missing, json!([other.gossip.to_string().replace(':', "_")]));
}

#[tokio::test]
async fn a_listed_node_that_has_left_and_returns_with_another_secret_counts_as_missing() {
    let mut other = Node::start(piko(), &[], &[SECRET]);
    other.ready().await;
    let node = Node::start(piko(), &[other.gossip], &[SECRET]);
    node.ready().await;
    other.program.signal("TERM");
    other.program.ended("the node stops").await;
    let bind = format!("--cluster.gossip.bind-addr={}", other.gossip);
    let _returned = Node::start(piko(), &[], &[&bind, OTHER_SECRET]);
    let missing = json!([other.gossip.to_string().replace(':', "_")]);
    eventually("status names it", || async {
        (node.status("/status/config").await["unresponsive"] == missing).then_some(())
    })
    .await;
}
