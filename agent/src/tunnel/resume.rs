//! The task that gives a suspended tunnel or lane a new connection. A silent connection is kept until then, since it may
//! recover first, unless a connection limit needs its place. The node usually closes its side soon after it suspends.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use piko_tunnel::liveness::lifecycle::{Event, PINGS_WITH_STREAMS, RESUME_TIMEOUT};
use piko_tunnel::liveness::state::{CloseReason, Link, Role};
use piko_tunnel::resume::handshake::{
    Greeting, RESUME_REFUSED, ResumeRequest, Ticket, UNKNOWN_OWNER, UNKNOWN_TUNNEL,
};
use piko_tunnel::resume::{Offsets, ResumeHandle};
use piko_tunnel::{SessionError, Settings};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info};

use super::notice::Notice;
use super::plan::Resumption;
use crate::dial::Purpose;
use crate::dial::cluster::Cluster;
use crate::dial::connections::Session;
use crate::dial::network::probe;
use crate::error::{AgentError, DialError};

/// The delays of successive hedges, in seconds. An attempt has as long as a new tunnel's. Each time it has taken one of
/// these delays beyond its round trips, a second attempt starts beside it, in case it has lost its first packets.
const HEDGE_DELAYS: [u64; 3] = [2, 4, 2];
/// The delay of a hedge after a change of the network, in place of [`HEDGE_DELAYS`].
const HEDGE_AFTER_CHANGE: Duration = Duration::from_millis(500);
/// If `connect.max_connections` allows no second attempt, the first is replaced after this long, while the node still waits.
const REPLACE_AFTER: Duration = Duration::from_secs(6);
/// The round trips of one attempt: DNS, TCP, a proxy, TLS and the upgrade, for both transports.
const ROUND_TRIPS: u32 = 10;
/// The pause after a resumption, which limits the handshakes if a load balancer closes every connection at once.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// PINGs are twice as frequent for this long after a client's last bytes, since somebody would notice a pause.
const INTERACTIVE: Duration = Duration::from_secs(30);

/// The state of the task that resumes one tunnel or lane.
pub(super) struct Resumer {
    pub(super) cluster: Arc<Cluster>,
    pub(super) ticket: Ticket,
    pub(super) handle: ResumeHandle,
    pub(super) session: Arc<Session>,
    /// The address of the node, or of the load balancer in front of it.
    pub(super) addr: SocketAddr,
    pub(super) notices: mpsc::Sender<Notice>,
}

impl Resumer {
    pub(super) fn spawn(self, settings: &Settings) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(tokio::spawn(self.run(settings.ping_interval / PINGS_WITH_STREAMS)))
    }

    /// Resumes the session each time its link goes down, and closes it once that fails.
    async fn run(self, ping_interval: Duration) {
        let mut attempt = 0;
        let node_id = &self.ticket.owner;
        loop {
            tokio::select! {
                () = self.session.line.until(|line| line.link().is_down()) => {}
                () = self.ping(ping_interval) => {}
            }
            let outcome = tokio::select! {
                biased;
                () = self.session.line.until(|line| !line.link().is_down()) => continue,
                // The future is boxed to keep an idle tunnel small.
                outcome = Box::pin(self.resume(&mut attempt, ping_interval + RESUME_TIMEOUT)) => outcome,
            };

            match (&outcome, &self.session.tunnel) {
                (Ok(()), None) => {
                    info!(node.id = node_id, "tunnel resumed");
                    // Idle lanes have probably lost their connections too.
                    self.cluster.path_changes.send_replace(());
                }
                (Err(error), None) => info!(node.id = node_id, %error, "tunnel cannot be resumed"),
                (Ok(()), Some(_)) => debug!(node.id = node_id, "lane resumed"),
                (Err(error), Some(_)) => debug!(node.id = node_id, %error, "lane cannot be resumed"),
            }
            if outcome.is_err() {
                return self.session.line.close(CloseReason::Gone);
            }
            sleep(MIN_INTERVAL).await;
        }
    }

    /// Pings while streams depend on the session. Never returns.
    async fn ping(&self, interval: Duration) {
        let mut changes = self.cluster.path_changes.subscribe();
        let mut bytes_read = 0;
        let mut read_at = Instant::now();
        loop {
            tokio::select! {
                () = sleep(if read_at.elapsed() < INTERACTIVE { interval / 2 } else { interval }) => {
                    if self.has_dependent_streams() {
                        self.session.line.send(Event::Ping);
                    }
                    if let Some(bytes) = (self.session.bytes_read)().filter(|bytes| *bytes != bytes_read) {
                        bytes_read = bytes;
                        read_at = Instant::now();
                    }
                }
                // Only lanes are probed here, since the supervisor probes the tunnels.
                _ = changes.changed(), if self.session.tunnel.is_some() => {
                    if self.session.line.link().is_up() {
                        probe(&self.session.line);
                    }
                }
            }
        }
    }

    /// Retries until the session is resumed or certainly gone. A node waits for `node_timeout` after a reset.
    async fn resume(&self, attempt: &mut u64, node_timeout: Duration) -> Result<(), AgentError> {
        self.cluster.retries.reset();
        *attempt += 1;
        if !self.session.delivery.is_pending() {
            self.after_tunnel().await;
        }

        let mut refused_since = None;
        let mut has_reported_refusal = false;
        let mut is_owner_missing = false;
        let mut replace_at = Some(Instant::now() + REPLACE_AFTER);
        loop {
            let mut changes = self.cluster.path_changes.subscribe();
            // The agents of a lost node all dial at once. Its peers are then slow, and hedges would keep them overloaded.
            let may_hedge = !is_owner_missing && !self.was_closed_while_idle();
            let error = tokio::select! {
                result = self.hedged(*attempt, may_hedge) => match result {
                    Ok(()) => return Ok(()),
                    Err(error) => error,
                },
                () = self.stuck_at_limit(&mut replace_at) => {
                    *attempt += 1;
                    continue;
                }
            };
            debug!(node.id = self.ticket.owner, %error, "failed to resume");

            let verdict = Verdict::of(&error);
            is_owner_missing = reports_missing_owner(&error);
            if self.should_give_up(verdict, is_owner_missing, &mut refused_since, node_timeout) {
                return Err(error);
            }

            match verdict {
                Verdict::Superseded => *attempt += 1,
                Verdict::Refused if !has_reported_refusal => {
                    has_reported_refusal = true;
                    let _ = self.notices.try_send(Notice::Reached(Resumption::Refused));
                }
                Verdict::Limited => {
                    // The silent connection may be what fills the limit.
                    self.handle.release();
                    if self.session.line.has_unproven_resumption() {
                        // The next free connection goes to a new tunnel, since this session may break it again.
                        let _ = timeout(node_timeout, changes.changed()).await;
                    }
                }
                _ => {}
            }

            let has_tunnel_recovered = self.after_tunnel().await;
            if !has_tunnel_recovered {
                tokio::select! {
                    () = self.cluster.retries.wait() => {}
                    _ = changes.changed() => {}
                }
            }
        }
    }

    /// Decides whether the session is gone after a failed attempt. Records the time of the first refusal in
    /// `refused_since`.
    fn should_give_up(
        &self,
        verdict: Verdict,
        is_owner_missing: bool,
        refused_since: &mut Option<Instant>,
        node_timeout: Duration,
    ) -> bool {
        let Session { line, tunnel, .. } = &*self.session;
        let is_refused = match verdict {
            Verdict::Gone => return true,
            Verdict::Refused => true,
            // A firewall may refuse on the agent's side, while the node sees only silence and waits much longer.
            Verdict::NotListening => self.handle.was_closed() || self.addr.ip().is_loopback(),
            Verdict::Limited => self.handle.was_closed(),
            Verdict::Superseded | Verdict::Unknown => false,
        };
        if is_refused && refused_since.is_none() {
            *refused_since = Some(Instant::now());
        }

        let is_late = is_refused && refused_since.is_some_and(|since| since.elapsed() > node_timeout);
        let is_orphan = is_refused
            && tunnel.as_ref().is_some_and(|tunnel| tunnel.link() == Link::Closed(CloseReason::Gone));
        // The owner has almost certainly exited, and no stream is left that would justify a retry.
        let is_futile = is_owner_missing && self.was_closed_while_idle();
        // Only the owner knows that a silent connection will not recover.
        is_orphan || is_futile || (is_late && line.is_disconnected())
    }

    /// Whether the peer has closed a connection on which no stream depends. A node keeps such a tunnel only briefly.
    fn was_closed_while_idle(&self) -> bool {
        self.handle.was_closed() && !self.has_dependent_streams()
    }

    /// Whether streams are open, or the node lacks their last bytes. The streams of a tunnel's lanes count too, since
    /// a lane gets no new work without its tunnel.
    fn has_dependent_streams(&self) -> bool {
        let depends =
            |session: &Session| session.is_part_of(&self.session.line) && session.delivery.is_pending();
        self.cluster.connections.any(depends)
    }

    /// Completes when an attempt is overdue and no other may start beside it: once at `deadline`, and after each change
    /// of the network.
    async fn stuck_at_limit(&self, deadline: &mut Option<Instant>) {
        let mut changes = self.cluster.path_changes.subscribe();
        let handshake = ROUND_TRIPS * self.session.line.min_rtt() + HEDGE_AFTER_CHANGE;
        let earliest = Instant::now() + handshake;
        loop {
            tokio::select! {
                () = sleep_until(deadline.map_or(earliest, |at| at.max(earliest))), if deadline.is_some() => *deadline = None,
                _ = changes.changed() => sleep(handshake).await,
            }
            if self.cluster.connections.spare().is_none() {
                return;
            }
        }
    }

    /// Holds a lane back while its tunnel is down too, since the tunnel's attempts serve both. Returns whether it has
    /// waited and the tunnel has come back.
    async fn after_tunnel(&self) -> bool {
        let Some(tunnel) = self.session.tunnel.as_ref().filter(|tunnel| tunnel.link().is_down()) else {
            return false;
        };
        tunnel.until(|tunnel| !tunnel.link().is_down()).await;
        !tunnel.link().is_closed()
    }

    /// Makes an attempt, and while that is overdue, others beside it. Without `may_hedge`, only a change of the network
    /// makes it overdue.
    async fn hedged(&self, attempt: u64, may_hedge: bool) -> Result<(), AgentError> {
        // A silent connection holds the session's permit, so the attempt needs a spare one, or else that connection
        // must go.
        let spare = if self.handle.is_connected() { self.cluster.connections.spare() } else { None };
        if spare.is_none() {
            self.handle.release();
        }

        let hedges = async {
            let mut delays = HEDGE_DELAYS.into_iter().cycle().map(Duration::from_secs);
            let mut overdue = || {
                let delay = if may_hedge { delays.next() } else { None };
                Box::pin(self.overdue(delay))
            };
            overdue().await;
            loop {
                self.after_tunnel().await;
                let mut next = overdue();
                let Some(_permit) = self.cluster.connections.spare() else {
                    next.await;
                    continue;
                };
                tokio::select! {
                    result = self.attempt(attempt) => match result {
                        // The hedge may have failed only because the first attempt was in its way.
                        Err(error) if matches!(Verdict::of(&error), Verdict::Limited | Verdict::NotListening | Verdict::Unknown) => next.await,
                        result => return result,
                    },
                    () = &mut next => {}
                }
            }
        };
        tokio::select! {
            biased;
            result = self.attempt(attempt) => result,
            result = hedges => result,
        }
    }

    /// Waits until an attempt that starts now is overdue: `delay` after its round trips, or sooner if the network
    /// changes. Without a `delay`, only a change of the network ends the wait.
    async fn overdue(&self, delay: Option<Duration>) {
        let handshake = ROUND_TRIPS * self.session.line.min_rtt();
        let mut changes = self.cluster.path_changes.subscribe();
        tokio::select! {
            () = sleep(handshake + delay.unwrap_or_default()), if delay.is_some() => {}
            _ = async { tokio::join!(changes.changed(), sleep(handshake + HEDGE_AFTER_CHANGE)) } => {}
        }
    }

    /// Makes one attempt, and moves the session to the new connection if the node accepts it.
    async fn attempt(&self, attempt: u64) -> Result<(), AgentError> {
        let request = ResumeRequest::new(self.ticket.clone(), attempt, self.handle.received());
        // The 101 is reported without waiting for the greeting, which may share a packet with bytes that the path
        // blocks.
        let reached = || drop(self.notices.try_send(Notice::Reached(Resumption::Accepted)));
        let (connection, greeting) =
            self.cluster.dial_resumable(&Purpose::Resume(self.addr), request.headers(), reached).await?;
        let Some(Greeting::Resumed { received, replace, may_serve }) = greeting else {
            return Err(SessionError::Closed.into());
        };

        if replace {
            if self.session.tunnel.is_some() {
                // A lane only finishes its streams, whereas the supervisor decides about a tunnel.
                self.session.line.advance(Role::Finishing);
            } else {
                let _ = self.notices.send(Notice::Moved { may_serve }).await;
            }
        }

        let resumed = self.handle.resume(connection.io, Offsets::new(attempt, received, request.received));
        resumed.map(drop).map_err(|_| SessionError::Closed.into())
    }
}

/// Whether another node has responded that it does not know the owner, or cannot reach it.
fn reports_missing_owner(error: &AgentError) -> bool {
    let AgentError::Dial(error) = error else { return false };
    error.code() == UNKNOWN_OWNER
        || matches!(error, DialError::Refused { by_node: true, status: StatusCode::BAD_GATEWAY, .. })
}

/// What a failed attempt says about the session.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Verdict {
    /// The owner no longer has the session.
    Gone,
    /// An attempt with this number has won, but its response was lost.
    Superseded,
    /// A node refuses the token, or cannot find the owner.
    Refused,
    /// Something on the way refuses further connections, as at a connection limit.
    Limited,
    /// The port is closed, or a load balancer finds it so.
    NotListening,
    /// The failure says nothing about the session.
    Unknown,
}

impl Verdict {
    pub(crate) fn of(error: &AgentError) -> Verdict {
        let AgentError::Dial(error) = error else { return Verdict::Unknown };
        match error {
            _ if error.code() == UNKNOWN_TUNNEL => Verdict::Gone,
            _ if error.code() == RESUME_REFUSED => Verdict::Superseded,
            _ if error.code().starts_with("too_many_connections") => Verdict::Limited,
            // The node is starting or draining.
            DialError::Refused { by_node: true, status: StatusCode::SERVICE_UNAVAILABLE, .. } => {
                Verdict::Unknown
            }
            DialError::Refused { by_node: true, .. } => Verdict::Refused,
            DialError::Refused { status, .. } if matches!(status.as_u16(), 403 | 429 | 503) => {
                Verdict::Limited
            }
            DialError::Refused { status, .. } if matches!(status.as_u16(), 502 | 504) => {
                Verdict::NotListening
            }
            DialError::Http(..) => Verdict::Limited,
            DialError::Connect(_, error) => match error.kind() {
                ErrorKind::ConnectionRefused => Verdict::NotListening,
                ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof | ErrorKind::QuotaExceeded => {
                    Verdict::Limited
                }
                _ => Verdict::Unknown,
            },
            _ => Verdict::Unknown,
        }
    }
}
