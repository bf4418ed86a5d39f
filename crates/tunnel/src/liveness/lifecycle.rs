//! The transitions and deadlines of a connection, at either end. There is no I/O here: events and time go in, and the
//! state, PINGs and the next deadline come out.
//!
//! ```text
//!  Healthy ⇄ Suspect ── PING timeout ──► Suspended ── session_timeout ──────► Closed
//!     ▲                        data, resumed │ ▲ PING timeout                   ▲ ▲
//!     │                                      ▼ │                                │ │
//!     └──── a PING crosses the backlog ── Unproven ── resumed without progress ─┘ │
//!                                            ▲ resumed                            │
//!  any state ── the connection ends ───► Disconnected ── not resumed in time ─────┘
//! ```
//! On an idle connection the two ends take turns, so one PING per interval serves both.

use std::time::Duration;

use tokio::time::Instant;

use super::ping_timeout::PingTimeout;
use super::state::{CloseReason, Link, Role};
use crate::Settings;

/// How long a request waits on a silent tunnel before a PING is sent. Healthy services can be this slow too, but the
/// check costs only two small frames.
pub const PING_AFTER: Duration = Duration::from_secs(1);
/// How long the PING for a waiting request may take before the link is suspect. That is longer than any round trip on
/// Earth, including satellite links.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);
/// A gap of this length in the received data is a silence. After a shorter one, the node has not retried any request.
pub const SILENCE: Duration = Duration::from_secs(1);
/// With open streams, the agent of a resumable tunnel pings this many times per interval. A NAT may reset only the
/// node's side, and the agent has to notice while the node still waits.
pub const PINGS_WITH_STREAMS: u32 = 4;
/// How long a node waits after a reset or an end of file, beyond the time between the PINGs of [`PINGS_WITH_STREAMS`].
/// By default the two add up to 10 s. It covers a PING timeout and a handshake, or a load balancer's restart. A killed
/// agent's streams hang this long.
pub const RESUME_TIMEOUT: Duration = Duration::from_millis(7_500);
/// How long a node waits for a resumption if the tunnel has nothing to finish.
pub const IDLE_RESUME_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node keeps the socket of a suspended connection that can be resumed. A load balancer counts it against
/// the agent's connection limit. A node that was frozen reads its sockets first.
pub const RELEASE_AFTER: Duration = Duration::from_secs(1);
/// The number of consecutive resumptions without progress at which the session closes.
const MAX_STALLED_RESUMPTIONS: u8 = 3;
/// An agent resumes a tunnel and reports it as suspended at the same time. The report may arrive this much later.
const STALE_REPORT: Duration = Duration::from_secs(2);
/// The interval between heartbeats on a suspended connection, which keep a load balancer from closing it as idle.
const SUSPENDED_HEARTBEAT: Duration = Duration::from_secs(20);
/// The time for which received bytes postpone a probe's deadline. They do not satisfy the probe, because after a sleep
/// they may be old ones from the socket's buffer.
const PROBE_EXTENSION: Duration = Duration::from_secs(1);
/// The size of a PING frame, in bytes.
const PING_BYTES: u64 = 17;
/// The end whose turn it is pings this fraction of the interval early, so that its PING arrives in time.
const LEAD: u32 = 32;
/// The round trips that an acknowledgment may take. A full queue drops packets, and a retransmission waits up to three.
const RTT_ALLOWANCE: u32 = 5;
/// The longest wait for an acknowledgment that [`RTT_ALLOWANCE`] can cause.
const MAX_RTT_ALLOWANCE: Duration = Duration::from_secs(30);

/// What the users of a connection report.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Event {
    /// Sends a PING with the usual timeout, unless one is outstanding.
    Ping,
    /// Sends a PING, and suspends the link unless something arrives within this time.
    Probe(Duration),
    /// The agent reports the tunnel as suspended. If it works after all, it is back within a round trip.
    ReportedSuspended,
    /// A process with the agent's instance name has started. That is a clone if the agent still responds.
    InstanceStarted,
    /// The connection has ended. The session waits this long for another.
    ConnectionLost(Duration),
    /// The session has a new connection.
    Resumed {
        /// Whether the previous one delivered any of the backlog.
        has_progressed: bool,
    },
    /// Advances the role, unless it is already there or beyond.
    Advance(Role),
    /// Ends the session, and resets its streams.
    Close(CloseReason),
}

/// A connection's totals.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counters {
    pub(crate) received: u64,
    /// How often a full socket has become writable again. Other successful writes may just fill the local buffer.
    pub(crate) drained: u64,
    pub(crate) requests: u64,
    /// Whether a request waits for its response head.
    pub(crate) is_waiting: bool,
}

/// A PING that was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SentPing {
    pub(crate) at: Instant,
    /// The bytes received before it was sent.
    pub(crate) received: u64,
    /// Whether the PING was outstanding in an outage, so its acknowledgment may precede the rest of the backlog.
    pub(crate) is_stale: bool,
}

/// The state machine of one connection.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    link: Link,
    role: Role,
    interval: Duration,
    session_timeout: Duration,
    timeout: PingTimeout,
    /// The outstanding PING. h2 allows only one at a time.
    pending: Option<SentPing>,
    /// When the next PING is due, or on a suspended link the next heartbeat.
    next_ping: Instant,
    /// The deadline of an [`Event::Probe`] that has not been acknowledged.
    probe: Option<Instant>,
    received: u64,
    received_at: Instant,
    /// The value of `received` at the last acknowledgment.
    received_at_pong: u64,
    /// The last two round trips, in milliseconds. The shorter one counts, since a single long one may have been an
    /// outage.
    rtts: [u16; 2],
    requests: u64,
    /// The time since which at least one request has been waiting.
    waiting_since: Option<Instant>,
    /// [`PING_AFTER`] doubles with each PING for the same requests, since a service may hold those for minutes.
    doublings: u8,
    stalled_resumptions: u8,
    pub(super) resumed_at: Option<Instant>,
    /// The time of the last [`Event::InstanceStarted`], until the agent acknowledges a later PING.
    restarted_at: Option<Instant>,
    pub(super) min_rtt: Option<Duration>,
    /// When the last acknowledged PING was sent.
    pub(super) acknowledged: Option<Instant>,
    /// When the session began, was resumed, or last received data after a [`SILENCE`].
    pub(super) silence_end: Instant,
}

impl Lifecycle {
    pub(crate) fn new(settings: &Settings, now: Instant) -> Lifecycle {
        Lifecycle {
            link: Link::Healthy,
            role: Role::Registering,
            interval: settings.ping_interval,
            session_timeout: settings.session_timeout,
            timeout: PingTimeout::new(settings.ping_timeout, now),
            pending: None,
            next_ping: now + settings.ping_interval,
            probe: None,
            received: 0,
            received_at: now,
            received_at_pong: 0,
            rtts: [0; 2],
            requests: 0,
            waiting_since: None,
            doublings: 0,
            stalled_resumptions: 0,
            resumed_at: None,
            restarted_at: None,
            min_rtt: None,
            acknowledged: None,
            silence_end: now,
        }
    }

    pub(crate) fn link(&self) -> Link {
        self.link
    }

    pub(crate) fn role(&self) -> Role {
        self.role
    }

    pub(crate) fn pending(&self) -> Option<SentPing> {
        self.pending
    }

    /// Returns how long a node waits for a lost connection to be resumed.
    pub(crate) fn resume_timeout(&self) -> Duration {
        self.session_timeout.min(self.interval / PINGS_WITH_STREAMS + RESUME_TIMEOUT)
    }

    /// Returns the silence after which the session closes.
    pub(crate) fn max_silence(&self) -> Duration {
        self.timeout.timeout() + self.session_timeout
    }

    pub(crate) fn record_rtt(&mut self, rtt: Duration) {
        self.min_rtt = Some(self.min_rtt.map_or(rtt, |min| min.min(rtt)));
    }

    pub(crate) fn handle_event(&mut self, event: Event, now: Instant) {
        match event {
            Event::Advance(role) => self.role = self.role.max(role),
            _ if self.link.is_closed() => {}
            Event::Ping if self.pending.is_some() => {}
            Event::Ping => self.next_ping = self.next_ping.min(now),
            Event::Probe(_) if self.link.is_down() => {}
            Event::Probe(timeout) => {
                self.probe = Some(now + timeout);
                self.next_ping = now;
            }
            Event::ReportedSuspended if self.resumed_at.is_some_and(|at| now - at <= STALE_REPORT) => {}
            Event::ReportedSuspended => self.handle_event(Event::Probe(Duration::ZERO), now),
            Event::InstanceStarted if self.link.is_down() => self.link = Link::Closed(CloseReason::Restarted),
            Event::InstanceStarted => {
                self.restarted_at = Some(now);
                self.next_ping = now;
            }
            Event::ConnectionLost(timeout) => self.go_down(Link::Disconnected { until: now + timeout }),
            Event::Resumed { has_progressed } => {
                self.stalled_resumptions = if has_progressed { 0 } else { self.stalled_resumptions + 1 };
                if let Some(ping) = &mut self.pending {
                    ping.is_stale = true;
                }
                self.probe = None;
                self.resumed_at = Some(now);
                self.silence_end = now;
                self.next_ping = now;
                self.link = match self.stalled_resumptions {
                    MAX_STALLED_RESUMPTIONS.. => Link::Closed(CloseReason::NoProgress),
                    _ => Link::Unproven { since: now },
                };
            }
            Event::Close(reason) => self.link = Link::Closed(reason),
        }
    }

    /// Enters a state that needs a new connection, or closes the link if the agent has restarted and so will bring
    /// none.
    fn go_down(&mut self, link: Link) {
        self.probe = None;
        self.link = if self.restarted_at.is_some() { Link::Closed(CloseReason::Restarted) } else { link };
    }

    /// Updates the state with the connection's totals. Call it before and after each poll of the connection.
    pub(crate) fn observe(&mut self, counters: Counters, now: Instant) {
        self.timeout.observe(counters.received + counters.drained, now);
        if std::mem::replace(&mut self.requests, counters.requests) != counters.requests {
            self.doublings = 0;
        }
        self.waiting_since = counters.is_waiting.then(|| self.waiting_since.unwrap_or(now));
        if std::mem::replace(&mut self.received, counters.received) != counters.received {
            self.handle_data(now);
        }
    }

    pub(super) fn is_silent(&self, now: Instant) -> bool {
        now >= self.received_at + SILENCE
    }

    fn handle_data(&mut self, now: Instant) {
        let was_silent = self.is_silent(now);
        let previous = std::mem::replace(&mut self.received_at, now);
        if was_silent {
            self.silence_end = now;
            let outage = SILENCE + self.usual_rtt();
            if let Some(ping) = &mut self.pending {
                ping.is_stale |= now - previous.max(ping.at) >= outage;
            }
        }
        self.probe = self.probe.map(|_| now + PROBE_EXTENSION);
        // If only the peer's PING has arrived since the last acknowledgment, it is this end's turn next.
        if self.received == self.received_at_pong + PING_BYTES && self.next_ping > now {
            self.next_ping = now + self.interval - self.interval / LEAD;
        }
        match self.link {
            Link::Suspect => self.link = Link::Healthy,
            Link::Suspended { .. } => self.link = Link::Unproven { since: now },
            _ => {}
        }
    }

    /// Records the acknowledgment of the outstanding PING, and returns that PING.
    pub(crate) fn handle_pong(&mut self, now: Instant) -> Option<SentPing> {
        let ping = self.pending.take()?;
        self.rtts = [self.rtts[1], u16::try_from((now - ping.at).as_millis()).unwrap_or(u16::MAX)];
        self.record_rtt(now - ping.at);
        self.probe = None;
        self.acknowledged = Some(ping.at);
        self.received_at_pong = self.received;
        self.restarted_at.take_if(|at| ping.at >= *at);
        if matches!(self.link, Link::Unproven { .. }) && !ping.is_stale {
            self.link = Link::Healthy;
            self.stalled_resumptions = 0;
        }
        self.next_ping = match self.link.is_suspended() || self.restarted_at.is_some() {
            true => now,
            // The jitter separates two ends that have pinged at the same time.
            false => now + self.interval + (self.interval / LEAD).mul_f32(rand::random::<f32>() * 2.0),
        };
        Some(ping)
    }

    /// Applies the deadlines that have passed.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.failure_deadline().is_some_and(|deadline| now >= deadline) {
            match self.link {
                Link::Disconnected { .. } => self.link = Link::Closed(CloseReason::NotResumed),
                Link::Suspended { .. } => self.link = Link::Closed(CloseReason::Timeout),
                _ if self.session_timeout.is_zero() => self.link = Link::Closed(CloseReason::Timeout),
                _ => self.go_down(Link::Suspended { since: now }),
            }
            self.next_ping = now + SUSPENDED_HEARTBEAT;
        } else if self.pending.is_some() && self.request_deadline().is_some_and(|deadline| now >= deadline) {
            self.link = Link::Suspect;
        }
    }

    /// Returns whether a PING could be sent now. Without a connection, it would only become stale.
    pub(crate) fn can_ping(&self) -> bool {
        self.pending.is_none() && !matches!(self.link, Link::Disconnected { .. } | Link::Closed(_))
    }

    /// Records that the driver sends a PING.
    pub(crate) fn ping_sent(&mut self, now: Instant) {
        self.doublings =
            self.doublings.saturating_add(self.request_deadline().is_some_and(|at| now >= at).into());
        self.pending = Some(SentPing { at: now, received: self.received, is_stale: false });
    }

    /// Returns whether the driver must send a heartbeat, and if so schedules the next.
    pub(crate) fn poll_heartbeat(&mut self, now: Instant) -> bool {
        let is_due = matches!(self.link, Link::Suspended { .. }) && now >= self.next_ping;
        if is_due {
            self.next_ping = now + SUSPENDED_HEARTBEAT;
        }
        is_due
    }

    /// Returns the next deadline. While [`Lifecycle::can_ping`] is true, it is that of the next PING.
    pub(crate) fn poll_timeout(&self) -> Instant {
        let next = match (self.failure_deadline(), self.link) {
            (Some(failure), Link::Suspended { .. }) => failure.min(self.next_ping),
            (failure, _) => failure.unwrap_or(self.next_ping),
        };
        self.request_deadline().map_or(next, |deadline| deadline.min(next))
    }

    /// Returns when the link will be suspended or closed, unless something happens.
    fn failure_deadline(&self) -> Option<Instant> {
        let (sent, timeout) = match self.link {
            Link::Healthy | Link::Suspect => {
                self.pending.map(|ping| (ping.at, self.timeout.deadline(ping.at)))?
            }
            // A backlog may take any time, as long as it moves.
            Link::Unproven { since } => {
                let sent = self.pending?.at.max(since);
                (sent, sent.max(self.timeout.last_activity()) + self.timeout.timeout())
            }
            Link::Suspended { since } => {
                return Some(since.max(self.timeout.last_activity()) + self.session_timeout);
            }
            Link::Disconnected { until } => return Some(until),
            Link::Closed(_) => return None,
        };
        let deadline = timeout.max(sent + (RTT_ALLOWANCE * self.usual_rtt()).min(MAX_RTT_ALLOWANCE));
        Some(self.probe.map_or(deadline, |probe| probe.min(deadline)))
    }

    /// Returns when a waiting request causes a PING or, if one is outstanding, makes the link suspect.
    fn request_deadline(&self) -> Option<Instant> {
        if self.link != Link::Healthy {
            return None;
        }
        // Before a request waited, the peer had no reason to send.
        let silent_since = self.waiting_since?.max(self.received_at);
        Some(match self.pending {
            Some(ping) => silent_since.max(ping.at) + SUSPECT_AFTER,
            None => silent_since + PING_AFTER * (1 << self.doublings.min(16)),
        })
    }

    fn usual_rtt(&self) -> Duration {
        Duration::from_millis(self.rtts[0].min(self.rtts[1]).into())
    }
}
