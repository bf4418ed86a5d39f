//! Signs of life that need no acknowledgment, and so can be sent while a PING is outstanding.
//!
//! On a slow line, a sender's PING queues behind its data, and behind a load balancer its socket shows no progress
//! either. The receiver therefore responds to a stream of data by itself.

use std::time::Duration;

use tokio::time::Instant;

/// An empty frame of an unassigned type, which every peer ignores (RFC 9113, section 5.5).
pub(crate) const FRAME: [u8; 9] = [0, 0, 0, 0xf0, 0, 0, 0, 0, 0];
/// How long data may keep arriving without anything in return. It is well below the time after which a link is suspect.
const MAX_SILENCE: Duration = Duration::from_millis(500);
/// Fewer bytes than this may be only control frames, such as the peer's own heartbeats.
const MIN_DATA: u64 = 1 << 10;

/// Decides when the receiver of data sends a heartbeat.
#[derive(Debug, Default)]
pub(crate) struct Heartbeat {
    /// The bytes received and sent when this end last sent something.
    at_send: [u64; 2],
    unanswered_since: Option<Instant>,
}

impl Heartbeat {
    /// Returns whether to send a heartbeat. Call it after each poll, with the bytes that the connection has received
    /// and sent.
    pub(crate) fn is_due(&mut self, [received, sent]: [u64; 2], now: Instant) -> bool {
        if sent != self.at_send[1] {
            self.at_send = [received, sent];
            self.unanswered_since = None;
        }
        if received - self.at_send[0] < MIN_DATA {
            return false;
        }
        let unanswered_since = *self.unanswered_since.get_or_insert(now);
        now - unanswered_since >= MAX_SILENCE
    }
}
