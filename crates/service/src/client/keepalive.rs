//! Keepalive PINGs for an HTTP/2 service, sent while requests are waiting and nothing arrives.
//!
//! gRPC servers close a connection, with all its calls, on the third PING within five minutes unless they sent data in
//! between ("too_many_pings"). A watch stream may be silent for hours, so PINGs are rationed per period of silence:
//!
//! | PING | Sent |
//! |---|---|
//! | first | after [`PING_INTERVAL`] without data |
//! | second | likewise, if a request has started since the first, so that it does not wait on a dead service |
//! | later ones | [`SLOW_PING_INTERVAL`] after the previous one, which no server penalizes |

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use h2::{Ping, PingPong};
use tokio::time::{Instant, interval, timeout};

use crate::limits::{PING_INTERVAL, PING_TIMEOUT, SLOW_PING_INTERVAL};

/// Monotonic counters of a connection's activity, updated by its requests.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    started: AtomicU64,
    ended: AtomicU64,
    received: AtomicU64,
}

/// A guard that counts a request as in flight until its response ends.
#[derive(Debug)]
pub(crate) struct OpenRequest(Arc<Activity>);

impl Activity {
    pub(crate) fn begin(self: &Arc<Activity>) -> OpenRequest {
        self.started.fetch_add(1, Relaxed);
        OpenRequest(self.clone())
    }

    fn snapshot(&self) -> Counters {
        // Read `ended` first, so that it never exceeds `started`.
        let ended = self.ended.load(Relaxed);
        Counters { started: self.started.load(Relaxed), ended, received: self.received.load(Relaxed) }
    }
}

impl OpenRequest {
    /// Records that the service sent something.
    pub(crate) fn received(&self) {
        self.0.received.fetch_add(1, Relaxed);
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Relaxed);
    }
}

/// A snapshot of [`Activity`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Counters {
    started: u64,
    ended: u64,
    received: u64,
}

/// The state of the PINGs in the current period of silence.
#[derive(Debug, Default)]
struct PingSchedule {
    /// The counters at the previous check.
    last: Counters,
    /// The number of PINGs since data last arrived.
    pings: u32,
    /// The time of the last PING, and the `started` count at that time.
    pinged: Option<(Instant, u64)>,
}

impl PingSchedule {
    /// Returns whether a PING is due, and counts it as sent. This is called once per [`PING_INTERVAL`], so an unchanged
    /// counter means silence for that long.
    fn should_ping(&mut self, snapshot: Counters, now: Instant) -> bool {
        let before = std::mem::replace(&mut self.last, snapshot);
        if snapshot.received != before.received {
            self.pings = 0;
            return false;
        }
        // A PING is sent only while a request that started before the previous check is still waiting.
        let is_waiting = before.started > snapshot.ended;
        if !is_waiting {
            return false;
        }

        let due = match (self.pings, self.pinged) {
            (0, _) | (_, None) => true,
            (1, Some((_, started))) if before.started > started => true,
            (_, Some((at, _))) => now >= at + SLOW_PING_INTERVAL,
        };
        if due {
            self.pings += 1;
            self.pinged = Some((now, snapshot.started));
        }
        due
    }
}

/// Sends PINGs as they are due, and returns when the service fails to acknowledge one. This is cancel safe.
pub(crate) async fn watch(mut pings: PingPong, activity: &Activity) {
    let mut schedule = PingSchedule::default();
    let mut ticks = interval(PING_INTERVAL);
    loop {
        let now = ticks.tick().await;
        if !schedule.should_ping(activity.snapshot(), now) {
            continue;
        }
        let pong = timeout(PING_TIMEOUT, pings.ping(Ping::opaque())).await;
        if !matches!(pong, Ok(Ok(_))) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes (started, ended, received) samples, 20 s apart, and returns whether each triggers a PING.
    fn pings(samples: &[(u64, u64, u64)]) -> Vec<bool> {
        let mut schedule = PingSchedule::default();
        let start = Instant::now();
        let at = |n: usize| start + PING_INTERVAL * u32::try_from(n).unwrap_or_default();
        let sample = |(n, &(started, ended, received)): (usize, &(u64, u64, u64))| {
            schedule.should_ping(Counters { started, ended, received }, at(n))
        };
        samples.iter().enumerate().map(sample).collect()
    }

    #[test]
    fn ping_is_sent_when_requests_wait_in_silence() {
        assert_eq!(pings(&[(0, 0, 0), (1, 0, 0), (1, 0, 0)]), [false, false, true], "waits for 20 s");
        assert_eq!(pings(&[(1, 0, 0), (1, 0, 1), (1, 0, 2)]), [false; 3], "data arrives");
        assert_eq!(pings(&[(1, 1, 1), (1, 1, 1), (1, 1, 1)]), [false; 3], "no request is waiting");
        assert_eq!(pings(&[(1, 0, 0), (2, 1, 0), (3, 2, 0)]), [false; 3], "each request is short");
    }

    #[test]
    fn long_silence_does_not_flood_pings() {
        let quarter_of_an_hour = vec![(1, 0, 0); 46];
        let sent: Vec<_> =
            pings(&quarter_of_an_hour).into_iter().enumerate().filter(|(_, due)| *due).collect();
        let at: Vec<_> = sent.iter().map(|(n, _)| *n).collect();
        assert_eq!(at, [1, 17, 33], "more than five minutes apart");
        // A new request triggers a second PING, but not a third.
        assert_eq!(
            pings(&[(1, 0, 0), (1, 0, 0), (2, 0, 0), (2, 0, 0), (3, 0, 0), (3, 0, 0)]),
            [false, true, false, true, false, false]
        );
        // Received data resets the schedule.
        assert_eq!(
            pings(&[(1, 0, 0), (1, 0, 0), (1, 0, 1), (1, 0, 1), (1, 0, 1)]),
            [false, true, false, true, false]
        );
    }
}
