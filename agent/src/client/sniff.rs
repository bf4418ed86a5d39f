//! Tells a service that speaks another protocol, and hangs up without a word on a request, from one that failed.

use std::time::Duration;

use parking_lot::Mutex;
use piko_net::tls::ClientTls;
use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

use super::connect::Connector;
use super::error::{Failure, is_http2, is_tls};

/// A service is greeted once in this time, however often it hangs up.
const SNIFF_INTERVAL: Duration = Duration::from_secs(60);
/// How long it may take: a client waits for it.
const SNIFF_TIMEOUT: Duration = Duration::from_secs(1);
/// How HTTP/2 begins (RFC 9113, section 3.4), with SETTINGS that change nothing.
const H2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// What a service said to a greeting, and when.
#[derive(Default)]
pub(crate) struct ProtocolSniffer(Mutex<Option<(Instant, Option<Failure>)>>);

impl ProtocolSniffer {
    /// What is wrong with the service's address, by its answer to a greeting. From memory, if it was greeted within the
    /// last minute.
    pub(crate) async fn sniff(&self, connector: &Connector) -> Option<Failure> {
        let now = Instant::now();
        {
            let mut last = self.0.lock();
            if let Some((at, result)) = *last
                && now < at + SNIFF_INTERVAL
            {
                return result;
            }
            // Whoever comes meanwhile does not greet it, too.
            *last = Some((now, None));
        }
        let result = timeout(SNIFF_TIMEOUT, probe(connector)).await.ok().flatten();
        *self.0.lock() = Some((now, result));
        result
    }
}

/// By TLS, where it was asked by HTTP/1.1; else by HTTP/2 once more, as only its first bytes say what it speaks.
async fn probe(connector: &Connector) -> Option<Failure> {
    let (mut stream, host) = connector.without_tls().await?;
    if connector.prior_knowledge {
        stream.write_all(H2_PREFACE).await.ok()?;
        let mut first = Vec::new();
        // Some hang up instead of an answer.
        let _ = stream.take(9).read_to_end(&mut first).await;
        return match &first[..] {
            first if is_http2(first) => None,
            first if is_tls(first) => Some(Failure::SpeaksTls),
            _ => Some(Failure::SpeaksNoHttp2),
        };
    }
    let name = ServerName::try_from(host).ok()?;
    let mut client = ClientConnection::new(ClientTls::untrusting().ok()?.config, name).ok()?;
    let mut hello = Vec::new();
    client.write_tls(&mut hello).ok()?;
    stream.write_all(&hello).await.ok()?;
    let mut first = [0; 2];
    stream.read_exact(&mut first).await.ok()?;
    is_tls(&first).then_some(Failure::SpeaksTls)
}
