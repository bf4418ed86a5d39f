//! The task that gives a suspended tunnel or lane a new connection. A silent connection is kept until then, since it may
//! recover first.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use piko_tunnel::liveness::lifecycle::{Event, PINGS_WITH_STREAMS, RESUME_TIMEOUT};
use piko_tunnel::liveness::line::Line;
use piko_tunnel::liveness::state::{CloseReason, Role};
use piko_tunnel::resume::handshake::{Greeting, ResumeRequest, Ticket, UNKNOWN_OWNER, UNKNOWN_TUNNEL};
use piko_tunnel::resume::{Offsets, ResumeHandle};
use piko_tunnel::{SessionError, Settings};
use piko_units::Backoff;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info};

use super::notice::Notice;
use crate::dial::Purpose;
use crate::dial::cluster::Cluster;
use crate::dial::network::probe;
use crate::error::{AgentError, DialError};

/// Delays between attempts while a node that has seen a reset still waits.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// Later delays, which another tunnel's success or a change of the network cuts short.
const LATE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));
/// Timeouts of successive attempts in seconds, beyond their round trips. Four start while a node waits after a reset.
const TIMEOUTS: [u64; 6] = [2, 4, 2, 4, 8, 16];
/// DNS, TCP, a proxy, TLS and the upgrade, for both transports.
const ROUND_TRIPS: u32 = 10;
/// Limits the handshakes if a load balancer closes every connection at once.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// PINGs are twice as frequent for this long after a client's last bytes, since somebody would notice a pause.
const INTERACTIVE: Duration = Duration::from_secs(30);

pub(super) struct Resumer {
    pub(super) cluster: Arc<Cluster>,
    pub(super) ticket: Ticket,
    pub(super) handle: ResumeHandle,
    pub(super) line: Arc<Line>,
    /// The address of the node, or of the load balancer in front of it.
    pub(super) addr: SocketAddr,
    /// See `AgentSession::watch_streams`.
    pub(super) bytes_read: Box<dyn Fn() -> Option<u64> + Send + Sync>,
    /// For a lane, the line of its tunnel.
    pub(super) tunnel: Option<Arc<Line>>,
    pub(super) notices: mpsc::Sender<Notice>,
    pub(super) attempts: u64,
}

impl Resumer {
    pub(super) fn spawn(self, settings: &Settings) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(tokio::spawn(self.run(settings.ping_interval / PINGS_WITH_STREAMS)))
    }

    async fn run(mut self, ping_interval: Duration) {
        let (line, mut changes) = (self.line.clone(), self.cluster.path_changes.subscribe());
        let (mut bytes_read, mut read_at) = (0, Instant::now());
        loop {
            tokio::select! {
                () = line.until(|line| line.link().is_down()) => {}
                () = sleep(if read_at.elapsed() < INTERACTIVE { ping_interval / 2 } else { ping_interval }) => {
                    if let Some(bytes) = (self.bytes_read)() {
                        line.send(Event::Ping);
                        if std::mem::replace(&mut bytes_read, bytes) != bytes {
                            read_at = Instant::now();
                        }
                    }
                }
                // The supervisor probes the tunnels.
                _ = changes.changed(), if self.tunnel.is_some() => probe(&line),
            }
            if !line.link().is_down() {
                continue;
            }
            let outcome = tokio::select! {
                biased;
                () = line.until(|line| !line.link().is_down()) => continue,
                // Boxed to keep an idle tunnel small.
                outcome = Box::pin(self.resume(ping_interval + RESUME_TIMEOUT)) => outcome,
            };
            match outcome {
                Ok(()) if self.tunnel.is_some() => debug!(node.id = self.ticket.owner, "lane resumed"),
                Ok(()) => {
                    info!(node.id = self.ticket.owner, "tunnel resumed");
                    // Idle lanes have probably lost their connections too.
                    self.cluster.path_changes.send_replace(());
                }
                Err(error) => {
                    if self.tunnel.is_none() {
                        info!(node.id = self.ticket.owner, %error, "tunnel cannot be resumed");
                    }
                    return self.line.close(CloseReason::Gone);
                }
            }
            changes.mark_unchanged();
            sleep(MIN_INTERVAL).await;
        }
    }

    /// Retries until the tunnel is resumed or certainly gone. A node waits for `patience` after a reset.
    async fn resume(&mut self, patience: Duration) -> Result<(), AgentError> {
        let (mut backoff, mut late_backoff, mut timeouts) = (BACKOFF, LATE_BACKOFF, 0);
        let (mut since, mut refused_since) = (Instant::now(), None);
        let mut changes = self.cluster.path_changes.subscribe();
        loop {
            let handshake = ROUND_TRIPS * self.line.min_rtt();
            let limit = Duration::from_secs(TIMEOUTS[timeouts % TIMEOUTS.len()]);
            // An attempt that is overdue after a change has probably lost its first packets.
            let overdue = async {
                let earliest = sleep(handshake + Duration::from_millis(500));
                let _ = changes.changed().await;
                earliest.await;
            };
            let error = tokio::select! {
                attempt = timeout(handshake + limit, self.attempt()) => match attempt {
                    Ok(Ok(())) => return Ok(()),
                    Ok(Err(error)) => error,
                    Err(_) => {
                        (timeouts, refused_since) = (timeouts + 1, None);
                        continue;
                    }
                },
                () = overdue => {
                    since = Instant::now();
                    continue;
                }
            };
            debug!(node.id = self.ticket.owner, %error, "failed to resume");
            let verdict = Verdict::of(&error, self.line.is_disconnected());
            refused_since = (verdict == Verdict::Refused).then(|| refused_since.unwrap_or_else(Instant::now));
            if verdict == Verdict::Gone || refused_since.is_some_and(|since| since.elapsed() > patience) {
                return Err(error);
            }
            let is_early = refused_since.unwrap_or(since).elapsed() <= patience;
            if timeout(if is_early { backoff.pause() } else { late_backoff.pause() }, changes.changed())
                .await
                .is_ok()
            {
                since = Instant::now();
            }
        }
    }

    async fn attempt(&mut self) -> Result<(), AgentError> {
        self.attempts += 1;
        let request = ResumeRequest::new(self.ticket.clone(), self.attempts, self.handle.received());
        let (connection, greeting) =
            self.cluster.dial_resumable(&Purpose::Resume(self.addr), request.headers()).await?;
        let Some(Greeting::Resumed { received, replace }) = greeting else {
            return Err(SessionError::Closed.into());
        };
        if replace {
            match self.tunnel {
                Some(_) => self.line.advance(Role::Finishing),
                None => drop(self.notices.send(Notice::Replace).await),
            }
        }
        let resumed =
            self.handle.resume(connection.io, Offsets::new(request.attempt, received, request.received));
        resumed.map(drop).map_err(|_| SessionError::Closed.into())
    }
}

/// What a failed attempt says about the tunnel.
#[derive(PartialEq)]
enum Verdict {
    Gone,
    /// The network works, so the node has seen the connection end, or is dead.
    Refused,
    Unknown,
}

impl Verdict {
    fn of(error: &AgentError, is_disconnected: bool) -> Verdict {
        let AgentError::Dial(error) = error else { return Verdict::Unknown };
        match error {
            // Only the owner knows that a silent connection will not recover.
            _ if !is_disconnected && error.code() != UNKNOWN_TUNNEL => Verdict::Unknown,
            _ if [UNKNOWN_TUNNEL, UNKNOWN_OWNER].contains(&error.code()) => Verdict::Gone,
            DialError::Refused { status: StatusCode::UNAUTHORIZED, by_node: true, .. } => Verdict::Gone,
            DialError::Refused { status, by_node, .. }
                if *by_node || matches!(status.as_u16(), 502..=504) =>
            {
                Verdict::Refused
            }
            DialError::Http(..) => Verdict::Refused,
            DialError::Connect(_, error) => match error.kind() {
                ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof => {
                    Verdict::Refused
                }
                _ => Verdict::Unknown,
            },
            _ => Verdict::Unknown,
        }
    }
}
