//! The requests that were on their way during an outage. The node may have retried or canceled any of them, and the
//! reset may be far behind, so they are held until a PING has crossed what follows them.
//!
//! An idle receiver cannot tell an outage from a pause. Requests therefore carry the time at which they were sent.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use http::{HeaderMap, HeaderValue};
use piko_wire::headers::{LISTENER, SENT};
use tokio::time::Instant;

use super::lifecycle::{SILENCE, SentPing};
use super::line::Line;
use crate::limits::{MAX_STREAMS, SMALL_FRAME};

/// A request within this many milliseconds of the last timestamp needs none of its own.
const RESOLUTION: u64 = 100;
/// An acknowledgment overtakes the resets that h2 has not written yet. While data flows, a request waits for this many.
const MAX_ROUND_TRIPS: u8 = 3;

/// The wall clock gains this much on the monotonic one only if the machine has slept, or its clock was set.
const SLEEP: Duration = Duration::from_secs(2);

/// The sender's state, which is the time from which the next request needs a timestamp.
#[derive(Debug, Default)]
pub(crate) struct Timestamps(AtomicU64);

impl Timestamps {
    /// Adds a timestamp to a request, unless a recent one had one. `now` is in milliseconds since the session began.
    pub(crate) fn write(&self, headers: &mut HeaderMap, now: u64) {
        if now >= self.0.load(Relaxed) {
            self.0.store(now + RESOLUTION, Relaxed);
            let mut value = HeaderValue::from(now);
            // A sensitive value stays out of the HPACK table.
            value.set_sensitive(true);
            headers.insert(SENT, value);
        }
    }
}

/// The receiver's state, which finds the delayed requests and holds them.
pub(crate) struct Backlog<T> {
    /// The start of the sender's session on this end's clock, plus the shortest delay of any request.
    origin: Instant,
    /// When the last request with a timestamp would have arrived without delay. Nodes up to 0.5.0 send none.
    due_at: Option<Instant>,
    /// The monotonic and the wall clock at the last request. After a sleep, they are not updated until a request is
    /// released.
    clocks: (Instant, SystemTime),
    held: VecDeque<Held<T>>,
}

struct Held<T> {
    request: T,
    /// The bytes received up to the request.
    received: u64,
    round_trips: u8,
}

impl<T> Backlog<T> {
    pub(crate) fn new(now: Instant) -> Backlog<T> {
        Backlog { origin: now, due_at: None, clocks: (now, SystemTime::now()), held: VecDeque::new() }
    }

    /// Removes a request's timestamp, and returns whether the request must be held. `observe` updates the line with the
    /// data that has just arrived, and returns the outstanding PING.
    pub(crate) fn is_delayed(
        &mut self,
        headers: &mut HeaderMap,
        line: &Line,
        now: Instant,
        observe: impl FnOnce() -> Option<SentPing>,
    ) -> bool {
        self.take_timestamp(headers, now);

        // Any other stream is a query of the node, which has no timestamp.
        let is_request = || headers.contains_key(LISTENER);

        let wall_clock = SystemTime::now();
        // After the machine has slept, any request may have waited in the socket's buffer.
        if wall_clock >= self.clocks.1 + (now - self.clocks.0 + SLEEP) {
            return is_request();
        }
        self.clocks = (now, wall_clock);

        match self.due_at {
            _ if line.is_suspended() => is_request(),
            // A request of a known backlog waits with it, however short its own delay.
            Some(due_at) if now < due_at + SILENCE && self.held.is_empty() => false,
            _ if !is_request() => false,
            Some(due_at) => {
                // Without a silence, the line is only slow.
                let is_delayed = due_at < line.silence_end();
                if is_delayed && self.held.is_empty() {
                    // The clocks may have drifted apart. If not, the next timely request undoes this.
                    self.origin += Duration::from_millis(RESOLUTION);
                }
                is_delayed
            }
            None => observe().is_some_and(|ping| ping.is_stale),
        }
    }

    /// Removes a request's timestamp, if it has one, and derives from it when the request was due.
    fn take_timestamp(&mut self, headers: &mut HeaderMap, now: Instant) {
        // Few requests have one, and comparing some names costs less than hashing one.
        if !headers.keys().any(|name| name == SENT) {
            return;
        }
        let Some(millis) = headers.remove(SENT).and_then(|millis| millis.to_str().ok()?.parse().ok()) else {
            return;
        };
        let sent = Duration::from_millis(millis);
        if let Some(origin) = now.checked_sub(sent) {
            self.origin = self.origin.min(origin);
            self.due_at = Some(self.origin + sent);
        }
    }

    /// Holds a request, or returns it if there are too many. h2 does not limit those that are already reset.
    pub(crate) fn hold(&mut self, request: T, received: u64) -> Option<T> {
        if self.held.len() >= MAX_STREAMS as usize {
            return Some(request);
        }
        self.held.push_back(Held { request, received, round_trips: 0 });
        None
    }

    /// Counts a round trip for the requests that had arrived when `ping` was sent.
    pub(crate) fn acknowledged(&mut self, ping: SentPing, received: u64) {
        let credit = round_trips_credited(received - ping.received);
        for held in self.held.iter_mut().take_while(|held| held.received <= ping.received) {
            held.round_trips = if ping.is_stale { 0 } else { held.round_trips.saturating_add(credit) };
        }
    }

    /// Removes and returns the oldest request, if its reset would have arrived by now.
    pub(crate) fn release(&mut self) -> Option<T> {
        let held = self.held.pop_front_if(|held| held.round_trips >= MAX_ROUND_TRIPS)?;
        self.clocks = (Instant::now(), SystemTime::now());
        Some(held.request)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }
}

/// Returns how many round trips one counts for, given the bytes that arrived during it. On an idle line, one is enough.
fn round_trips_credited(received: u64) -> u8 {
    if received < SMALL_FRAME as u64 { MAX_ROUND_TRIPS } else { 1 }
}

/// Waits until the resets that the peer has sent so far have arrived. `received` returns the connection's total.
pub(crate) async fn until_crossed(line: &Line, received: impl Fn() -> u64) {
    let mut round_trips = 0;
    while round_trips < MAX_ROUND_TRIPS {
        line.until_resumed().await;
        let before = received();
        // A slow acknowledgment may itself have waited in an outage.
        round_trips +=
            if line.queueing_delay().await < SILENCE { round_trips_credited(received() - before) } else { 1 };
    }
    line.until_resumed().await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Settings, TunnelConfig};

    #[test]
    fn requests_after_a_sleep_wait_for_a_ping() {
        let line = Line::new(&Settings::from(&TunnelConfig::default()));
        let is_delayed = |backlog: &mut Backlog<()>| {
            backlog.is_delayed(
                &mut HeaderMap::from_iter([(LISTENER, HeaderValue::from_static("app"))]),
                &line,
                Instant::now(),
                || None,
            )
        };
        let backlog = &mut Backlog::new(Instant::now());
        assert!(!is_delayed(backlog));
        backlog.clocks.1 -= Duration::from_secs(60);
        assert!(is_delayed(backlog) && is_delayed(backlog));
        assert_eq!((backlog.hold((), 10), backlog.release()), (None, None));
        backlog.acknowledged(SentPing { at: Instant::now(), received: 10, is_stale: false }, 27);
        assert_eq!((backlog.release(), is_delayed(backlog)), (Some(()), false));
    }
}
