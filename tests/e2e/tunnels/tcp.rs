//! TCP tunneling: agent TCP listeners, `piko forward`, and the WebSocket clients of Piko in Go.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use piko_test_support::client::{get, send};
use piko_test_support::program::{Node, Program, cluster, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, within};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;
use crate::tokens::sign_with;

/// An echo service. At EOF it sends the byte count to the client and on `ended`.
struct Echo {
    addr: SocketAddr,
    ended: mpsc::UnboundedReceiver<u64>,
    _task: AbortOnDropHandle<()>,
}

async fn echo() -> Echo {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (report, ended) = mpsc::unbounded_channel();
    let task = tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let report = report.clone();
            connections.spawn(async move {
                let mut chunk = vec![0; 65_536];
                let mut all = 0;
                while let Ok(n @ 1..) = stream.read(&mut chunk).await {
                    all += n as u64;
                    if stream.write_all(&chunk[..n]).await.is_err() {
                        break;
                    }
                }
                let _ = stream.write_all(format!("done after {all}").as_bytes()).await;
                let _ = report.send(all);
            });
        }
    });
    Echo { addr, ended, _task: AbortOnDropHandle::new(task) }
}

pub(crate) fn tcp_agent(upstream: SocketAddr, endpoint: &str, addr: SocketAddr) -> Program {
    let args = ["agent", "tcp", endpoint, &addr.to_string(), &format!("--connect.url=http://{upstream}")];
    Program::start(piko(), &args.map(str::to_owned))
}

/// Starts `piko forward` from a free local port to the endpoint.
pub(crate) async fn forward(proxy: SocketAddr, endpoint: &str, more: &[&str]) -> (SocketAddr, Program) {
    let port = free_addr();
    let addr = port.to_string();
    let url = format!("--connect.url=http://{proxy}");
    let args = [&["forward", "tcp", &addr, endpoint, &url], more].concat();
    let program = Program::start(piko(), &args.into_iter().map(str::to_owned).collect::<Vec<_>>());
    eventually("the port is open", || async { TcpStream::connect(port).await.ok() }).await;
    (port, program)
}

/// Waits until the endpoint accepts TCP connections.
async fn wait_for_tcp(port: SocketAddr) {
    eventually("the endpoint accepts TCP connections", || async {
        let mut stream = TcpStream::connect(port).await.ok()?;
        stream.write_all(b"?").await.ok()?;
        (stream.read_u8().await.ok()? == b'?').then_some(())
    })
    .await;
}

/// Without the PROXY protocol, a service sees the agent as the client of every connection.
#[tokio::test]
async fn proxy_protocol_passes_the_client_address_to_the_service() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = service.local_addr().unwrap();
    let args = ["agent", "tcp", "my-log", &addr.to_string(), "--proxy-protocol=v1"];
    let mut args: Vec<_> = args.iter().map(ToString::to_string).collect();
    args.push(format!("--connect.url=http://{}", nodes[0].upstream));
    let _agent = Program::start(piko(), &args);
    let (port, _forward) = forward(nodes[1].proxy, "my-log", &[]).await;
    // The first connections may arrive before the endpoint is registered.
    let mut connection = eventually("the service has a connection", || async {
        let _client = TcpStream::connect(port).await.ok()?;
        tokio::time::timeout(Duration::from_secs(1), service.accept()).await.ok()?.ok()
    })
    .await;
    let mut line = String::new();
    within("its first line", BufReader::new(&mut connection.0).read_line(&mut line)).await.unwrap();
    let fields: Vec<_> = line.split_whitespace().collect();
    assert_eq!(fields[..4], ["PROXY", "TCP4", "127.0.0.1", "0.0.0.0"], "{line:?}");
    assert_ne!(fields[4], "0", "a direct client has a source port: {line:?}");
    assert_eq!(fields[5], addr.port().to_string());
}

#[tokio::test]
async fn a_forwarded_port_reaches_a_tcp_service_over_two_nodes() {
    let nodes = cluster(piko(), 2, &[]).await;
    let mut service = echo().await;
    let agent = tcp_agent(nodes[0].upstream, "my-database", service.addr);
    let by_upgrade = "--connect.transport=upgrade";
    let by_websocket = "--connect.transport=websocket";
    for (node, transport) in [(0, by_upgrade), (1, by_upgrade), (1, by_websocket)] {
        let (port, mut program) = forward(nodes[node].proxy, "my-database", &[transport]).await;
        wait_for_tcp(port).await;
        while service.ended.try_recv().is_ok() {}
        let mut stream = TcpStream::connect(port).await.unwrap();
        let mut response = [0; 3];
        for _ in 0..10 {
            stream.write_all(b"abc").await.unwrap();
            stream.read_exact(&mut response).await.unwrap();
            assert_eq!(&response, b"abc");
        }
        // Half-close: the other direction stays open.
        stream.shutdown().await.unwrap();
        let mut rest = String::new();
        within("the final bytes arrive", stream.read_to_string(&mut rest)).await.unwrap();
        assert_eq!(rest, "done after 30");
        eventually("the service sees the end", || {
            let ended = std::iter::from_fn(|| service.ended.try_recv().ok()).any(|all| all == 30);
            async move { ended.then_some(()) }
        })
        .await;
        program.signal("TERM");
        assert!(program.ended("the forwarder stops").await.success());
        eventually("the agent logs the byte counts", || async {
            let moved = "\"bytes_in\":30,\"bytes_out\":43,";
            let log = agent.log();
            log.lines().any(|line| line.contains("connection closed") && line.contains(moved)).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn client_disconnect_closes_the_service_connection() {
    let node = &cluster(piko(), 1, &[]).await[0];
    let mut service = echo().await;
    let _agent = tcp_agent(node.upstream, "my-database", service.addr);
    let (port, mut program) = forward(node.proxy, "my-database", &[]).await;
    wait_for_tcp(port).await;
    while service.ended.try_recv().is_ok() {}
    let mut stream = TcpStream::connect(port).await.unwrap();
    stream.write_all(b"abcd").await.unwrap();
    stream.read_exact(&mut [0; 4]).await.unwrap();
    program.kill();
    let ended = async {
        while let Some(all) = service.ended.recv().await {
            if all == 4 {
                return;
            }
        }
    };
    within("the service sees the end", ended).await;
}

/// As used by ssh's ProxyCommand.
#[tokio::test]
async fn forward_connects_stdin_and_stdout() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = echo().await;
    let _agent = tcp_agent(node.upstream, "db", service.addr);
    let url = format!("--connect.url=http://{}", node.proxy);
    let echoed = eventually("the endpoint accepts TCP connections", || async {
        let mut forward = Command::new(piko());
        forward.args(["forward", "tcp", "-", "db", &url]).kill_on_drop(true);
        let mut forward = forward.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // The process may have exited already.
        let _ = forward.stdin.take().unwrap().write_all(b"hello, ").await;
        let output = forward.wait_with_output().await.unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    });
    assert_eq!(echoed.await, "hello, done after 7");
}

#[tokio::test]
async fn bulk_data_arrives_intact_in_both_directions() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = echo().await;
    let _agent = tcp_agent(nodes[0].upstream, "my-database", service.addr);
    let (port, _forward) = forward(nodes[1].proxy, "my-database", &[]).await;
    wait_for_tcp(port).await;
    let (mut read, mut write) = TcpStream::connect(port).await.unwrap().into_split();
    let chunk: Vec<u8> = (0..1u32 << 20).map(|n| (n / 7 % 251) as u8).collect();
    let sent = async {
        let mut hash = Sha256::new();
        for _ in 0..64 {
            write.write_all(&chunk).await.unwrap();
            hash.update(&chunk);
        }
        write.shutdown().await.unwrap();
        hash.finalize()
    };
    let received = async {
        let mut hash = Sha256::new();
        let mut buffer = vec![0; 1 << 16];
        let mut left = 64 << 20;
        while left > 0 {
            let max = buffer.len().min(left);
            let n = read.read(&mut buffer[..max]).await.unwrap();
            assert!(n > 0, "{left} bytes are missing");
            hash.update(&buffer[..n]);
            left -= n;
        }
        let mut rest = String::new();
        read.read_to_string(&mut rest).await.unwrap();
        (hash.finalize(), rest)
    };
    let (sent, (received, rest)) =
        within("64 MiB went both ways", async { tokio::join!(sent, received) }).await;
    assert_eq!(sent, received);
    assert_eq!(rest, format!("done after {}", 64 << 20));
}

#[tokio::test]
async fn piko_clients_carry_tcp_in_websocket_messages() {
    let nodes = cluster(piko(), 2, &[]).await;
    let mut service = echo().await;
    let _agent = tcp_agent(nodes[0].upstream, "my-database", service.addr);
    let url = |node: &Node| format!("ws://{}/_piko/v1/tcp/my-database", node.proxy);
    for node in &nodes {
        let (mut socket, _) = eventually("the upgrade is granted", || async {
            let stream = TcpStream::connect(node.proxy).await.ok()?;
            tokio_tungstenite::client_async(url(node), stream).await.ok()
        })
        .await;
        for n in 0..10u8 {
            socket.send(Message::binary(vec![n; 3])).await.unwrap();
            let mut response = Vec::new();
            while response.len() < 3 {
                let message = within("an echo", socket.next()).await.unwrap().unwrap();
                response.extend_from_slice(&message.into_data());
            }
            assert_eq!(response, [n; 3]);
        }
        socket.close(None).await.unwrap();
        assert_eq!(within("the service sees the end", service.ended.recv()).await, Some(30));
    }
}

#[tokio::test]
async fn errors_are_returned_before_the_upgrade() {
    let node = &cluster(piko(), 1, &[]).await[0];
    let _agent = tcp_agent(node.upstream, "down", free_addr());
    node.upstreams(1).await;
    let request = async |path: &str, headers: &[(&str, &str)]| {
        let response = get(node.proxy, path, headers).await.unwrap();
        (response.status, response.header("x-piko-error").to_owned())
    };
    let upgrade = [("connection", "upgrade"), ("upgrade", "piko-tcp")];
    assert_eq!(request("/_piko/v1/tcp/down", &upgrade).await, (502, "service_refused".into()));
    assert_eq!(request("/_piko/v1/tcp/nobody", &upgrade).await, (502, "endpoint_unknown".into()));
    assert_eq!(request("/_piko/v1/tcp/a%2Fb", &upgrade).await, (400, "invalid_endpoint".into()));
    assert_eq!(request("/_piko/v1/tcp/down", &[]).await, (426, "upgrade_required".into()));
    let other = [("connection", "upgrade"), ("upgrade", "h2c")];
    assert_eq!(request("/_piko/v1/tcp/down", &other).await, (426, "upgrade_required".into()));
    // An HTTP request to a TCP listener.
    assert_eq!(request("/", &[("x-piko-endpoint", "down")]).await, (400, "endpoint_not_http".into()));

    // The local port stays open, and the forwarder logs the reason.
    let (port, program) = forward(node.proxy, "down", &[]).await;
    let mut stream = TcpStream::connect(port).await.unwrap();
    assert_eq!(within("the connection is closed", stream.read(&mut [0])).await.unwrap_or(0), 0);
    eventually("the reason is logged", || async {
        program.log().contains("502: nothing listens at the service's address").then_some(())
    })
    .await;
}

#[tokio::test]
async fn each_protocol_goes_to_its_own_listeners_on_every_node() {
    let nodes = cluster(piko(), 2, &[]).await;
    let node = &nodes[0];
    let service = Service::start("one").await;
    let _agent = piko_test_support::program::agent(
        piko(),
        node.upstream,
        &format!("my-endpoint/{}", service.addr),
        &[],
    );
    let bytes = echo().await;
    let _database = tcp_agent(node.upstream, "my-database", bytes.addr);
    let upgrade = [("connection", "upgrade"), ("upgrade", "piko-tcp")];
    let websocket = [
        ("connection", "upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
        node.routes("my-database", 400).await;
        let request = async |path: &str, headers: &[(&str, &str)]| {
            let response = get(node.proxy, path, headers).await.unwrap();
            (response.status, response.header("x-piko-error").to_owned())
        };
        // Otherwise raw bytes would reach the service and bypass all HTTP processing.
        let refused = (400, "endpoint_not_tcp".to_owned());
        assert_eq!(request("/_piko/v1/tcp/my-endpoint", &upgrade).await, refused);
        assert_eq!(request("/_piko/v1/tcp/my-endpoint", &websocket).await, refused);
        let refused = (400, "endpoint_not_http".to_owned());
        assert_eq!(request("/", &[("x-piko-endpoint", "my-database")]).await, refused);
        assert_eq!(
            request("/", &[&[("x-piko-endpoint", "my-database")], &websocket[..]].concat()).await,
            refused
        );
        let (port, _forward) = forward(node.proxy, "my-database", &[]).await;
        wait_for_tcp(port).await;
    }
    // An HTTP and a TCP listener may share a name. Each gets its own protocol.
    let both = tcp_agent(nodes[1].upstream, "my-endpoint", bytes.addr);
    for node in &nodes {
        let (port, _forward) = forward(node.proxy, "my-endpoint", &[]).await;
        wait_for_tcp(port).await;
        node.routes("my-endpoint", 200).await;
    }
    let shown = nodes[1].status("/status/upstream/endpoints").await;
    assert_eq!(shown, serde_json::json!({ "my-endpoint": 1 }));
    drop(both);
    let headers = [("x-piko-endpoint", "my-endpoint")];
    let posted = send(node.proxy, "POST", "/_piko/v1/tcp/x", &headers, Bytes::new()).await.unwrap();
    assert!(posted.text().contains("/_piko/v1/tcp/x"), "{}", posted.text());
}

#[tokio::test]
async fn proxy_auth_applies_to_tcp_clients() {
    let secret = "a-secret-of-the-tests-of-32-bytes";
    let node = &cluster(piko(), 1, &[&format!("--proxy.auth.hmac-secret-key={secret}")]).await[0];
    let service = echo().await;
    let _agent = tcp_agent(node.upstream, "my-database", service.addr);
    let token = |endpoint: &str| {
        let claims = serde_json::json!({ "piko": { "endpoints": [endpoint] } });
        sign_with(secret, claims)
    };
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, token("other")).unwrap();
    let flag = format!("--connect.token-file={}", file.display());
    let (port, program) = forward(node.proxy, "my-database", &[&flag]).await;
    let mut stream = TcpStream::connect(port).await.unwrap();
    assert_eq!(within("the connection is closed", stream.read(&mut [0])).await.unwrap_or(0), 0);
    eventually("the reason is logged", || async {
        program.log().contains("403: endpoint not permitted").then_some(())
    })
    .await;
    // A renewed token is picked up without a restart.
    std::fs::write(&file, token("my-database")).unwrap();
    wait_for_tcp(port).await;
}

#[test]
fn forward_reports_startup_errors() {
    let nothing = run(piko(), &["forward", "start"]);
    assert_eq!(nothing.status.code(), Some(78));
    let stderr = String::from_utf8_lossy(&nothing.stderr).into_owned();
    assert!(stderr.contains("no ports configured"), "{stderr}");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let in_use = run(piko(), &["forward", "tcp", &port, "my-database"]);
    assert_eq!(in_use.status.code(), Some(1));
    let stderr = String::from_utf8_lossy(&in_use.stderr).into_owned();
    assert!(stderr.contains("ports[0].addr: cannot listen on 127.0.0.1:"), "{stderr}");
}
