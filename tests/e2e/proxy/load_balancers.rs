//! The node's behavior toward load balancers. `tests/balancers` checks the example configurations.

use piko_test_support::client::{get, raw};
use piko_test_support::nginx::Nginx;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, installed, require, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use crate::cli::walkthrough::shipped;
use crate::piko;

const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "my-endpoint");

/// The service responds 413 early and does a lingering close. If the node closed with the body unread, NGINX would turn
/// that into a 502.
#[tokio::test]
async fn early_response_reaches_the_client_through_nginx() {
    require!("nginx");
    let nodes = cluster(piko(), 3, &[]).await;
    let nginx = Nginx::start(&shipped("docs/demo/config/nginx.conf"), &nodes).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let _service = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut buffer = vec![0; 65_536];
                let _ = stream.read(&mut buffer).await;
                let response = b"HTTP/1.1 413 X\r\nContent-Length: 3\r\nConnection: close\r\n\r\nbig";
                let _ = stream.write_all(response).await;
                let _ = stream.shutdown().await;
                // Drain until the peer closes.
                while stream.read(&mut buffer).await.is_ok_and(|n| n > 0) {}
            });
        }
    }));
    let _agent = agent(piko(), nginx.upstream, &format!("my-endpoint/{addr}"), &[]);
    for node in &nodes {
        node.routes("my-endpoint", 413).await;
    }
    let head = format!(
        "POST / HTTP/1.1\r\nhost: x\r\n{}: {}\r\nconnection: close\r\ncontent-length: 5000000\r\n\r\n",
        ENDPOINT.0, ENDPOINT.1
    );
    let request = [head.as_bytes(), &vec![b'x'; 5_000_000]].concat();
    for _ in 0..10 {
        let (read, write) = TcpStream::connect(nginx.proxy).await.unwrap().into_split();
        let mut read = read;
        let mut write = write;
        let request = request.clone();
        let sending = AbortOnDropHandle::new(tokio::spawn(async move {
            let _ = write.write_all(&request).await;
            write
        }));
        let mut response = [0; 12];
        within("a response", read.read_exact(&mut response)).await.unwrap();
        assert_eq!(&response, b"HTTP/1.1 413", "{}", String::from_utf8_lossy(&response));
        drop(sending);
    }
    let direct = raw(addr, b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    assert!(direct.starts_with("HTTP/1.1 413"), "{direct}");
}

/// An L4 load balancer cannot set `X-Forwarded-For`, so it passes the client address in a PROXY header.
#[tokio::test]
async fn proxy_protocol_provides_the_client_address() {
    require!("haproxy");
    let trusted = "--proxy.trusted-proxies=127.0.0.1";
    let node = Node::start(piko(), &[], &[trusted, "--proxy.proxy-protocol=true"]);
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    let dir = tempfile::tempdir().unwrap();
    for version in ["send-proxy", "send-proxy-v2"] {
        let at = free_addr();
        let file = dir.path().join(version);
        let lines = format!(
            "defaults\n mode tcp\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n\
             listen all\n bind {at}\n source 127.0.0.1\n server node {} {version}\n",
            node.proxy
        );
        std::fs::write(&file, lines).unwrap();
        let run = ["-db", "-f", file.to_str().unwrap()].map(str::to_owned);
        let _haproxy = Program::start_with(&installed("haproxy"), &run, &[]);
        // All of 127.0.0.0/8 is loopback.
        let echoed = eventually("the node responds", || async {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.9:0".parse().unwrap()).unwrap();
            let mut stream = socket.connect(at).await.ok()?;
            let request =
                "GET / HTTP/1.1\r\nhost: x\r\nx-piko-endpoint: my-endpoint\r\nconnection: close\r\n\r\n";
            stream.write_all(request.as_bytes()).await.ok()?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await.ok()?;
            response.starts_with("HTTP/1.1 200").then_some(response)
        });
        assert!(echoed.await.contains(r#""x-real-ip":["127.0.0.9"]"#), "{version}");
    }
    // The PROXY header is mandatory. Otherwise a client could forge one.
    assert!(get(node.proxy, "/", &[ENDPOINT]).await.is_err());
    assert_eq!(node.metric("piko_port_cut_total{port=\"proxy\",reason=\"no_proxy_header\"}").await, 1.0);
}

/// An AWS Network Load Balancer also sends the header with its health checks.
#[tokio::test]
async fn the_admin_port_skips_a_proxy_header() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    for header in ["\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", "PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n", ""] {
        let request = format!("{header}GET /ready HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        let response = raw(node.admin, request.as_bytes()).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{header:?}: {response}");
    }
}
