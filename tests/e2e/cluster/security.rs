//! Cluster security: untrusted peers on the gossip and peer ports, and eavesdroppers between nodes.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use piko_test_support::client::get;
use piko_test_support::program::{Node, agent, cluster, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, within};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::piko;
use crate::tokens::sign_with;

const SECRET: &str = "--cluster.secret=a-secret-of-the-tests";
/// A memberlist label followed by a truncated length varint.
const TRUNCATED_FRAME: &[u8] = &[12, 4, b'p', b'i', b'k', b'o', 9, 0x80];

/// Runs `piko server`, expects a configuration error, and returns its stderr.
fn refused(args: &[&str]) -> String {
    let ended = run(piko(), &[&["server"], args].concat());
    let stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert_eq!(ended.status.code(), Some(78), "{args:?}: {stderr}");
    stderr
}

#[test]
fn non_loopback_cluster_addresses_require_a_secret() {
    for (key, args) in [
        ("cluster.gossip.bind_addr", &["--cluster.gossip.bind-addr=:8003"][..]),
        ("cluster.peer.bind_addr", &["--cluster.peer.bind-addr=0.0.0.0:8004"]),
        ("cluster.join", &["--cluster.join=10.0.0.1"]),
        ("cluster.join", &["--cluster.join=piko-1"]),
        ("cluster.gossip.advertise_addr", &["--cluster.gossip.advertise-addr=10.0.0.1"]),
        ("cluster.peer.advertise_addr", &["--cluster.peer.advertise-addr=10.0.0.1:8004"]),
    ] {
        let stderr = refused(args);
        let hints = ["cluster.secret", "cluster.secret_file", "cluster.insecure: true"];
        assert!(
            stderr.contains(&format!("{key}: ")) && hints.iter().all(|hint| stderr.contains(hint)),
            "{stderr}"
        );
    }
}

#[test]
fn an_empty_or_short_secret_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    let flag = format!("--cluster.secret-file={}", file.display());
    for (text, message) in [("\n", "is empty"), ("x\n", "has 1 bytes"), ("fifteen bytes..", "has 15 bytes")] {
        std::fs::write(&file, text).unwrap();
        let stderr = refused(&[&flag]);
        let named = format!("cluster.secret_file: {}: {message}", file.display());
        assert!(stderr.contains(&named), "{stderr}");
        // An empty `cluster.secret` is accepted for compatibility, and keeps the cluster ports on loopback.
        if !text.trim().is_empty() {
            let stderr = refused(&[&format!("--cluster.secret={}", text.trim())]);
            assert!(stderr.contains(&format!("cluster.secret: {message}")), "{stderr}");
        }
    }
}

#[tokio::test]
async fn insecure_mode_warns_at_every_start() {
    let mut node = Node::start(piko(), &[], &["--cluster.insecure=true"]);
    for _ in 0..2 {
        node.ready().await;
        assert!(node.program.log().contains("cluster.insecure: anyone"), "{}", node.program.log());
        node.program.kill();
        node.restart();
    }
}

/// Waits until every node sees all nodes as active.
async fn wait_for_full_cluster(nodes: &[&Node]) {
    eventually("all nodes see each other", || async {
        for node in nodes {
            let statuses = node.statuses().await;
            if statuses.iter().filter(|status| *status == "active").count() != nodes.len() {
                return None;
            }
        }
        Some(())
    })
    .await;
}

/// A truncated frame must not stop the gossip listener.
#[tokio::test]
async fn truncated_frame_does_not_stop_gossip() {
    for more in [&[][..], &[SECRET]] {
        let nodes = cluster(piko(), 2, more).await;
        let mut kept = Vec::new();
        for bytes in [TRUNCATED_FRAME, &TRUNCATED_FRAME[6..], &[2, 0x80], &[0, 0, 0, 2, 9, 0x80]] {
            for keep in [true, false] {
                let mut stream = TcpStream::connect(nodes[0].gossip).await.unwrap();
                stream.write_all(bytes).await.unwrap();
                if keep { kept.push(stream) } else { drop(stream) }
            }
        }
        // Gossip still works: a third node joins through this one, and all nodes see it.
        let third = Node::start(piko(), &[nodes[0].gossip], more);
        wait_for_full_cluster(&[&nodes[0], &nodes[1], &third]).await;
        assert_eq!(get(nodes[0].admin, "/ready", &[]).await.unwrap().status, 200);
        // The node closes the stalled connections.
        for mut stream in kept {
            let mut rest = Vec::new();
            let _ = within("the untrusted connection closes", stream.read_to_end(&mut rest)).await;
        }
    }
}

/// A frame that declares a huge length must not be buffered before it is authenticated.
#[tokio::test]
async fn unauthenticated_gossip_bytes_are_not_buffered() {
    let node = Node::start(piko(), &[], &[SECRET]);
    node.ready().await;
    let before = node.program.rss();
    let mut kept = Vec::new();
    for head in
        [&[15, 1, 0xff, 0xff, 0xff, 0][..], &[12, 4, b'p', b'i', b'k', b'o', 15, 1, 0xff, 0xff, 0xff, 0]]
    {
        for _ in 0..8 {
            let mut stream = TcpStream::connect(node.gossip).await.unwrap();
            let send = async {
                stream.write_all(head).await?;
                for _ in 0..32 {
                    stream.write_all(&vec![0; 1 << 20]).await?;
                }
                stream.flush().await
            };
            // The node either closes the connection or stops reading.
            let _ = tokio::time::timeout(Duration::from_secs(2), send).await;
            kept.push(stream);
        }
    }
    let grown = node.program.rss().saturating_sub(before);
    assert!(grown < 32 << 20, "the node buffered {} MiB from an untrusted peer", grown >> 20);
}

#[tokio::test]
async fn peer_port_rejects_unauthenticated_peers() {
    let node = Node::start(piko(), &[], &[SECRET]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    let served = service.served();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    for front in [&b"PIKO-PEER-LINK/1"[..], b"PIKO-PEER-LINK/2", b"GET / HTTP/1.1\r\n", b""] {
        let mut stream = TcpStream::connect(node.peer).await.unwrap();
        let _ = stream.write_all(&[front, &[7; 32], &[8; 32], preface].concat()).await;
        let _ = stream.shutdown().await;
        let mut received = Vec::new();
        let _ = within("the untrusted connection closes", stream.read_to_end(&mut received)).await;
        // At most a TLS alert.
        assert!(received.len() <= 7, "the untrusted peer received {received:?}");
    }
    assert_eq!(service.served(), served);
}

/// Starts a TCP relay to a peer port that records all traffic.
async fn tap(to: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let captured = Arc::<Mutex<Vec<u8>>>::default();
    let all = captured.clone();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(to).await else { continue };
            let near = near.into_split();
            let far = far.into_split();
            for (mut from, mut to) in [(near.0, far.1), (far.0, near.1)] {
                let all = all.clone();
                tokio::spawn(async move {
                    let mut buffer = vec![0; 1 << 16];
                    while let Ok(n @ 1..) = from.read(&mut buffer).await {
                        all.lock().unwrap().extend_from_slice(&buffer[..n]);
                        if to.write_all(&buffer[..n]).await.is_err() {
                            return;
                        }
                    }
                });
            }
        }
    });
    (addr, captured)
}

#[tokio::test]
async fn peer_traffic_is_encrypted_with_a_secret() {
    for (more, readable) in [(&[SECRET][..], false), (&[], true)] {
        let first = Node::start(piko(), &[], more);
        first.ready().await;
        let bind = free_addr();
        let mut captured = None;
        let (wire, recording) = tap(bind).await;
        captured.replace(recording);
        let flags =
            [format!("--cluster.peer.bind-addr={bind}"), format!("--cluster.peer.advertise-addr={wire}")];
        let flags: Vec<_> = flags.iter().map(String::as_str).chain(more.iter().copied()).collect();
        let second = Node::start(piko(), &[first.gossip], &flags);
        second.ready().await;
        let service = Service::start("one").await;
        let _agent = agent(piko(), second.upstream, &format!("my-endpoint/{}", service.addr), &[]);
        first.routes("my-endpoint", 200).await;
        let body = vec![b'~'; 4096].into();
        let headers = [("x-piko-endpoint", "my-endpoint"), ("authorization", "Bearer of-a-client")];
        let response =
            piko_test_support::client::send(first.proxy, "POST", "/", &headers, body).await.unwrap();
        assert_eq!(response.status, 200);
        let captured = captured.unwrap();
        let captured = captured.lock().unwrap();
        assert!(captured.len() > 4096, "the request did not go over the wire");
        assert_eq!(captured.windows(64).any(|buffer| buffer == [b'~'; 64]), readable);
    }
}

/// Encodes a postcard varint.
fn varint(mut n: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while n > 0x7f {
        bytes.push(n as u8 | 0x80);
        n >>= 7;
    }
    bytes.push(n as u8);
    bytes
}

fn text(text: &str) -> Vec<u8> {
    [varint(text.len() as u64), text.as_bytes().to_vec()].concat()
}

/// Builds a table message packet as a node without a secret would send it.
pub(super) fn forged(from: SocketAddr, epoch: u64, message: &[u8]) -> Vec<u8> {
    let SocketAddr::V4(addr) = from else { panic!("tests are on IPv4") };
    // Header: plaintext, table message, IPv4 address.
    [&[0, 1, 0][..], &addr.ip().octets(), &varint(addr.port().into()), &varint(epoch), message].concat()
}

pub(super) fn heartbeat(id: &str, epoch: u64, port: u16) -> Vec<u8> {
    let addr = format!("127.0.0.1:{port}");
    [vec![2, 1], text(id), varint(epoch), text(&addr), text(&addr), text(&addr), varint(9), varint(9)]
        .concat()
}

fn bye(id: &str, epoch: u64) -> Vec<u8> {
    [vec![2, 4], text(id), varint(epoch), varint(u64::MAX)].concat()
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

/// A forged packet must not evict a healthy node, add a phantom one, or turn the node into a reflector.
#[tokio::test]
async fn forged_packets_cannot_evict_add_or_reflect() {
    let first = Node::start(piko(), &[], &[]);
    first.ready().await;
    let from = now();
    let second = Node::start(piko(), &[first.gossip], &["--cluster.node-id=second"]);
    second.ready().await;
    let to = now();
    wait_for_full_cluster(&[&first, &second]).await;

    let untrusted = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let own = untrusted.local_addr().unwrap();
    let send = async |packet: Vec<u8>| {
        untrusted.send_to(&packet, first.gossip).await.unwrap();
        // Do not outpace the receiver.
        tokio::task::yield_now().await;
    };
    // The second node's epoch is one of these milliseconds.
    for epoch in from..=to {
        send(forged(second.gossip, epoch, &bye("second", epoch))).await;
        send(forged(own, epoch, &bye("second", epoch))).await;
    }
    for claimed in [own, free_addr()] {
        send(forged(claimed, 5, &heartbeat("evil", 5, own.port()))).await;
    }
    let dropped = "piko_gossip_dropped_total";
    eventually("the forged packets are counted", || async {
        (first.metric(dropped).await > 2.0).then_some(())
    })
    .await;
    // Packets are processed in order, so once this endpoint is routable the forged ones have been handled.
    let service = Service::start("one").await;
    let _agent = agent(piko(), second.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    first.routes("my-endpoint", 200).await;
    assert_eq!(first.statuses().await, ["active", "active"]);
    let nodes = first.status("/status/cluster/nodes").await;
    assert!(!nodes.to_string().contains("evil"), "{nodes}");
    let mut buffer = [0; 2048];
    assert!(untrusted.try_recv(&mut buffer).is_err(), "the node responded to a forged packet");
}

#[tokio::test]
async fn forward_uses_the_peer_link_without_credentials() {
    let key = |n: usize| format!("--admin.auth.hmac-secret-key=a-key-of-node-{n}-for-the-tests-of-piko");
    let first = Node::start(piko(), &[], &[SECRET, &key(1), "--cluster.node-id=first"]);
    eventually("the node listens", || async { get(first.admin, "/health", &[]).await.ok() }).await;
    // Advertises the first node's admin port, so forwarding by admin address would loop forever.
    let loops = format!("--admin.advertise-addr={}", first.admin);
    let second = Node::start(piko(), &[first.gossip], &[SECRET, &key(2), "--cluster.node-id=second", &loops]);
    let claims = json!({ "exp": now() / 1000 + 600 });
    let token = sign_with("a-key-of-node-1-for-the-tests-of-piko", claims);
    let bearer = format!("Bearer {token}");
    let query = async |path: &str| get(first.admin, path, &[("authorization", &bearer)]).await.unwrap();
    let local_node = eventually("the second node returns its own status", || async {
        let response = query("/status/cluster/nodes/local?forward=second").await;
        (response.status == 200).then_some(response)
    })
    .await;
    assert!(local_node.text().contains("\"id\":\"second\""), "{}", local_node.text());
    // The target node handles the route itself. A request takes one hop, whatever else is in the query.
    assert_eq!(query("/metrics?forward=second&forward=first").await.status, 200);
    assert_eq!(query("/no-such?forward=second").await.status, 404);
    assert_eq!(query("/ready?forward=unknown").await.status, 404);
    // Forwarding needs a token for the first node, and the second node does not accept that token directly.
    assert_eq!(get(first.admin, "/ready?forward=second", &[]).await.unwrap().status, 401);
    let there = get(second.admin, "/ready", &[("authorization", &bearer)]).await.unwrap();
    assert_eq!(there.status, 401);
}

#[tokio::test]
async fn forward_without_a_link_returns_no_link() {
    let first = Node::start(piko(), &[], &[]);
    first.ready().await;
    let nowhere = format!("--cluster.peer.advertise-addr={}", free_addr());
    let second = Node::start(piko(), &[first.gossip], &["--cluster.node-id=second", &nowhere]);
    wait_for_full_cluster(&[&first, &second]).await;
    let response = get(first.admin, "/ready?forward=second", &[]).await.unwrap();
    assert_eq!((response.status, response.header("x-piko-error")), (502, "no_link"), "{}", response.text());
    assert!(response.text().contains("\"code\":\"no_link\""), "{}", response.text());
}
