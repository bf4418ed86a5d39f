//! The TCP side of the gossip port.
//!
//! Each connection has one purpose: a memberlist exchange, a pull of missed table updates from a member, or a probe of
//! this node's own address.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use piko_cluster::encoding::{self, MAX_MESSAGE};
use piko_cluster::{IgnoreReason, Message};
use piko_tunnel::io::BoxIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::port::{ERROR_BACKOFF, Port, canonical};
use super::stream::{Stream, read_frame, write_frame};
use super::trust::HandshakeError;

/// Connect timeout. Within one network, connecting takes milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the preamble on an authenticated connection.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a complete pull response, which is at most 64 MiB.
const PULL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a pull request in bytes.
const MAX_PULL_REQUEST: usize = 64;

/// The first byte of the preamble, which gives the connection's purpose.
const MEMBERSHIP: u8 = 1;
const PULL: u8 = 2;
const PROBE: u8 = 3;

impl Port {
    /// Opens an authenticated connection for memberlist.
    pub(super) async fn dial(&self, to: SocketAddr) -> io::Result<Stream> {
        Ok(Stream::new(self.connect(to, MEMBERSHIP).await?, None))
    }

    /// Whether the advertised address leads to another node. A join would find that out too, but displace that node.
    pub(super) async fn is_address_taken(&self) -> bool {
        self.is_probed.store(false, SeqCst);
        // Behind NAT, it may lead nowhere from here.
        let Ok(mut io) = self.connect(self.advertised, PROBE).await else { return false };
        // The acceptor closes the connection once it has read the preamble.
        let _ = timeout(HELLO_TIMEOUT, io.read_u8()).await;
        !self.is_probed.load(SeqCst)
    }

    /// Fetches and applies a member's updates newer than `have`. The data is attributed to the address that was dialed.
    /// Returns `false` if the member closed without responding, as it does for non-members.
    pub(super) async fn pull(&self, from: SocketAddr, epoch: u64, have: u64) -> io::Result<bool> {
        let timed_out =
            || io::Error::new(io::ErrorKind::TimedOut, format!("pull timed out after {PULL_TIMEOUT:?}"));
        timeout(PULL_TIMEOUT, self.pull_all(from, epoch, have)).await.map_err(|_| timed_out())?
    }

    async fn pull_all(&self, from: SocketAddr, epoch: u64, have: u64) -> io::Result<bool> {
        let mut io = self.connect(from, PULL).await?;
        let request = self.encode(&Message::Pull { epoch, have });
        write_frame(&mut io, &request).await?;
        // Bound the total size of the response.
        let mut left = MAX_MESSAGE;
        while let Some(frame) = read_frame(&mut io, left).await? {
            left -= frame.len();
            self.receive_message(from, &frame);
        }
        Ok(left < MAX_MESSAGE)
    }

    async fn connect(&self, to: SocketAddr, purpose: u8) -> io::Result<BoxIo> {
        let timed_out =
            || io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {CONNECT_TIMEOUT:?}"));
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(to)).await.map_err(|_| timed_out())??;
        let dialed = self.link_auth.dial(&to.to_string(), stream).await;
        if matches!(dialed, Err(HandshakeError::WrongSecret | HandshakeError::ExpectsTls)) {
            *self.rejected_by.lock() = Some(to);
        }
        let mut io = dialed.map_err(io::Error::other)?;
        let own = self.advertised.to_string();
        let mut hello = vec![purpose, u8::try_from(own.len()).map_err(io::Error::other)?];
        hello.extend_from_slice(own.as_bytes());
        io.write_all(&hello).await?;
        io.flush().await?;
        Ok(io)
    }

    pub(super) async fn accept(self: Arc<Self>, listener: TcpListener) {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = self.stop.cancelled() => return,
            };
            match accepted {
                Ok((stream, source)) => {
                    let source = canonical(source);
                    let port = self.clone();
                    self.tasks.spawn(async move {
                        let stop = port.stop.clone();
                        tokio::select! {
                            () = port.serve_connection(stream, source) => {}
                            () = stop.cancelled() => {}
                        }
                    });
                }
                Err(e) => {
                    warn!(error = %e, "failed to accept a gossip connection");
                    sleep(ERROR_BACKOFF).await;
                }
            }
        }
    }

    async fn serve_connection(&self, stream: TcpStream, source: SocketAddr) {
        let mut io = match self.link_auth.accept(stream).await {
            Ok(io) => io,
            Err(e) => {
                self.dropped("stranger");
                if self.link_auth.should_log() {
                    warn!(peer.addr = %source, error = %e, "refused a gossip connection");
                }
                return;
            }
        };
        // Acquired after authentication, so that unauthenticated peers cannot use up the permits.
        let Ok(permit) = self.streams.clone().try_acquire_owned() else { return self.dropped("crowded") };
        let Ok(Some((purpose, from))) = timeout(HELLO_TIMEOUT, hello(&mut io)).await else {
            return self.dropped("malformed");
        };
        if purpose == PROBE {
            return self.is_probed.store(true, SeqCst);
        }
        // With a secret, trust the address that the node claims. Without one, it must match the source IP.
        if !self.authenticated && from.ip() != source.ip() {
            return self.dropped("unproved");
        }
        match purpose {
            MEMBERSHIP => {
                let stream = Stream::new(io, Some(permit));
                drop(timeout(HELLO_TIMEOUT, self.queues.connections.0.send(source, stream)).await);
            }
            PULL if self.table.may_be_alive(from) => {
                if let Err(error) = self.serve_pull(&mut io).await {
                    debug!(peer.addr = %from, %error, "failed to send missed table updates");
                }
            }
            PULL => self.dropped(IgnoreReason::NoMember.as_str()),
            _ => self.dropped("malformed"),
        }
    }

    /// Responds to a pull with the updates that the member has missed.
    async fn serve_pull(&self, io: &mut BoxIo) -> io::Result<()> {
        let request = read_frame(io, MAX_PULL_REQUEST).await?;
        let Some(Message::Pull { epoch, have }) = request.as_deref().and_then(encoding::decode) else {
            self.dropped("malformed");
            return Ok(());
        };
        for message in self.table.updates_since(epoch, have) {
            write_frame(io, &self.encode(&message)).await?;
        }
        io.shutdown().await
    }
}

async fn hello(io: &mut BoxIo) -> Option<(u8, SocketAddr)> {
    let mut front = [0; 2];
    io.read_exact(&mut front).await.ok()?;
    let mut addr = vec![0; usize::from(front[1])];
    io.read_exact(&mut addr).await.ok()?;
    Some((front[0], std::str::from_utf8(&addr).ok()?.parse().ok()?))
}
