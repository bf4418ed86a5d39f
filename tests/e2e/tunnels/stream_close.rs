//! Closing of byte streams: final bytes are delivered, and an abort propagates as a reset. Covers `piko forward` and
//! HTTP upgrades, through one node and two.

use std::io::ErrorKind;
use std::net::SocketAddr;

use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::{eventually, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;
use crate::tunnels::tcp::{forward, tcp_agent};

/// More than the buffers on the path can hold.
const PAYLOAD_LEN: usize = 1 << 20;
/// An upgrade to a protocol that no hop knows.
const UPGRADE: &[u8] =
    b"GET / HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: http\r\nConnection: Upgrade\r\nUpgrade: foo\r\n\r\n";
const SWITCHED: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: foo\r\n\r\n";

/// A service that hands its accepted connections to the test.
struct Service {
    addr: SocketAddr,
    connections: mpsc::UnboundedReceiver<TcpStream>,
    _task: AbortOnDropHandle<()>,
}

impl Service {
    async fn start() -> Service {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (hand_over, connections) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = hand_over.send(stream);
            }
        });
        Service { addr, connections, _task: AbortOnDropHandle::new(task) }
    }

    /// Returns the next connection that carries data.
    async fn accept(&mut self) -> TcpStream {
        loop {
            let far = within("a connection", self.connections.recv()).await.unwrap();
            // Skip the empty connection that `forward` makes to check its port.
            if within("the first byte or EOF", far.peek(&mut [0])).await.is_ok_and(|read| read > 0) {
                return far;
            }
        }
    }
}

/// Opens a connection and sends one byte. Returns the client and service ends.
async fn connect(port: SocketAddr, service: &mut Service) -> (TcpStream, TcpStream) {
    let mut near = TcpStream::connect(port).await.unwrap();
    near.write_all(b"?").await.unwrap();
    let mut far = service.accept().await;
    far.read_exact(&mut [0]).await.unwrap();
    (near, far)
}

/// Like `connect`, through an HTTP upgrade.
async fn upgrade(proxy: SocketAddr, service: &mut Service) -> (TcpStream, TcpStream) {
    let mut near = TcpStream::connect(proxy).await.unwrap();
    near.write_all(UPGRADE).await.unwrap();
    let mut far = service.accept().await;
    assert!(far.read(&mut [0; 4096]).await.unwrap() > 0);
    far.write_all(SWITCHED).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        assert!(within("the 101", near.read_buf(&mut head)).await.unwrap() > 0);
    }
    (near, far)
}

/// Reads to the end. Returns the byte count and the error, if any.
async fn read_rest(stream: &mut TcpStream) -> (usize, Result<(), ErrorKind>) {
    let mut read = Vec::new();
    let ended = within("EOF or a reset", stream.read_to_end(&mut read)).await;
    (read.len(), ended.map(drop).map_err(|error| error.kind()))
}

const RESET: (usize, Result<(), ErrorKind>) = (0, Err(ErrorKind::ConnectionReset));

/// Sends a large payload, and resets the connection once the peer has read it.
async fn send_and_reset(mut from: TcpStream, to: &mut TcpStream) {
    let all = vec![b'x'; PAYLOAD_LEN];
    let (sent, read) = tokio::join!(from.write_all(&all), async {
        within("all that was sent", to.read_exact(&mut vec![0; PAYLOAD_LEN])).await
    });
    sent.and(read.map(drop)).unwrap();
    from.set_zero_linger().unwrap();
}

/// Two nodes, a TCP and an HTTP service with agents on the first node, and ports forwarded to the TCP service.
struct Setup {
    nodes: Vec<Node>,
    tcp: Service,
    http: Service,
    agents: [Program; 2],
    ports: Vec<(SocketAddr, Program)>,
}

async fn setup(more: &[&str]) -> Setup {
    let nodes = cluster(piko(), 2, more).await;
    let tcp = Service::start().await;
    let http = Service::start().await;
    let http_agent = agent(piko(), nodes[0].upstream, &format!("http/{}", http.addr), &[]);
    nodes[0].upstreams(1).await;
    let agents = [tcp_agent(nodes[0].upstream, "tcp", tcp.addr), http_agent];
    let mut ports = Vec::new();
    for (node, transport) in [(0, "upgrade"), (1, "upgrade"), (1, "websocket")] {
        // A node that knows the second agent also knows the first.
        nodes[node].routes("tcp", 400).await;
        let transport = format!("--connect.transport={transport}");
        ports.push(forward(nodes[node].proxy, "tcp", &[&transport]).await);
    }
    Setup { nodes, tcp, http, agents, ports }
}

impl Setup {
    /// Opens one connection per path. Returns the client and service ends.
    async fn connections(&mut self) -> Vec<(TcpStream, TcpStream)> {
        let mut all = Vec::new();
        for (port, _) in &self.ports {
            all.push(connect(*port, &mut self.tcp).await);
        }
        for node in &self.nodes {
            all.push(upgrade(node.proxy, &mut self.http).await);
        }
        all
    }
}

/// The kernel closes a killed process's sockets with FIN by default, which would make half a download look complete.
#[tokio::test]
async fn killed_process_resets_its_connections() {
    for victims in ["nodes", "agents", "forwarders"] {
        let mut setup = setup(&[]).await;
        let mut connections = setup.connections().await;
        match victims {
            "nodes" => {
                for node in &mut setup.nodes {
                    node.program.kill();
                }
            }
            "agents" => {
                for agent in &mut setup.agents {
                    agent.kill();
                }
            }
            _ => {
                // The last two paths use no forwarder.
                connections.truncate(setup.ports.len());
                for (_, program) in &mut setup.ports {
                    program.kill();
                }
            }
        }
        for (n, (near, far)) in connections.iter_mut().enumerate() {
            assert_eq!((read_rest(near).await, read_rest(far).await), (RESET, RESET), "{victims}, path {n}");
        }
    }
}

/// A failed upload must not close the connection before the peer's final bytes are delivered.
#[tokio::test]
async fn final_bytes_before_a_reset_are_delivered() {
    let mut setup = setup(&[]).await;
    for service_refuses in [true, false, true, false] {
        for (path, (near, far)) in setup.connections().await.into_iter().enumerate() {
            let (mut one, mut other) = if service_refuses { (far, near) } else { (near, far) };
            let refusing = async {
                one.read_exact(&mut vec![0; 100_000]).await.unwrap();
                one.write_all(b"too large").await.unwrap();
                // Closing with unread bytes resets the connection.
                one.peek(&mut [0]).await.unwrap();
                drop(one);
            };
            let sending = async {
                while other.write_all(&[b'x'; 65_536]).await.is_ok() {}
                let mut received = String::new();
                // The last write already consumed the reset error.
                let _ = other.read_to_string(&mut received).await;
                received
            };
            let ((), received) = within("the upload ends", async { tokio::join!(refusing, sending) }).await;
            assert_eq!(received, "too large", "path {path}, service refuses: {service_refuses}");
        }
    }
}

#[tokio::test]
async fn clean_close_propagates() {
    let mut setup = setup(&[]).await;
    for service_first in [true, false] {
        for (path, (near, far)) in setup.connections().await.into_iter().enumerate() {
            let (mut first, mut second) = if service_first { (far, near) } else { (near, far) };
            let sending = async {
                first.write_all(&vec![b'x'; PAYLOAD_LEN]).await.unwrap();
                first.shutdown().await.unwrap();
            };
            let ((), read) = tokio::join!(sending, read_rest(&mut second));
            assert_eq!(read, (PAYLOAD_LEN, Ok(())), "path {path}, service first: {service_first}");
            drop(second);
            assert_eq!(
                read_rest(&mut first).await,
                (0, Ok(())),
                "path {path}, service first: {service_first}"
            );
        }
    }
    // No abort was logged.
    for node in &setup.nodes {
        assert!(!node.program.log().contains("upstream_broke_off"));
    }
}

/// Otherwise a truncated transfer, such as a database dump, would look complete.
#[tokio::test]
async fn reset_propagates() {
    let mut setup = setup(&[]).await;
    for (path, (mut near, far)) in setup.connections().await.into_iter().enumerate() {
        send_and_reset(far, &mut near).await;
        assert_eq!(read_rest(&mut near).await, RESET, "path {path}");
    }
    for (path, (near, mut far)) in setup.connections().await.into_iter().enumerate() {
        send_and_reset(near, &mut far).await;
        assert_eq!(read_rest(&mut far).await, RESET, "path {path}");
    }
    let mut connections = setup.connections().await;
    for agent in &mut setup.agents {
        agent.kill();
    }
    for (path, (near, _)) in connections.iter_mut().enumerate() {
        assert_eq!(read_rest(near).await, RESET, "path {path}");
    }
}

#[tokio::test]
async fn killed_node_resets_the_service_connection() {
    let mut setup = setup(&[]).await;
    let mut connections = setup.connections().await;
    for node in &mut setup.nodes {
        node.program.kill();
    }
    for (path, (_, far)) in connections.iter_mut().enumerate() {
        assert_eq!(read_rest(far).await, RESET, "path {path}");
    }
}

/// A user may pause in a pager, so byte streams get a longer write timeout than HTTP responses.
#[tokio::test]
async fn byte_streams_have_a_longer_write_timeout_than_responses() {
    let mut setup = setup(&["--proxy.http.write-timeout=1s"]).await;
    let page = vec![b'x'; 64 << 20];
    let (mut near, mut far) = connect(setup.ports[0].0, &mut setup.tcp).await;
    let sending = async {
        far.write_all(&page).await.unwrap();
        far.shutdown().await.unwrap();
    };
    let reading = async {
        // Once this response times out, the byte stream has been paused for at least as long.
        let mut http_client = TcpStream::connect(setup.nodes[0].proxy).await.unwrap();
        http_client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: http\r\n\r\n").await.unwrap();
        let mut service = setup.http.accept().await;
        service.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n").await.unwrap();
        while service.write_all(&page).await.is_ok() {}
        let log =
            || async { setup.nodes[0].program.log().contains("\"error\":\"client_stalled\"").then_some(()) };
        eventually("the reason is logged", log).await;
        read_rest(&mut near).await
    };
    let ((), read) = within("the whole transfer", async { tokio::join!(sending, reading) }).await;
    assert_eq!(read, (page.len(), Ok(())));
}

#[tokio::test]
async fn stalled_byte_stream_is_reset() {
    let mut setup = setup(&["--proxy.http.write-timeout=50ms"]).await;
    let (mut near, mut far) = upgrade(setup.nodes[0].proxy, &mut setup.http).await;
    within("the connection is aborted", async { while far.write_all(&[b'x'; 65_536]).await.is_ok() {} })
        .await;
    let (_, ended) = read_rest(&mut near).await;
    assert_eq!(ended, RESET.1);
    let log =
        || async { setup.nodes[0].program.log().contains("\"error\":\"client_stalled\"").then_some(()) };
    eventually("the reason is logged", log).await;
}
