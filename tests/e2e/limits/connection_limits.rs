//! Connection limits: a flood on one port does not starve the others, and each close has a reason.

use std::net::SocketAddr;
use std::time::Duration;

use piko_test_support::client::{get, raw};
use piko_test_support::eventually;
use piko_test_support::program::{Node, ShellWrapper, agent};
use piko_test_support::service::Service;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use crate::piko;

const PARTIAL_HEAD: &[u8] = b"GET /piko/v1/tunnel HTTP/1.1\r\nHost: x\r\nX-Half";

/// A node with a low file descriptor limit.
struct FdLimitedNode {
    _script: ShellWrapper,
    node: Node,
}

fn start_with_fd_limit(limit: usize, flags: &[&str]) -> FdLimitedNode {
    let script = ShellWrapper::new(piko(), &format!("ulimit -n {limit} &&"), "");
    let node = Node::start(&script.path, &[], flags);
    FdLimitedNode { _script: script, node }
}

/// Opens `count` connections that send `first` and then go silent. Refused attempts count too.
async fn flood(addr: SocketAddr, count: usize, first: &[u8]) -> Vec<TcpStream> {
    let mut open = Vec::new();
    for _ in 0..count {
        let connect = tokio::time::timeout(Duration::from_secs(2), TcpStream::connect(addr)).await;
        let Ok(Ok(mut stream)) = connect else { continue };
        let _ = stream.write_all(first).await;
        open.push(stream);
    }
    open
}

async fn closed_count(node: &Node, port: &str, reason: &str) -> f64 {
    node.metric(&format!("piko_port_cut_total{{port=\"{port}\",reason=\"{reason}\"}}")).await
}

async fn healthy(node: &Node) {
    eventually("the admin port responds", || async {
        let response = tokio::time::timeout(Duration::from_secs(2), get(node.admin, "/health", &[])).await;
        response.ok()?.ok().filter(|response| response.status == 200)
    })
    .await;
}

/// Clients that pipeline requests and never read must not hold every slot of the admin port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_admin_clients_do_not_block_probes() {
    let node = Node::start(piko(), &[], &["--admin.connections.max=20"]);
    node.ready().await;
    let requests = "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n".repeat(500);
    let mut stalled = Vec::new();
    for _ in 0..60 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(2048).unwrap();
        let stream = socket.connect(node.admin).await.unwrap();
        let _ = stream.try_write(requests.as_bytes());
        stalled.push(stream);
    }
    for path in ["/health", "/ready"].repeat(10) {
        assert_eq!(get(node.admin, path, &[]).await.unwrap().status, 200, "{path}");
    }
    eventually("stalled clients are closed", || async {
        (closed_count(&node, "admin", "write_stall").await + closed_count(&node, "admin", "evicted").await
            > 20.0)
            .then_some(())
    })
    .await;
    drop(stalled);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_and_slow_admin_clients_do_not_block_probes() {
    let node = Node::start(piko(), &[], &["--admin.connections.max=20"]);
    node.ready().await;
    let silent = flood(node.admin, 60, b"").await;
    healthy(&node).await;
    let slow = flood(node.admin, 60, PARTIAL_HEAD).await;
    healthy(&node).await;
    assert!(closed_count(&node, "admin", "evicted").await >= 80.0);
    drop((silent, slow));
}

/// Silent connections must not hold every slot of the upstream port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_do_not_block_agents() {
    let node = Node::start(piko(), &[], &["--upstream.connections.max=40"]);
    node.ready().await;
    let service = Service::start("one").await;
    let silent = flood(node.upstream, 120, b"").await;
    let half = flood(node.upstream, 120, PARTIAL_HEAD).await;
    // A partial TLS ClientHello: garbage to a plaintext port, and an incomplete handshake to a TLS port.
    let hello = flood(node.upstream, 120, b"\x16\x03\x01\x00\xf8\x01\x00\x00\xf4\x03\x03half").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    assert!(closed_count(&node, "upstream", "evicted").await >= 200.0);
    // An established tunnel is not evicted by another flood.
    let more = flood(node.upstream, 120, PARTIAL_HEAD).await;
    node.routes("my-endpoint", 200).await;
    assert_eq!(node.metric("piko_upstream_tunnels").await, 1.0);
    drop((silent, half, hello, more));
}

#[tokio::test]
async fn upstream_connection_without_a_first_byte_times_out() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let mut stream = TcpStream::connect(node.upstream).await.unwrap();
    let read = tokio::time::timeout(Duration::from_secs(20), stream.read(&mut [0; 9])).await;
    assert_eq!(read.unwrap().unwrap(), 0);
    assert_eq!(closed_count(&node, "upstream", "no_first_byte").await, 1.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_port_has_a_connection_limit() {
    let node = Node::start(piko(), &[], &["--cluster.peer.connections.max=10"]);
    node.ready().await;
    let held = flood(node.peer, 200, b"PIKO").await;
    // Connections are accepted only as fast as slots are freed.
    eventually("most connections are evicted", || async {
        (closed_count(&node, "peer", "evicted").await >= 100.0).then_some(())
    })
    .await;
    eventually("most connections are closed", || async {
        (node.metric("piko_port_connections{port=\"peer\"}").await <= 12.0).then_some(())
    })
    .await;
    drop(held);
}

/// Protects against DNS rebinding.
#[tokio::test]
async fn admin_port_accepts_only_allowed_hosts() {
    let node = Node::start(piko(), &[], &["--admin.allowed-hosts=admin.example.com"]);
    node.ready().await;
    for (host, status) in [
        ("rebind.example", 421),
        ("127.0.0.1.rebind.example:8002", 421),
        ("127.0.0.1:8002", 200),
        ("[::1]", 200),
        ("localhost", 200),
        ("piko-admin:8002", 200),
        ("node.default.svc.cluster.local", 200),
        ("admin.example.com", 200),
    ] {
        let response = get(node.admin, "/status/cluster/nodes", &[("host", host)]).await.unwrap();
        assert_eq!(response.status, status, "{host}");
        if status == 421 {
            assert!(response.text().contains("admin.allowed_hosts"), "{}", response.text());
        }
    }
}

#[tokio::test]
async fn oversized_heads_on_admin_and_upstream_return_431() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    for addr in [node.admin, node.upstream] {
        let head = format!("GET /health HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n", "x".repeat(500_000));
        let response = raw(addr, head.as_bytes()).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
    }
}

#[tokio::test]
async fn slow_head_on_admin_returns_408() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let mut stream = TcpStream::connect(node.admin).await.unwrap();
    stream.write_all(b"GET /hea").await.unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.unwrap();
    assert!(reply.starts_with("HTTP/1.1 408 "), "{reply}");
    assert_eq!(closed_count(&node, "admin", "slow_head").await, 1.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn low_fd_limit_is_logged_and_split_between_ports() {
    let limited = start_with_fd_limit(256, &[]);
    limited.node.ready().await;
    assert!(
        limited.node.program.log().contains("low file descriptor limit"),
        "{}",
        limited.node.program.log()
    );
    // Open far more connections than there are file descriptors, on the ports that untrusted peers reach.
    let upstream = flood(limited.node.upstream, 300, PARTIAL_HEAD).await;
    let peer = flood(limited.node.peer, 300, b"PIKO").await;
    healthy(&limited.node).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), limited.node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    limited.node.routes("my-endpoint", 200).await;
    let lines = limited.node.program.log().lines().filter(|line| line.contains("closed or rejected")).count();
    assert!(lines <= 8, "one line a minute for each port and reason, not {lines}");
    drop((upstream, peer));
}

/// The header timeout must work without spare file descriptors, since slow clients are what exhausts them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_heads_time_out_when_fds_run_out() {
    let limited = start_with_fd_limit(256, &["--proxy.http.read-header-timeout=2s"]);
    let node = &limited.node;
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    let slow = flood(node.proxy, 300, b"GET / HTTP/1.1\r\nX-Slow: ").await;
    healthy(node).await;
    node.routes("my-endpoint", 200).await;
    let mut timed_out = 0;
    for mut stream in slow {
        let mut response = Vec::new();
        let read = tokio::time::timeout(Duration::from_secs(20), stream.read_to_end(&mut response)).await;
        assert!(read.is_ok(), "a slow head never timed out");
        timed_out += usize::from(response.starts_with(b"HTTP/1.1 408 "));
    }
    assert!(timed_out > 0, "clients that were not evicted get 408");
    assert!(closed_count(node, "proxy", "slow_head").await >= timed_out as f64);
}

/// 400 silent clients against a limit of 256 file descriptors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_clients_do_not_block_probes_agents_or_clients() {
    let limited = start_with_fd_limit(256, &[]);
    let node = &limited.node;
    node.ready().await;
    let silent = flood(node.proxy, 400, b"").await;
    healthy(node).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    let evicted = closed_count(node, "proxy", "evicted").await;
    let full = closed_count(node, "proxy", "full").await;
    assert!(evicted >= 200.0, "of {} silent clients {evicted} were evicted, {full} refused", silent.len());
    drop(silent);
}

/// Connections with a request in flight are not evicted. The new client gets a 503 instead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_port_returns_503() {
    let node = Node::start(piko(), &[], &["--proxy.connections.max=5"]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    let mut slow = Vec::new();
    for count in 1..=6 {
        let mut client = TcpStream::connect(node.proxy).await.unwrap();
        client.write_all(b"GET /slow/60000 HTTP/1.1\r\nHost: my-endpoint.x\r\n\r\n").await.unwrap();
        slow.push(client);
        eventually("all are being served", || async {
            (node.metric("piko_proxy_requests_in_flight").await == f64::from(count)).then_some(())
        })
        .await;
    }
    eventually("a new client is refused", || async {
        let response =
            raw(node.proxy, b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.ok()?;
        (response.starts_with("HTTP/1.1 503 ") && response.contains("too_many_connections")).then_some(())
    })
    .await;
    assert_eq!(node.metric("piko_proxy_requests_in_flight").await, 6.0, "no active request was evicted");
    drop(slow);
}

#[tokio::test]
async fn the_upstream_port_reads_the_proxy_protocol() {
    let node = Node::start(piko(), &[], &["--upstream.proxy-protocol=true"]);
    node.ready().await;
    let balancer = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let service = Service::start("one").await;
    let _agent = agent(piko(), balancer.local_addr().unwrap(), &format!("app/{}", service.addr), &[]);
    let relay = async {
        let (mut agent, _) = balancer.accept().await.unwrap();
        let mut upstream = TcpStream::connect(node.upstream).await.unwrap();
        upstream.write_all(b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 8001\r\n").await.unwrap();
        tokio::io::copy_bidirectional(&mut agent, &mut upstream).await
    };
    let check = async {
        node.routes("app", 200).await;
        let endpoints = node.status("/status/proxy/endpoints").await.to_string();
        assert!(endpoints.contains("192.0.2.7:40000"), "{endpoints}");
    };
    tokio::select! {
        ended = relay => panic!("the tunnel ended: {ended:?}"),
        () = check => {}
    }
}

#[tokio::test]
async fn a_limit_above_the_descriptor_share_is_reported() {
    let limited =
        start_with_fd_limit(256, &["--upstream.connections.max=1000", "--admin.connections.max=10"]);
    let log = eventually("the node warns", || async {
        Some(limited.node.program.log()).filter(|log| log.contains("low file descriptor limit"))
    })
    .await;
    assert!(log.contains("upstream.connections.max exceeds") && log.contains(r#""effective":32"#), "{log}");
    assert!(!log.contains("admin.connections.max"), "{log}");
}
