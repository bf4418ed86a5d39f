//! Agent connections through egress proxies: HTTP, HTTPS and SOCKS5.

use std::net::SocketAddr;
use std::sync::Arc;

use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent};
use piko_test_support::service::Service;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_util::task::AbortOnDropHandle;

use crate::certificates::tls::Files;
use crate::piko;

/// A running proxy: its address, the requests it received, and its task.
type RunningProxy = (SocketAddr, UnboundedReceiver<String>, AbortOnDropHandle<()>);

/// Starts a proxy that runs the handler for each connection.
async fn serve<F: Future<Output = ()> + Send + 'static>(
    one: impl Fn(TcpStream, UnboundedSender<String>) -> F + Send + 'static,
) -> RunningProxy {
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = proxy.local_addr().unwrap();
    let (requests, seen) = unbounded_channel();
    let task = AbortOnDropHandle::new(tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((stream, _)) = proxy.accept().await {
            connections.spawn(one(stream, requests.clone()));
        }
    }));
    (addr, seen, task)
}

/// Handles a password-protected CONNECT and reports its head. Connects to `to`, or else to the requested target.
async fn connect(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    heads: UnboundedSender<String>,
    to: Option<SocketAddr>,
) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).await.unwrap();
    }
    let target = head.split(' ').nth(1).unwrap().to_owned();
    let allowed = head.contains("Basic dXNlcjpwYXNzd29yZA==");
    let _ = heads.send(head);
    if !allowed {
        let _ = stream.write_all(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n").await;
        return;
    }
    let target = to.map_or(target, |to| to.to_string());
    let mut far = TcpStream::connect(target).await.unwrap();
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
    let _ = tokio::io::copy_bidirectional(&mut stream, &mut far).await;
}

async fn http_proxy(to: Option<SocketAddr>) -> RunningProxy {
    serve(move |stream, heads| connect(stream, heads, to)).await
}

/// Starts a CONNECT proxy behind TLS.
async fn https_proxy(files: &Files) -> RunningProxy {
    let cert = CertificateDer::from_pem_file(files.path("cert")).unwrap();
    let key = PrivateKeyDer::from_pem_file(files.path("key")).unwrap();
    let tls = ServerConfig::builder_with_provider(piko_net::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![cert], key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    serve(move |stream, heads| {
        let acceptor = acceptor.clone();
        async move {
            // The handshake fails if the client does not trust the certificate.
            if let Ok(stream) = acceptor.accept(stream).await {
                connect(stream, heads, None).await;
            }
        }
    })
    .await
}

/// Starts a SOCKS5 proxy (RFC 1928) with a password (RFC 1929). It reports the requested target and connects to `to`.
async fn socks_proxy(to: SocketAddr) -> RunningProxy {
    serve(move |mut stream, targets| async move {
        let [_, methods] = read(&mut stream).await;
        let mut offered = vec![0; usize::from(methods)];
        stream.read_exact(&mut offered).await.unwrap();
        assert!(offered.contains(&2), "{offered:?}");
        stream.write_all(&[5, 2]).await.unwrap();
        let mut login = [0; 2 + 4 + 1 + 8];
        stream.read_exact(&mut login).await.unwrap();
        if &login != b"\x01\x04user\x08password" {
            stream.write_all(&[1, 1]).await.unwrap();
            return;
        }
        stream.write_all(&[1, 0]).await.unwrap();
        let [5, 1, 0, kind] = read(&mut stream).await else { panic!("no CONNECT") };
        let host = match kind {
            1 => std::net::Ipv4Addr::from(read(&mut stream).await).to_string(),
            3 => {
                let [length] = read(&mut stream).await;
                let mut name = vec![0; usize::from(length)];
                stream.read_exact(&mut name).await.unwrap();
                String::from_utf8(name).unwrap()
            }
            other => panic!("address of kind {other}"),
        };
        let port = u16::from_be_bytes(read(&mut stream).await);
        let _ = targets.send(format!("{host}:{port}"));
        let mut far = TcpStream::connect(to).await.unwrap();
        stream.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut stream, &mut far).await;
    })
    .await
}

async fn read<const N: usize>(stream: &mut TcpStream) -> [u8; N] {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await.unwrap();
    bytes
}

#[tokio::test]
async fn agent_connects_through_an_http_proxy_with_a_password() {
    let (addr, mut seen, _proxy) = http_proxy(None).await;
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let through = format!("--connect.proxy-url=http://user:password@{addr}");
    let through = agent(piko(), node.upstream, &endpoint, &[&through]);
    node.routes("my-endpoint", 200).await;
    let head = seen.recv().await.unwrap();
    assert!(head.starts_with(&format!("CONNECT {} HTTP/1.1", node.upstream)), "{head}");
    assert!(!through.log().contains("password"), "{}", through.log());
    let bad_password = format!("--connect.proxy-url=http://user:wrong@{addr}");
    let refused = agent(piko(), node.upstream, &endpoint, &[&bad_password]);
    eventually("the proxy refuses", || async { refused.log().contains("proxy").then_some(()) }).await;
    assert!(!refused.log().contains("wrong"), "{}", refused.log());
}

/// Installers and CI images set these variables, and the proxy is often a corporate network's only egress.
#[tokio::test]
async fn agent_uses_the_proxy_from_the_environment() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    // The name does not resolve, so only the proxy can reach the node.
    let (addr, mut seen, _proxy) = http_proxy(Some(node.upstream)).await;
    let endpoint = format!("--endpoints=my-endpoint/{}", service.addr);
    // One tunnel, because a second would send another CONNECT.
    let url = "--connect.url=http://tunnel.example.invalid:8001";
    let args = ["agent", &endpoint, "--connect.tunnels=1", url].map(str::to_owned);
    let named = |no_proxy: &str| {
        let proxy = format!("http://user:password@{addr}");
        let none =
            ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "http_proxy"].map(|name| (name, String::new()));
        let mut variables = vec![("HTTP_PROXY", proxy), ("NO_PROXY", no_proxy.to_owned())];
        variables.extend(none);
        Program::start_with(piko(), &args, &variables)
    };
    let through = named("localhost,10.0.0.0/8,tunnel.example.invalid:443");
    node.routes("my-endpoint", 200).await;
    let head = seen.recv().await.unwrap();
    assert!(head.starts_with("CONNECT tunnel.example.invalid:8001 HTTP/1.1"), "{head}");
    let log = through.log();
    assert_eq!(log.matches("HTTP_PROXY").count(), 1, "{log}");
    assert!(log.contains(&addr.to_string()) && !log.contains("password"), "{log}");
    // With a matching `NO_PROXY`, the agent connects directly and fails to resolve the name.
    let alone = named("example.invalid");
    eventually("the direct connection fails", || async {
        alone.log().contains("failed to connect").then_some(())
    })
    .await;
    assert!(!alone.log().contains("HTTP_PROXY") && seen.try_recv().is_err(), "{}", alone.log());
}

/// The agent verifies the proxy against the system roots or its configured roots.
#[tokio::test]
async fn agent_connects_through_a_trusted_https_proxy() {
    let files = Files::make();
    let (addr, mut seen, _proxy) = https_proxy(&files).await;
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let through = format!("--connect.proxy-url=https://user:password@{addr}");
    let known = files.flag("connect.tls.root-cas", "ca");
    let _through = agent(piko(), node.upstream, &endpoint, &[&through, &known]);
    node.routes("my-endpoint", 200).await;
    let head = seen.recv().await.unwrap();
    assert!(head.starts_with(&format!("CONNECT {} HTTP/1.1", node.upstream)), "{head}");
    let other_ca = files.flag("connect.tls.root-cas", "stranger");
    let refused = agent(piko(), node.upstream, &endpoint, &[&through, &other_ca]);
    eventually("the agent names the untrusted proxy", || async {
        refused.log().contains(&format!("proxy https://{addr}/: certificate not accepted")).then_some(())
    })
    .await;
    assert!(!refused.log().contains("password"), "{}", refused.log());
}

#[tokio::test]
async fn agent_connects_through_socks5_with_local_or_remote_dns() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let (addr, mut seen, _proxy) = socks_proxy(node.upstream).await;
    let service = Service::start("one").await;
    let endpoint = format!("--endpoints=my-endpoint/{}", service.addr);
    let start = |scheme: &str, host: &str, password: &str| {
        let through = format!("--connect.proxy-url={scheme}://user:{password}@{addr}");
        let url = format!("--connect.url=http://{host}:8001");
        let args = ["agent", &endpoint, "--connect.tunnels=1", &url, &through].map(str::to_owned);
        Program::start_with(piko(), &args, &[])
    };
    for (scheme, host, target) in [
        ("socks5h", "tunnel.example.invalid", "tunnel.example.invalid:8001"),
        ("socks5", "localhost", "127.0.0.1:8001"),
    ] {
        let through = start(scheme, host, "password");
        node.routes("my-endpoint", 200).await;
        assert_eq!(seen.recv().await.unwrap(), target);
        assert!(!through.log().contains("password"), "{}", through.log());
        drop(through);
        node.routes("my-endpoint", 502).await;
    }
    let alone = start("socks5", "tunnel.example.invalid", "password");
    eventually("the agent suggests socks5h", || async { alone.log().contains("socks5h://").then_some(()) })
        .await;
    let bad_password = start("socks5h", "tunnel.example.invalid", "pass-w0rd");
    eventually("the reload is refused", || async {
        bad_password.log().contains("credentials").then_some(())
    })
    .await;
    assert!(!bad_password.log().contains("pass-w0rd") && seen.try_recv().is_err(), "{}", bad_password.log());
}
