//! Dispatch by server name on the proxy port: certificates, passthrough, termination and agents.

use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use piko_net::tls::{ClientTls, ClientTlsConfig};
use piko_test_support::program::{Node, Program};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

/// Sends `GET /` for `host` over TLS with the server `name`, trusting only the file `root`, and returns the raw response.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    (name, host): (&str, &str),
    root: &str,
    max_fragment_size: Option<usize>,
) -> Result<String, Box<dyn Error>> {
    let tls =
        ClientTls::load(&ClientTlsConfig { root_cas: Some(root.into()), ..ClientTlsConfig::default() })?;
    let mut config = (*tls.config).clone();
    config.alpn_protocols.clear();
    config.max_fragment_size = max_fragment_size;
    let name = ServerName::try_from(name.to_owned())?;
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    stream
        .write_all(format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes())
        .await?;
    stream.flush().await?;
    let mut response = Vec::new();
    // A missing close_notify is an error, but the response is complete.
    let _ = stream.read_to_end(&mut response).await;
    Ok(String::from_utf8(response)?)
}

/// One HTTPS request to `addr`.
pub(crate) async fn https(addr: SocketAddr, host: &str, root: &str) -> Result<String, Box<dyn Error>> {
    within("a response", exchange(TcpStream::connect(addr).await?, (host, host), root, None)).await
}

/// Waits until `addr` has a certificate for `host` under `root`, and a response that contains `expected`.
pub(crate) async fn serves(addr: SocketAddr, host: &str, root: &str, expected: &str) {
    eventually(&format!("{addr} serves {host} with {expected:?}"), || async {
        https(addr, host, root).await.ok().filter(|response| response.contains(expected))
    })
    .await;
}

/// Like [`https`], with the ClientHello in many records, and each record in many writes.
async fn https_in_pieces(addr: SocketAddr, host: &str, root: &str) -> String {
    let mut socket = TcpStream::connect(addr).await.unwrap();
    socket.set_nodelay(true).unwrap();
    let (near, mut far) = tokio::io::duplex(7);
    let relay = tokio::spawn(async move { copy_bidirectional(&mut far, &mut socket).await });
    let _relay = AbortOnDropHandle::new(relay);
    within("a response", exchange(near, (host, host), root, Some(48))).await.unwrap()
}

/// Writes a self-signed certificate and its key, and returns their paths.
fn self_signed(dir: &Path, file: &str, host: &str) -> (String, String) {
    let pair = rcgen::generate_simple_self_signed(vec![host.to_owned()]).unwrap();
    let [cert, key] = ["pem", "key"].map(|extension| format!("{}/{file}.{extension}", dir.display()));
    std::fs::write(&cert, pair.cert.pem()).unwrap();
    std::fs::write(&key, pair.signing_key.serialize_pem()).unwrap();
    (cert, key)
}

/// A service that terminates TLS itself, in front of `inner`.
pub(crate) async fn tls_service(
    cert: &str,
    key: &str,
    inner: SocketAddr,
) -> (SocketAddr, AbortOnDropHandle<()>) {
    let chain = vec![CertificateDer::from_pem_file(cert).unwrap()];
    let key = PrivateKeyDer::from_pem_file(key).unwrap();
    let builder = ServerConfig::builder_with_provider(piko_net::tls::provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let acceptor = TlsAcceptor::from(Arc::new(builder.with_single_cert(chain, key).unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let mut inner = TcpStream::connect(inner).await.unwrap();
            let _ = copy_bidirectional(&mut stream, &mut inner).await;
        }
    });
    (addr, AbortOnDropHandle::new(task))
}

#[tokio::test]
async fn one_port_serves_https_tcp_endpoints_and_agents() {
    let dir = tempfile::tempdir().unwrap();
    let (wildcard, wildcard_key) = self_signed(dir.path(), "wildcard", "*.piko.test");
    let (shop, shop_key) = self_signed(dir.path(), "shop", "shop.test");
    let (db, db_key) = self_signed(dir.path(), "db", "db.test");
    // Only the service has this one.
    let (vault, vault_key) = self_signed(dir.path(), "vault", "vault.test");
    let web = Service::start("the-web-service").await;
    let raw = Service::start("the-tcp-service").await;
    let (vault_addr, _vault) = tls_service(&vault, &vault_key, raw.addr).await;
    let (greeter, _greeter) = crate::tunnels::public_ports::service().await;

    let config = json!({"proxy": {
        "domains": ["piko.test"],
        "agent_host": "agents.piko.test",
        "certificates": [
            {"cert": wildcard, "key": wildcard_key},
            {"cert": shop, "key": shop_key},
            {"cert": db, "key": db_key},
        ],
        "endpoints": {
            "web": {"hosts": ["shop.test"]},
            "db": {"hosts": ["db.test"], "tls": "terminate"},
            "vault": {"hosts": ["vault.test"], "tls": "passthrough"},
            "old": {"hosts": ["older.test"], "tls": "passthrough"},
        },
    }});
    let file = dir.path().join("server.yaml");
    std::fs::write(&file, config.to_string()).unwrap();
    let node = Node::start(piko(), &[], &[&format!("--config.path={}", file.display())]);
    node.ready().await;

    let config = json!({
        "connect": {
            "url": format!("https://{}", node.proxy),
            "tls": {"root_cas": wildcard, "server_name": "agents.piko.test"},
        },
        "listeners": [
            {"endpoint_id": "web", "addr": web.addr.to_string()},
            {"endpoint_id": "db", "addr": raw.addr.to_string(), "protocol": "tcp"},
            {"endpoint_id": "vault", "addr": vault_addr.to_string(), "protocol": "tcp"},
            {"endpoint_id": "old", "addr": greeter.to_string(), "protocol": "tcp"},
        ],
    });
    let file = dir.path().join("agent.yaml");
    std::fs::write(&file, config.to_string()).unwrap();
    let _agent = Program::start(piko(), &["agent".to_owned(), format!("--config.path={}", file.display())]);

    for (host, root, expected) in [
        ("web.piko.test", &wildcard, "the-web-service"),
        ("shop.test", &shop, "the-web-service"),
        ("db.test", &db, "the-tcp-service"),
        ("vault.test", &vault, "the-tcp-service"),
    ] {
        serves(node.proxy, host, root, expected).await;
        let response = https_in_pieces(node.proxy, host, root).await;
        assert!(response.contains(expected), "{host}: {response}");
    }
    assert!(https(node.proxy, "shop.test", &wildcard).await.is_err(), "each name has its own certificate");

    for host in ["vault.test", "DB.test:443"] {
        let stream = TcpStream::connect(node.proxy).await.unwrap();
        let coalesced = exchange(stream, ("web.piko.test", host), &wildcard, None);
        let response = within("a response", coalesced).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 421"), "{response}");
    }

    // Only the service can tell whether it accepts this ClientHello, which has no signature algorithms.
    let mut old = TcpStream::connect(node.proxy).await.unwrap();
    let hello = [&b"\x16\x03\x01\0\x42\x01\0\0\x3e\x03\x01"[..], &[7; 32], b"\0\0\x02\0\x2f\x01\0\0\x13"];
    old.write_all(&[&hello.concat()[..], b"\0\0\0\x0f\0\x0d\0\0\x0aolder.test"].concat()).await.unwrap();
    assert_eq!(within("the greeting", old.read_u8()).await.unwrap(), b'h');

    let url = format!("--connect.url=https://{}", node.proxy);
    let root = format!("--connect.tls.root-cas={wildcard}");
    let args = ["forward", "tcp", "-", "db", &url, &root, "--connect.tls.server-name=agents.piko.test"];
    let refusal = String::from_utf8(piko_test_support::program::run(piko(), &args).stderr).unwrap();
    assert!(
        refusal.contains("--connect.url https://db.piko.test") && !refusal.contains("8000 by"),
        "{refusal}"
    );

    let url = format!("--server.url=http://{}", node.admin);
    for target in ["https://vault.test", "tcp://db.test"] {
        let output = piko_test_support::program::run(piko(), &["explain", &url, target]);
        assert!(output.status.success(), "{target}: {}", String::from_utf8_lossy(&output.stdout));
    }
}
