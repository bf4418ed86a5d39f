//! Agents on slow and interrupted lines.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _, TryStreamExt as _};
use piko_test_support::client::{get, send};
use piko_test_support::line::Line;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::{Service, pattern};
use piko_test_support::{eventually, within};
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::{WebSocketStream, client_async};

use crate::piko;

pub(super) const APP: [(&str, &str); 1] = [("x-piko-endpoint", "app")];
pub(super) const QUICK: [&str; 2] = ["--tunnel.ping-interval=200ms", "--tunnel.ping-timeout=2s"];
pub(super) const SUSPENDED: &str = "piko_upstream_tunnels_suspended";

/// The agent is on the first of two nodes.
pub(super) async fn site(line: &Arc<Line>, node: &[&str], flags: &[&str]) -> (Vec<Node>, Program, Service) {
    let nodes = cluster(piko(), 2, node).await;
    let service = Service::start("one").await;
    let flags = [flags, &["--connect.tunnels=1"]].concat();
    let agent = agent(piko(), line.to(nodes[0].upstream).await, &format!("app/{}", service.addr), &flags);
    nodes[1].routes("app", 200).await;
    (nodes, agent, service)
}

pub(crate) async fn session(node: &Node) -> WebSocketStream<TcpStream> {
    let mut request = "ws://localhost/ws".into_client_request().unwrap();
    request.headers_mut().insert("x-piko-endpoint", "app".parse().unwrap());
    client_async(request, TcpStream::connect(node.proxy).await.unwrap()).await.unwrap().0
}

pub(crate) async fn echoes(session: &mut WebSocketStream<TcpStream>) -> bool {
    session.send(Message::text("key")).await.is_ok()
        && matches!(within("the echo", session.next()).await, Some(Ok(Message::Text(_))))
}

pub(crate) async fn gauge(node: &Node, name: &str, value: f64) {
    eventually(&format!("{name} is {value}"), || async { (node.metric(name).await == value).then_some(()) })
        .await;
}

#[tokio::test]
async fn sessions_outlive_an_outage_in_which_nothing_is_routed() {
    let line = Line::new(1 << 20);
    let (nodes, _agent, _service) = site(&line, &QUICK, &QUICK).await;
    let mut sessions = [session(&nodes[0]).await, session(&nodes[1]).await];
    line.interrupt();
    gauge(&nodes[0], SUSPENDED, 1.0).await;
    nodes[1].routes("app", 502).await;
    assert_eq!(nodes[0].status("/status/upstream/tunnels").await[0]["suspended"], true);
    line.restore();
    for session in &mut sessions {
        assert!(echoes(session).await);
    }
    nodes[1].routes("app", 200).await;
}

#[tokio::test]
async fn a_stalled_upload_is_canceled_when_its_client_leaves() {
    let line = Line::new(1 << 20);
    let (nodes, _agent, _service) = site(&line, &["--tunnel.ping-timeout=50s"], &[]).await;
    line.interrupt();
    for node in &nodes {
        let mut client = TcpStream::connect(node.proxy).await.unwrap();
        let head =
            "POST /upload HTTP/1.1\r\nhost: a\r\nx-piko-endpoint: app\r\ncontent-length: 1000000000\r\n\r\n";
        client.write_all(head.as_bytes()).await.unwrap();
        while let Ok(written) = timeout(Duration::from_millis(300), client.write_all(&[0; 1 << 14])).await {
            written.unwrap();
        }
        client.set_zero_linger().unwrap();
        drop(client);
        gauge(node, "piko_proxy_errors_total{code=\"client_closed\"}", 1.0).await;
    }
}

#[tokio::test]
async fn a_replacement_serves_while_the_old_tunnel_keeps_its_session() {
    let line = Line::new(1 << 20);
    // Only the agent's report can suspend the tunnel on the node.
    let (nodes, _agent, _service) =
        site(&line, &["--tunnel.ping-timeout=50s", "--tunnel.resume=false"], &QUICK).await;
    let mut session = session(&nodes[0]).await;
    line.interrupt_open();
    let (local, relayed) =
        tokio::join!(send(nodes[0].proxy, "PUT", "/", &APP, "a".into()), get(nodes[1].proxy, "/", &APP));
    assert_eq!((local.unwrap().status, relayed.unwrap().status), (200, 200));
    gauge(&nodes[0], SUSPENDED, 1.0).await;
    line.restore();
    assert!(echoes(&mut session).await);
    eventually("the old tunnel is listed without endpoints", || async {
        let old = nodes[0].status("/status/upstream/tunnels").await[0].take();
        (old["inflight"] == 1 && old["endpoints"][0].is_null() && old["suspended"].is_null()).then_some(())
    })
    .await;
    gauge(&nodes[0], "piko_upstream_tunnel_streams", 1.0).await;
    drop(session);
    gauge(&nodes[0], "piko_upstream_tunnels", 1.0).await;
    nodes[1].routes("app", 200).await;
}

#[tokio::test]
async fn neither_end_waits_for_an_empty_suspended_tunnel() {
    let line = Line::new(1 << 20);
    let (mut nodes, mut idle, _service) = site(&line, &QUICK, &QUICK).await;
    line.interrupt();
    gauge(&nodes[0], SUSPENDED, 1.0).await;
    for program in [&mut idle, &mut nodes[0].program] {
        program.signal("TERM");
        assert!(program.ended("the exit").await.success());
    }
}

#[tokio::test]
async fn a_relayed_session_outlives_a_frozen_node() {
    let (nodes, _agent, _service) = site(&Line::new(1 << 20), &QUICK, &[]).await;
    let mut session = session(&nodes[1]).await;
    nodes[0].program.signal("STOP");
    eventually("the link is given up", || async {
        nodes[1].program.log().contains("peer link lost").then_some(())
    })
    .await;
    nodes[0].program.signal("CONT");
    assert!(echoes(&mut session).await);
}

#[tokio::test]
async fn transfers_beside_a_session_arrive_whole_over_bulk_lanes() {
    let (nodes, _agent, _service) = site(&Line::new(400_000), &[], &[]).await;
    let mut session = session(&nodes[0]).await;
    let body = pattern(3_000_000).try_collect::<Vec<_>>().await.unwrap().concat();
    let (download, upload) = tokio::join!(
        get(nodes[1].proxy, "/bytes/3000000", &APP),
        send(nodes[1].proxy, "POST", "/upload", &APP, body.clone().into())
    );
    assert!(download.unwrap().body == body);
    assert!(upload.unwrap().text().contains(&hex::encode(Sha256::digest(&body))));
    assert!(nodes[0].metric("piko_upstream_lanes").await >= 1.0);
    assert!(echoes(&mut session).await);
}

#[tokio::test]
async fn an_upload_does_not_time_out_while_the_line_delivers_it() {
    let (nodes, _agent, _service) = site(&Line::new(40_000), &["--proxy.timeout=5s"], &[]).await;
    let upload = async |node: &Node| {
        send(node.proxy, "POST", "/upload", &APP, vec![0; 240_000].into()).await.unwrap().status
    };
    assert_eq!(tokio::join!(upload(&nodes[0]), upload(&nodes[1])), (200, 200));
}

#[tokio::test]
async fn a_relayed_upload_outlasts_the_stall_timeout_in_an_outage() {
    let line = Line::new(1 << 20);
    let (nodes, _agent, service) =
        site(&line, &[QUICK[0], "--tunnel.ping-timeout=6s", "--tunnel.stall-timeout=3s"], &[]).await;
    let served = service.served();
    let outage = async {
        eventually("the upload begins", || async { (service.served() > served).then_some(()) }).await;
        line.interrupt();
        gauge(&nodes[0], SUSPENDED, 1.0).await;
        line.restore();
    };
    let (upload, ()) =
        tokio::join!(send(nodes[1].proxy, "POST", "/upload", &APP, vec![0; 4 << 20].into()), outage);
    assert_eq!(upload.unwrap().status, 200);
}
