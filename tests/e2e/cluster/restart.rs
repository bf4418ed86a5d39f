//! The restart of the only node or agent: it serves while it waits, and does not wait for idle connections.

use futures_util::{SinkExt as _, StreamExt as _};
use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;

use super::shutdown::{close_code, websocket};
use crate::limits::load::Load;
use crate::piko;

/// Longer than any test waits.
const GRACE: &str = "--grace-period=1h";
const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "my-endpoint");
const TCP: &str =
    "GET /_piko/v1/tcp/db HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: piko-tcp\r\n\r\n";
/// More than all buffers on the way hold.
const DOWNLOAD: u64 = 64 << 20;

/// One node, and one agent that offers a service as `my-endpoint` and, over TCP, as `db`.
struct Deployment {
    node: Node,
    agent: Program,
    stops_node: bool,
    _service: Service,
}

impl Deployment {
    async fn start(stops_node: bool) -> Deployment {
        let node = cluster(piko(), 1, &[GRACE, "--proxy.endpoint-grace=20s"]).await.remove(0);
        let service = Service::start("one").await;
        let file = tempfile::NamedTempFile::new().unwrap();
        let listeners = serde_json::json!({"listeners": [
            {"endpoint_id": "my-endpoint", "addr": service.addr},
            {"endpoint_id": "db", "addr": service.addr, "protocol": "tcp"},
        ]});
        std::fs::write(file.path(), listeners.to_string()).unwrap();
        let url = format!("--connect.url=http://{}", node.upstream);
        let args = ["agent", "start", "--config.path", file.path().to_str().unwrap(), &url, GRACE];
        let agent = Program::start(piko(), &args.map(str::to_owned));
        node.upstreams(2).await;
        Deployment { node, agent, stops_node, _service: service }
    }

    fn stopping(&mut self) -> &mut Program {
        if self.stops_node { &mut self.node.program } else { &mut self.agent }
    }

    /// Sends each request on one connection, and reads the head of its response.
    async fn open(&self, requests: &[&str]) -> TcpStream {
        let mut stream = TcpStream::connect(self.node.proxy).await.unwrap();
        for request in requests {
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(within("the response", stream.read_u8()).await.unwrap());
            }
            assert!(matches!(&head[9..12], b"101" | b"200"), "{}", String::from_utf8_lossy(&head));
        }
        stream
    }
}

fn request(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: my-endpoint\r\nConnection: close\r\n\r\n")
}

async fn logs(program: &Program, text: &str) {
    eventually(text, || async { program.log().contains(text).then_some(()) }).await;
}

/// Lets more time pass than it takes to close an idle connection.
async fn outlast_idle_timeout() {
    tokio::time::sleep(std::time::Duration::from_secs(9)).await;
}

#[tokio::test]
async fn idle_connections_and_heartbeats_do_not_delay_the_exit() {
    let check = async |stops_node| {
        let mut deployment = Deployment::start(stops_node).await;
        let mut tcp = deployment.open(&[TCP]).await;
        let _events = deployment.open(&[&request("/sse")]).await;
        let mut socket = websocket(deployment.node.proxy).await;
        deployment.stopping().signal("TERM");
        assert_eq!(within("the close frame", close_code(&mut socket)).await, 1001);
        assert!(deployment.stopping().ended("it exits").await.success());
        assert_eq!(tcp.read_u8().await.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    };
    tokio::join!(check(false), check(true));
}

#[tokio::test]
async fn new_requests_are_served_while_a_slow_download_finishes() {
    let check = async |stops_node, requests: &[&str]| {
        let mut deployment = Deployment::start(stops_node).await;
        let mut download = deployment.open(requests).await;
        deployment.stopping().signal("TERM");
        outlast_idle_timeout().await;
        assert_eq!(get(deployment.node.proxy, "/", &[ENDPOINT]).await.unwrap().status, 200);
        let received = within("the download", tokio::io::copy(&mut download, &mut tokio::io::sink())).await;
        assert_eq!(received.unwrap(), DOWNLOAD);
        drop(download);
        assert!(deployment.stopping().ended("it exits").await.success());
    };
    let download = request(&format!("/bytes/{DOWNLOAD}"));
    let (http, tcp) = ([download.as_str()], [TCP, &download]);
    tokio::join!(check(false, &http), check(true, &http), check(false, &tcp), check(true, &tcp));
}

#[tokio::test]
async fn restart_of_the_only_agent_under_steady_traffic_loses_nothing() {
    let mut deployment = Deployment::start(false).await;
    let _idle = deployment.open(&[TCP]).await;
    let proxy = deployment.node.proxy;
    let load = Load::start(4, move || proxy);
    load.more(50).await;
    deployment.agent.signal("TERM");
    assert!(deployment.agent.ended("the agent exits").await.success());
    let service = Service::start("one").await;
    let _successor = agent(piko(), deployment.node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    load.more(50).await;
    load.assert_nothing_failed().await;
}

#[tokio::test]
async fn agent_with_a_replacement_keeps_its_idle_connections() {
    let check = async |node_of_replacement: usize| {
        let nodes = cluster(piko(), 2, &[]).await;
        let (old, new) = (Service::start("old").await, Service::start("new").await);
        let stopping = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", old.addr), &[GRACE]);
        nodes[0].routes("my-endpoint", 200).await;
        let mut socket = websocket(nodes[0].proxy).await;
        let _stays =
            agent(piko(), nodes[node_of_replacement].upstream, &format!("my-endpoint/{}", new.addr), &[]);
        let responder = || async { get(nodes[0].proxy, "/slow/0", &[ENDPOINT]).await.unwrap().text() };
        eventually("the replacement serves", || async { (responder().await == "new").then_some(()) }).await;
        stopping.signal("TERM");
        logs(&stopping, "draining requests").await;
        outlast_idle_timeout().await;
        assert_eq!(responder().await, "new");
        socket.send(Message::text("still here")).await.unwrap();
        assert_eq!(socket.next().await.unwrap().unwrap(), Message::text("still here"));
    };
    tokio::join!(check(0), check(1));
}
