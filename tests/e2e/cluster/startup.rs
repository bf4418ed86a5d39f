//! A node that has yet to join its cluster.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, UdpSocket};

use bytes::Bytes;
use piko_test_support::client::send;
use piko_test_support::program::Node;
use piko_test_support::{eventually, free_addr};
use serde_json::json;

use crate::piko;
use crate::tokens::{KEY, sign};

const SECRET: &str = "--cluster.secret=a-secret-of-this-test";

fn refuses(addr: SocketAddr) -> bool {
    TcpStream::connect(addr).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

async fn logs(node: &Node, text: &str) {
    eventually(text, || async { node.program.log().contains(text).then_some(()) }).await;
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
    let (mut one_of_two, only) = (start(&[nobody]), start(&[]));
    assert_eq!(one_of_two.program.ended("the node gives up").await.code(), Some(1));
    assert!(one_of_two.program.log().contains(&format!("{nobody}: ")));
    only.ready().await;
}

#[tokio::test]
async fn a_revocation_is_refused_before_the_join() {
    let node = Node::start(piko(), &[free_addr()], &[&format!("--admin.auth.hmac-secret-key={KEY}")]);
    logs(&node, "node started").await;
    let bearer = format!("Bearer {}", sign(json!({})));
    let response = send(node.admin, "POST", "/revocations?id=a", &[("authorization", &bearer)], Bytes::new())
        .await
        .unwrap();
    assert_eq!((response.status, response.header("x-piko-error")), (409, "starting"));
}

#[tokio::test]
async fn losing_the_cluster_before_its_revocations_fails_the_join() {
    let mut first = Node::start(piko(), &[], &[SECRET, "--cluster.peer.advertise-addr=127.0.0.1:1"]);
    first.ready().await;
    let mut second = Node::start(piko(), &[first.gossip], &[SECRET, "--cluster.join-timeout=3s"]);
    logs(&second, "not ready: waiting for the state").await;
    first.program.kill();
    assert_eq!(second.program.ended("the node gives up").await.code(), Some(1));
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
    let other = Node::start(piko(), &[], &["--cluster.secret=the-secret-of-another-cluster"]);
    other.ready().await;
    let node =
        Node::start(piko(), &[other.gossip, free_addr()], &[SECRET, "--cluster.abort-if-join-fails=false"]);
    node.ready().await;
    let missing = node.status("/status/config").await["unresponsive"].take();
    assert_eq!(missing, json!([other.gossip.to_string().replace(':', "_")]));
}
