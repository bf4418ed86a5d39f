//! The ways in which a client reaches the service, and the edits that each may make.

use std::io::{Seek as _, Write as _};
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;

use piko_net::tls::{ClientTls, ClientTlsConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::case::{Case, Framing, Version};
use super::wire::ReadMessage;
use crate::certificates::tls::Files;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Plain,
    Tls,
    /// An endpoint with routes and `compress`.
    Policies,
    /// Absolute-form requests to `piko forward proxy`.
    ForwardProxy,
}

impl Access {
    /// Restricts a case to what the manual promises here.
    pub(super) fn adapt(self, mut case: Case) -> Case {
        match self {
            Access::Plain => {}
            // The TLS relay would lose a response that precedes a reset.
            Access::Tls => case.response.early = false,
            Access::Policies => {
                if piko_wire::path::RequestPath::parse(case.target.split('?').next().unwrap()).is_none() {
                    case.target = "/@a%2Fb//c%252F".into();
                }
                case.headers.push(("Accept-Encoding".into(), "gzip".into()));
                case.response
                    .headers
                    .retain(|(name, _)| !matches!(name.as_str(), "Content-Type" | "Vary" | "Etag"));
                case.response.headers.push(("Content-Type".into(), "text/plain".into()));
            }
            Access::ForwardProxy => {
                case.version = if case.version == Version::Http2 { Version::Http11 } else { case.version };
                case.response.hints.clear();
                case.response.early = false;
                case.te = true;
                if let Framing::Chunked(chunks) = &mut case.response.framing {
                    chunks.announced = true;
                }
            }
        }
        case
    }

    /// Undoes the permitted edits of a message, which a client or service has read as `direct` without Piko.
    pub(super) fn undo(self, seen: &mut ReadMessage, direct: &ReadMessage) {
        let mut edited = Vec::new();
        if self == Access::Policies {
            edited.push("vary");
            if seen.header("content-encoding") == Some("gzip") {
                edited.extend(["content-encoding", "content-length"]);
                seen.body.0 = gunzip(&seen.body.0);
            }
        } else if self == Access::ForwardProxy {
            edited.extend(["host", "via"]);
            // The proxy frames an empty body itself.
            edited.extend(
                (seen.line == "304" || direct.header("content-length") == Some("0"))
                    .then_some("content-length"),
            );
            let encode = |char: char| {
                if char.is_ascii() { char.to_string() } else { format!("%{:02X}", u32::from(char)) }
            };
            if seen.line == direct.line.chars().map(encode).collect::<String>() {
                seen.line.clone_from(&direct.line);
            }
            assert!(seen.header("via").is_some_and(|via| via.ends_with(" piko")), "{seen:?}");
        }
        seen.headers.retain(|(name, _)| !edited.contains(&name.as_str()));
        seen.headers
            .extend(direct.headers.iter().filter(|(name, _)| edited.contains(&name.as_str())).cloned());
        seen.headers.sort_by(|a, b| a.0.cmp(&b.0));
    }
}

fn gunzip(body: &[u8]) -> Vec<u8> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(body).and_then(|()| file.rewind()).unwrap();
    let output = Command::new("gzip").arg("-d").stdin(file).output().unwrap();
    assert!(output.status.success() || body.is_empty(), "{output:?}");
    output.stdout
}

/// Returns a local address whose connections reach `node` over TLS, until the runtime ends.
pub(super) async fn tls_relay(node: SocketAddr, files: &Files, alpn: &str) -> SocketAddr {
    let config = ClientTlsConfig { root_cas: Some(files.path("ca")), ..ClientTlsConfig::default() };
    let mut config = (*ClientTls::load(&config).unwrap().config).clone();
    config.alpn_protocols = vec![alpn.into()];
    let connector = TlsConnector::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let far = TcpStream::connect(node).await.unwrap();
            near.set_nodelay(true).and(far.set_nodelay(true)).unwrap();
            let mut far = connector.connect("localhost".try_into().unwrap(), far).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    addr
}
