//! Detection of a dead agent by yamux pings, with the interval and timeout of other tunnels.

use std::time::Duration;

use piko_tunnel::Settings;
use piko_tunnel::liveness::ping_timeout::PingTimeout;
use piko_tunnel::liveness::rtt::RoundTrip;
use tokio::time::Instant;

use crate::error::Error;
use crate::limits::PING_AFTER;

/// The state that decides when to ping, and when the agent is dead.
pub(crate) struct Keepalive {
    interval: Duration,
    timeout: PingTimeout,
    round_trip: RoundTrip,
    /// The number of signs of life so far.
    activity: u64,
    /// The ID of the last ping.
    id: u32,
    /// When the last ping was sent, if it is outstanding.
    pinged: Option<Instant>,
    next_ping: Instant,
    /// When data was first sent since the agent was last heard.
    unacknowledged: Option<Instant>,
}

impl Keepalive {
    pub(crate) fn new(settings: &Settings, round_trip: RoundTrip, now: Instant) -> Keepalive {
        Keepalive {
            interval: settings.ping_interval,
            timeout: PingTimeout::new(settings.ping_timeout, now),
            round_trip,
            activity: 0,
            id: 0,
            pinged: None,
            next_ping: now + settings.ping_interval,
            unacknowledged: None,
        }
    }

    /// Records that the agent has sent data, or has read from a full socket.
    pub(crate) fn record_activity(&mut self, now: Instant) {
        self.activity += 1;
        self.timeout.observe(self.activity, now);
        self.unacknowledged = None;
    }

    pub(crate) fn record_sent(&mut self, now: Instant) {
        self.unacknowledged.get_or_insert(now);
    }

    pub(crate) fn record_ack(&mut self, id: u32, now: Instant) {
        if id == self.id
            && let Some(pinged) = self.pinged.take()
        {
            self.round_trip.record(now.duration_since(pinged));
            self.next_ping = now + self.interval;
        }
    }

    /// Returns when [`Keepalive::step`] has to run next.
    pub(crate) fn deadline(&self) -> Instant {
        match (self.pinged, self.unacknowledged) {
            (Some(pinged), _) => self.timeout.deadline(pinged),
            (None, Some(sent)) => self.next_ping.min(sent + PING_AFTER),
            (None, None) => self.next_ping,
        }
    }

    /// Returns the ID of a ping to send, if one is due.
    pub(crate) fn step(&mut self, now: Instant) -> Result<Option<u32>, Error> {
        if now < self.deadline() {
            return Ok(None);
        }
        if self.pinged.replace(now).is_some() {
            return Err(Error::Dead(self.timeout.timeout()));
        }
        self.id = self.id.wrapping_add(1);
        Ok(Some(self.id))
    }
}
