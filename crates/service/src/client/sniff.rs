//! Protocol detection for a service that closes connections without responding, to tell a wrong scheme from a failure.

use std::time::Duration;

use parking_lot::Mutex;
use piko_net::tls::ClientTls;
use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::connect::Connector;
use super::error::{AgentFailure, is_http2, is_tls};

/// The minimum interval between probes of one service.
const SNIFF_INTERVAL: Duration = Duration::from_secs(60);
/// The timeout of a probe, which is short because a client is waiting for the result.
const SNIFF_TIMEOUT: Duration = Duration::from_secs(1);
/// The HTTP/2 client preface (RFC 9113, section 3.4) with an empty SETTINGS frame.
const H2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The time and result of the last probe.
#[derive(Default)]
pub(crate) struct ProtocolSniffer(Mutex<Option<(Instant, Option<AgentFailure>)>>);

impl ProtocolSniffer {
    /// Probes the service and returns the protocol mismatch, if any. The result is cached for [`SNIFF_INTERVAL`].
    pub(crate) async fn sniff(&self, connector: &Connector) -> Option<AgentFailure> {
        let now = Instant::now();
        {
            let mut last = self.0.lock();
            if let Some((at, result)) = *last
                && now < at + SNIFF_INTERVAL
            {
                return result;
            }
            // This keeps concurrent requests from probing too.
            *last = Some((now, None));
        }
        let result = timeout(SNIFF_TIMEOUT, probe(connector)).await.ok().flatten();
        *self.0.lock() = Some((now, result));
        result
    }
}

/// Connects to a plaintext service, and returns the mismatch that its first bytes reveal.
async fn probe(connector: &Connector) -> Option<AgentFailure> {
    let (stream, host) = connector.without_tls().await?;
    if connector.prior_knowledge { probe_http2(stream).await } else { probe_tls(stream, host).await }
}

/// Sends the HTTP/2 preface to an `h2c` service, which should respond with its own.
async fn probe_http2(mut stream: TcpStream) -> Option<AgentFailure> {
    stream.write_all(H2_PREFACE).await.ok()?;
    let mut first = Vec::new();
    // Some services close the connection instead of responding.
    let _ = stream.take(9).read_to_end(&mut first).await;
    match &first[..] {
        first if is_http2(first) => None,
        first if is_tls(first) => Some(AgentFailure::SpeaksTls),
        _ => Some(AgentFailure::SpeaksNoHttp2),
    }
}

/// Sends a TLS ClientHello to an `http` service, which should not understand it.
async fn probe_tls(mut stream: TcpStream, host: String) -> Option<AgentFailure> {
    let name = ServerName::try_from(host).ok()?;
    let mut client = ClientConnection::new(ClientTls::untrusting().ok()?.config, name).ok()?;
    let mut hello = Vec::new();
    client.write_tls(&mut hello).ok()?;
    stream.write_all(&hello).await.ok()?;

    let mut first = [0; 2];
    stream.read_exact(&mut first).await.ok()?;
    is_tls(&first).then_some(AgentFailure::SpeaksTls)
}
