//! When a connection is pinged, suspended and closed.
//!
//! ```text
//!  healthy ── no progress for ping_timeout ──► suspended ── none for session_timeout ──► closed
//!     ▲─────────── the PING is acknowledged ───────┘
//! ```
//! On an idle connection the two ends take turns, so one PING per interval serves both.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use super::line::Line;
use super::ping_timeout::PingTimeout;
use crate::limits::{PINGS_WITH_STREAMS, RESUME_TIMEOUT};
use crate::{SessionError, Settings};

/// The size of a PING frame, in bytes.
const PING_BYTES: u64 = 17;
/// The end whose turn it is pings this fraction of the interval early, so that its PING arrives in time.
const LEAD: u32 = 32;
/// Round trips that an acknowledgment may take. A full queue drops packets, and a retransmission waits up to three.
const RTT_ALLOWANCE: u32 = 5;
/// The most by which long round trips extend the wait for an acknowledgment.
const MAX_RTT_ALLOWANCE: Duration = Duration::from_secs(30);

/// Received bytes only postpone a probe's deadline: after a sleep, they may be old ones from the socket's buffer.
const PROBE_EXTENSION: Duration = Duration::from_secs(1);

/// A PING that has not been acknowledged.
#[derive(Clone, Copy)]
pub(crate) struct PendingPing {
    pub(crate) at: Instant,
    /// Bytes received until then.
    pub(crate) received: u64,
}

pub(crate) struct Keepalive {
    line: Arc<Line>,
    interval: Duration,
    session_timeout: Duration,
    timeout: PingTimeout,
    pending: Option<PendingPing>,
    next_ping: Instant,
    received: u64,
    received_at_pong: u64,
    /// The last two round trips, in milliseconds. One long one may have been an outage.
    rtts: [u16; 2],
    probe: Option<Instant>,
    suspended_at: Option<Instant>,
    /// An earlier PING's timeout starts over on a new connection.
    connected_at: Instant,
    resume_by: Option<Instant>,
}

impl Keepalive {
    pub(crate) fn new(line: Arc<Line>, settings: &Settings, now: Instant) -> Keepalive {
        Keepalive {
            line,
            interval: settings.ping_interval,
            session_timeout: settings.session_timeout,
            timeout: PingTimeout::new(settings.ping_timeout, now),
            pending: None,
            next_ping: now + settings.ping_interval,
            received: 0,
            received_at_pong: 0,
            rtts: [0; 2],
            probe: None,
            suspended_at: None,
            connected_at: now,
            resume_by: None,
        }
    }

    pub(crate) fn pending(&self) -> Option<PendingPing> {
        self.pending
    }

    /// Takes the total bytes received, and how often a full socket has become writable again.
    pub(crate) fn observe(&mut self, received: u64, drained: u64, now: Instant) {
        self.timeout.observe(received + drained, now);
        if received != self.received {
            (self.received, self.probe) = (received, self.probe.map(|_| now + PROBE_EXTENSION));
            if received == self.received_at_pong + PING_BYTES {
                self.next_ping = now + self.interval - self.interval / LEAD;
            }
        }
    }

    /// Whether a user of the [`Line`] has requested a PING.
    pub(crate) fn is_requested(&mut self, driver: &Waker, now: Instant) -> bool {
        let Some(request) = self.line.take_request(driver) else { return false };
        if request.was_resumed {
            (self.probe, self.suspended_at, self.connected_at) = (None, None, now);
            self.line.set_suspended(false);
        }
        (self.probe, self.resume_by) = (request.probe.or(self.probe), request.resume_by);
        true
    }

    /// When a session without a connection ends.
    pub(crate) fn resume_by(&self) -> Option<Instant> {
        self.resume_by
    }

    pub(crate) fn resume_timeout(&self) -> Duration {
        self.session_timeout.min(self.interval / PINGS_WITH_STREAMS + RESUME_TIMEOUT)
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now >= self.next_ping
    }

    pub(crate) fn ping_sent(&mut self, now: Instant) {
        self.pending = Some(PendingPing { at: now, received: self.received });
    }

    pub(crate) fn acknowledged(&mut self, ping: PendingPing, now: Instant) {
        let rtt = now - ping.at;
        self.rtts = [self.rtts[1], u16::try_from(rtt.as_millis()).unwrap_or(u16::MAX)];
        (self.pending, self.suspended_at, self.received_at_pong) = (None, None, self.received);
        self.probe = None;
        // The jitter separates two ends that have pinged at the same time.
        self.next_ping = now + self.interval + (self.interval / LEAD).mul_f32(rand::random::<f32>() * 2.0);
        self.line.record_rtt(rtt);
        self.line.acknowledge(ping.at);
    }

    /// When the next PING, the suspension or the close is due.
    pub(crate) fn deadline(&self) -> Instant {
        match (self.pending, self.suspended_at) {
            (None, _) => self.next_ping,
            (Some(_), Some(since)) => since.max(self.timeout.last_activity()) + self.session_timeout,
            (Some(ping), None) => {
                let usual = Duration::from_millis(self.rtts[0].min(self.rtts[1]).into());
                let sent = ping.at.max(self.connected_at);
                let deadline =
                    self.timeout.deadline(sent).max(sent + (RTT_ALLOWANCE * usual).min(MAX_RTT_ALLOWANCE));
                self.probe.map_or(deadline, |probe| probe.min(deadline))
            }
        }
    }

    /// Applies the deadline of an outstanding PING.
    pub(crate) fn check(&mut self, now: Instant) -> Result<(), SessionError> {
        if now < self.deadline() {
            return Ok(());
        }
        if self.suspended_at.replace(now).is_some() || self.session_timeout.is_zero() {
            return Err(SessionError::Dead(self.timeout.timeout() + self.session_timeout));
        }
        self.line.set_suspended(true);
        Ok(())
    }
}

impl Drop for Keepalive {
    fn drop(&mut self) {
        self.line.close();
    }
}
