//! Protocol detection for a service that closes connections without responding, to tell a wrong scheme from a failure.

use std::time::Duration;

use parking_lot::Mutex;
use piko_net::tls::ClientTls;
use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

use super::connect::Connector;
use super::error::{AgentFailure, is_http2, is_tls};

/// Minimum interval between probes of one service.
const SNIFF_INTERVAL: Duration = Duration::from_secs(60);
/// Short, because a client is waiting for the result.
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
            // Keeps concurrent requests from probing too.
            *last = Some((now, None));
        }
        let result = timeout(SNIFF_TIMEOUT, probe(connector)).await.ok().flatten();
        *self.0.lock() = Some((now, result));
        result
    }
}

/// Sends a TLS ClientHello to an `http` service, or the HTTP/2 preface to an `h2c` one, and inspects the first bytes
/// returned.
async fn probe(connector: &Connector) -> Option<AgentFailure> {
    let (mut stream, host) = connector.without_tls().await?;
    if connector.prior_knowledge {
        stream.write_all(H2_PREFACE).await.ok()?;
        let mut first = Vec::new();
        // Some services close the connection instead of responding.
        let _ = stream.take(9).read_to_end(&mut first).await;
        return match &first[..] {
            first if is_http2(first) => None,
            first if is_tls(first) => Some(AgentFailure::SpeaksTls),
            _ => Some(AgentFailure::SpeaksNoHttp2),
        };
    }
    let name = ServerName::try_from(host).ok()?;
    let mut client = ClientConnection::new(ClientTls::untrusting().ok()?.config, name).ok()?;
    let mut hello = Vec::new();
    client.write_tls(&mut hello).ok()?;
    stream.write_all(&hello).await.ok()?;
    let mut first = [0; 2];
    stream.read_exact(&mut first).await.ok()?;
    is_tls(&first).then_some(AgentFailure::SpeaksTls)
}
