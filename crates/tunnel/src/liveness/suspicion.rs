//! Early suspicion that a tunnel's peer has failed, well before the PING timeout.
//!
//! ```text
//!  a request is waiting, nothing received for PING_AFTER ──► PING
//!  still nothing received after SUSPECT_AFTER            ──► suspect: new and retryable requests
//!                                                            go elsewhere
//!  anything received                                     ──► no longer suspect
//! ```
//! A tunnel with no waiting request is not probed here. The regular PING interval covers it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::rtt::RoundTrip;

/// How long a request waits on a silent tunnel before a PING is sent. Healthy services can be this slow too, but the
/// check costs only two small frames.
pub const PING_AFTER: Duration = Duration::from_secs(1);
/// How long the acknowledgment may take. Longer than any round trip on Earth, including satellite links.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);

/// A tunnel's count of waiting requests and its suspect flag. Shared by its openers and its maintenance.
#[derive(Debug)]
pub(crate) struct Liveness {
    waiting: AtomicUsize,
    /// Total requests so far. A change means that a new one is waiting.
    requests: AtomicU64,
    /// Whether the underlying connection is blocking writes.
    is_full: AtomicBool,
    /// How often the connection became writable again after being full.
    drained: AtomicU64,
    suspected: AtomicBool,
    /// Notified when the peer becomes suspect.
    on_suspect: Notify,
    round_trip: RoundTrip,
}

/// Guard that counts a request as waiting for its response head until dropped.
pub struct Waiting {
    liveness: Arc<Liveness>,
}

impl Liveness {
    pub(crate) fn new() -> Arc<Liveness> {
        Arc::new(Liveness {
            waiting: AtomicUsize::new(0),
            requests: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            drained: AtomicU64::new(0),
            suspected: AtomicBool::new(false),
            on_suspect: Notify::new(),
            round_trip: RoundTrip::default(),
        })
    }

    pub(crate) fn wait(self: &Arc<Self>) -> Waiting {
        self.waiting.fetch_add(1, Relaxed);
        self.requests.fetch_add(1, Relaxed);
        Waiting { liveness: self.clone() }
    }

    /// The requests that wait now, and all so far.
    pub(crate) fn requests(&self) -> (usize, u64) {
        (self.waiting.load(Relaxed), self.requests.load(Relaxed))
    }

    /// Records whether the last write returned `Pending`.
    pub(crate) fn set_full(&self, full: bool) {
        if self.is_full.load(Relaxed) != full {
            self.is_full.store(full, Relaxed);
            self.drained.fetch_add(u64::from(!full), Relaxed);
        }
    }

    /// How often the connection became writable after being full. Only that shows that the peer is alive: other
    /// successful writes may just fill the local socket buffer.
    pub(crate) fn drained(&self) -> u64 {
        self.drained.load(Relaxed)
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.suspected.load(Relaxed)
    }

    pub(crate) fn round_trip(&self) -> &RoundTrip {
        &self.round_trip
    }

    /// Waits until the peer is suspect.
    pub(crate) async fn suspected(&self) {
        let mut suspected = std::pin::pin!(self.on_suspect.notified());
        // Register before checking, so that a notification in between is not missed.
        suspected.as_mut().enable();
        if !self.is_suspect() {
            suspected.await;
        }
    }

    fn set(&self, suspected: bool) {
        // This runs on every poll of the tunnel, so notify only on a change.
        if self.suspected.swap(suspected, Relaxed) != suspected && suspected {
            self.on_suspect.notify_waiters();
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.liveness.waiting.fetch_sub(1, Relaxed);
    }
}

/// The inputs to one [`Suspicion::step`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observation {
    /// Bytes received since the tunnel's start.
    pub(crate) received: u64,
    /// When the outstanding PING, if any, was sent.
    pub(crate) pinged: Option<Instant>,
    pub(crate) now: Instant,
}

/// The next action for the tunnel's maintenance.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing to do until this time or, with `None`, until data or a request arrives.
    Wait(Option<Instant>),
    /// Send a PING.
    Ping,
}

/// Decides when to ping a tunnel's peer and when to mark it suspect.
#[derive(Debug)]
pub(crate) struct Suspicion {
    liveness: Arc<Liveness>,
    received: u64,
    last_received: Instant,
    /// Start of the current period in which at least one request has been waiting.
    waiting: Option<Instant>,
    requests: u64,
    /// Silence allowed before the next PING. It doubles while the same requests wait and the peer responds, so a
    /// service that holds requests for minutes does not cause a PING every second.
    ping_after: Duration,
    max_ping_after: Duration,
}

impl Suspicion {
    /// `max_ping_after` is the regular PING interval.
    pub(crate) fn new(liveness: Arc<Liveness>, max_ping_after: Duration, now: Instant) -> Suspicion {
        Suspicion {
            liveness,
            received: 0,
            last_received: now,
            waiting: None,
            requests: 0,
            ping_after: PING_AFTER,
            max_ping_after,
        }
    }

    pub(crate) fn step(&mut self, observed: Observation) -> Step {
        let Observation { received, pinged, now } = observed;
        if received != self.received {
            (self.received, self.last_received) = (received, now);
            self.liveness.set(false);
        }
        if self.liveness.waiting.load(Relaxed) == 0 {
            self.waiting = None;
            return Step::Wait(None);
        }
        let requests = self.liveness.requests.load(Relaxed);
        if requests != self.requests {
            (self.requests, self.ping_after) = (requests, PING_AFTER);
        }
        // Count silence only since a request started waiting. Before that, the peer had no reason to send.
        let silent_since = self.last_received.max(*self.waiting.get_or_insert(now));
        match pinged {
            None if now >= silent_since + self.ping_after => {
                self.ping_after = (self.ping_after * 2).min(self.max_ping_after.max(PING_AFTER));
                Step::Ping
            }
            None => Step::Wait(Some(silent_since + self.ping_after)),
            // A regular PING may predate the wait.
            Some(at) if now >= at.max(silent_since) + SUSPECT_AFTER => {
                self.liveness.set(true);
                Step::Wait(None)
            }
            Some(at) => Step::Wait(Some(at.max(silent_since) + SUSPECT_AFTER)),
        }
    }

    /// Whether a suspect peer has sent data, in which case [`Suspicion::step`] must run to clear the flag.
    pub(crate) fn is_due(&self, received: u64) -> bool {
        received != self.received && self.liveness.is_suspect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A simulated tunnel whose peer the test controls.
    struct Fixture {
        suspicion: Suspicion,
        liveness: Arc<Liveness>,
        start: Instant,
        observed: Observation,
        pings: Vec<u64>,
    }

    impl Fixture {
        fn new() -> Fixture {
            let (liveness, start) = (Liveness::new(), Instant::now());
            let suspicion = Suspicion::new(liveness.clone(), 10 * SECOND, start);
            let observed = Observation { received: 0, pinged: None, now: start };
            Fixture { suspicion, liveness, start, observed, pings: Vec::new() }
        }

        /// Advances time to `millis`, stepping every 100 ms.
        fn until(&mut self, millis: u64, responds: bool) {
            let end = self.start + Duration::from_millis(millis);
            while self.observed.now < end {
                if self.suspicion.step(self.observed) == Step::Ping {
                    self.pings.push(self.observed.now.duration_since(self.start).as_millis() as u64);
                    self.observed.pinged = Some(self.observed.now);
                }
                if responds && self.observed.pinged.take().is_some() {
                    self.observed.received += 17;
                }
                self.observed.now += SECOND / 10;
            }
        }
    }

    #[test]
    fn a_silent_tunnel_is_suspect_after_a_request_waits_two_seconds() {
        let mut fixture = Fixture::new();
        fixture.until(5000, true);
        assert_eq!((fixture.pings.len(), fixture.liveness.is_suspect()), (0, false), "no request is waiting");
        let waiting = fixture.liveness.wait();
        fixture.until(6900, false);
        assert_eq!((&fixture.pings[..], fixture.liveness.is_suspect()), (&[6000][..], false));
        fixture.until(7200, false);
        assert!(fixture.liveness.is_suspect());
        drop(waiting);
        fixture.until(9000, false);
        assert!(fixture.liveness.is_suspect(), "suspect until data arrives");
        fixture.observed.received += 1;
        assert!(fixture.suspicion.is_due(fixture.observed.received));
        fixture.until(9200, false);
        assert!(!fixture.liveness.is_suspect());
    }

    #[test]
    fn pings_back_off_during_a_long_wait_on_a_healthy_tunnel() {
        let mut fixture = Fixture::new();
        let _first = fixture.liveness.wait();
        fixture.until(40_000, true);
        let gaps: Vec<_> = fixture.pings.windows(2).map(|pair| (pair[1] - pair[0]).div_ceil(1000)).collect();
        assert!(gaps.starts_with(&[3, 5, 9, 11]), "{gaps:?}");
        assert!(!fixture.liveness.is_suspect());
        let before = fixture.pings.len();
        let _second = fixture.liveness.wait();
        fixture.until(41_500, true);
        assert_eq!(fixture.pings.len(), before + 1, "a new request resets the backoff");
    }

    #[test]
    fn an_outstanding_ping_counts() {
        let mut fixture = Fixture::new();
        fixture.observed.pinged = Some(fixture.start);
        fixture.until(5000, false);
        let _waiting = fixture.liveness.wait();
        fixture.until(6000, false);
        assert!(!fixture.liveness.is_suspect(), "the request has waited for less than a second");
        fixture.until(6200, false);
        assert!(fixture.liveness.is_suspect() && fixture.pings.is_empty());
    }
}
