//! Writes whose clients leave during an outage, at each place where a request waits.

use piko_test_support::client::send;
use piko_test_support::line::Line;
use piko_test_support::program::{Node, agent};
use piko_test_support::service::Service;
use piko_test_support::within;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::lines::{APP, QUICK, SUSPENDED, gauge, session, site};
use crate::piko;

const CLOSED: &str = "piko_proxy_errors_total{code=\"client_closed\"}";
const IN_FLIGHT: &str = "piko_proxy_requests_in_flight";
/// Nothing times out during a test.
const PATIENT: [&str; 2] = ["--tunnel.ping-timeout=50s", "--proxy.timeout=10m"];

async fn post(node: &Node, endpoint: &str, connection: &str) -> TcpStream {
    let mut client = TcpStream::connect(node.proxy).await.unwrap();
    let request = format!(
        "POST / HTTP/1.1\r\nhost: {endpoint}.x\r\nconnection: {connection}\r\ncontent-length: 2\r\n\r\nv1"
    );
    client.write_all(request.as_bytes()).await.unwrap();
    client
}

/// Sends a write, leaves with a FIN, and waits until the node has canceled it.
async fn abandon(node: &Node, connection: &str) {
    let closed = node.metric(CLOSED).await;
    drop(post(node, "app", connection).await);
    gauge(node, CLOSED, closed + 1.0).await;
}

#[tokio::test]
async fn a_write_that_waits_for_an_upstream_is_canceled() {
    let line = Line::new(1 << 20);
    let (nodes, _agent, service) = site(&line, &[QUICK[0], QUICK[1], "--proxy.endpoint-grace=5m"], &[]).await;
    let _session = session(&nodes[0]).await;
    line.interrupt();
    gauge(&nodes[0], SUSPENDED, 1.0).await;
    let served = service.served();
    let outage = async {
        tokio::join!(abandon(&nodes[0], "keep-alive"), abandon(&nodes[1], "keep-alive"));
        line.restore();
    };
    // The node reads ahead while it watches this client, which stays.
    let upload = send(nodes[0].proxy, "POST", "/upload", &APP, vec![0; 200_000].into());
    assert!(tokio::join!(upload, outage).0.unwrap().text().contains("\"bytes\":200000"));
    assert_eq!(service.served(), served + 1);
}

#[tokio::test]
async fn a_write_that_waits_for_a_permit_is_canceled() {
    let line = Line::new(1 << 20);
    let limits =
        ["--proxy.limits.per-endpoint=1", "--proxy.limits.queue=1", "--proxy.limits.queue-timeout=1m"];
    let (nodes, _agent, service) = site(&line, &[&PATIENT[..], &limits].concat(), &[]).await;
    line.interrupt();
    let served = service.served();
    let _first = post(&nodes[0], "app", "keep-alive").await;
    gauge(&nodes[0], "piko_endpoint_requests_in_flight{endpoint=\"app\"}", 1.0).await;
    // The second needs the first's place in the queue.
    for _ in 0..2 {
        abandon(&nodes[0], "keep-alive").await;
    }
    line.restore();
    gauge(&nodes[0], IN_FLIGHT, 0.0).await;
    assert_eq!(service.served(), served + 1);
}

#[tokio::test]
async fn a_write_that_waits_for_its_auth_service_is_not_forwarded() {
    let config = tempfile::NamedTempFile::new().unwrap();
    let guard = "{access: {any_of: [{forward_auth: {endpoint: app, timeout: 1m}}]}}";
    std::fs::write(&config, format!("proxy: {{endpoints: {{guarded: {guard}}}}}")).unwrap();
    let line = Line::new(1 << 20);
    let path = format!("--config.path={}", config.path().display());
    let (nodes, _auth_agent, _auth) = site(&line, &[PATIENT[0], PATIENT[1], &path], &[]).await;
    let node = &nodes[0];
    let service = Service::start("guarded").await;
    let _agent = agent(piko(), node.upstream, &format!("guarded/{}", service.addr), &[]);
    node.routes("guarded", 200).await;
    line.interrupt();
    let served = service.served();
    drop(post(node, "guarded", "keep-alive").await);
    // These show that the node has had time to notice.
    for _ in 0..2 {
        abandon(node, "keep-alive").await;
    }
    line.restore();
    gauge(node, IN_FLIGHT, 0.0).await;
    assert_eq!((service.served(), node.metric(CLOSED).await), (served, 3.0));
}

#[tokio::test]
async fn a_half_closed_client_waits_for_an_upstream() {
    let (nodes, first, service) = site(&Line::new(1 << 20), &["--proxy.endpoint-grace=5m"], &[]).await;
    first.signal("TERM");
    gauge(&nodes[0], "piko_upstream_tunnels", 0.0).await;
    let mut client = post(&nodes[0], "app", "keep-alive").await;
    client.write_all(b"GET / HTTP/1.0\r\nhost: app.x\r\n\r\n").await.unwrap();
    client.shutdown().await.unwrap();
    // These outlast the idle timeout of a keep-alive request.
    let mut got = vec![0; 3];
    within("the probes", client.read_exact(&mut got)).await.unwrap();
    let _second = agent(piko(), nodes[0].upstream, &format!("app/{}", service.addr), &[]);
    within("the responses", client.read_to_end(&mut got)).await.unwrap();
    let got = String::from_utf8(got).unwrap();
    assert!(got.starts_with("HTTP/1.1 200") && got.matches("HTTP/1.1 200").count() == 2, "{got}");
}

/// Python's urllib sends these, and so does NGINX without upstream keep-alive.
#[tokio::test]
async fn a_write_without_keep_alive_is_canceled_before_a_half_close_times_out() {
    let line = Line::new(1 << 20);
    let (nodes, _agent, service) = site(&line, &[PATIENT[0], "--proxy.timeout=20s"], &[]).await;
    line.interrupt();
    let served = service.served();
    tokio::join!(abandon(&nodes[0], "close"), abandon(&nodes[1], "close"));
    line.restore();
    assert_eq!(send(nodes[0].proxy, "POST", "/", &APP, "v2".into()).await.unwrap().status, 200);
    assert_eq!(service.served(), served + 1);
}
