//! Doubt about the other end of a tunnel, long before it is certain that it is gone.
//!
//! ```text
//!  a request waits, nothing has come for ASK_AFTER ──► PING
//!  nothing has come for DOUBT_AFTER since          ──► doubted: new requests go elsewhere, as do
//!                                                      those that may be repeated
//!  anything comes                                  ──► no doubt any more
//! ```
//! A tunnel on which nobody waits is left in peace: its own interval finds out soon enough.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::rtt::RoundTrip;

/// How long a request waits in silence before the other end is asked whether it lives. Services take that long, too:
/// the answer costs two small frames.
pub const PING_AFTER: Duration = Duration::from_secs(1);
/// How long the answer may take: more than any round trip on Earth, by satellite too.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);

/// How many requests wait on a tunnel, and whether its other end is doubted. The tunnel's openers and its upkeep
/// share it.
#[derive(Debug)]
pub(crate) struct Liveness {
    waiting: AtomicUsize,
    /// Requests so far: a change tells that a new one waits.
    requests: AtomicU64,
    /// The connection below takes no more for now: what it has is still on its way.
    is_full: AtomicBool,
    /// How often it had room again after that.
    drained: AtomicU64,
    suspected: AtomicBool,
    /// Wakes those who wait for doubt.
    on_suspect: Notify,
    round_trip: RoundTrip,
}

/// A request that waits for the head of its answer, until it is dropped.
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

    /// Says whether the connection took no byte when it was last given some.
    pub(crate) fn set_full(&self, full: bool) {
        if self.is_full.load(Relaxed) != full {
            self.is_full.store(full, Relaxed);
            self.drained.fetch_add(u64::from(!full), Relaxed);
        }
    }

    /// How often a full connection has taken bytes again. Only the other end makes room, while bytes that fit tell
    /// nothing: this machine's own buffers take them.
    pub(crate) fn drained(&self) -> u64 {
        self.drained.load(Relaxed)
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.suspected.load(Relaxed)
    }

    pub(crate) fn round_trip(&self) -> &RoundTrip {
        &self.round_trip
    }

    /// Ready when the other end is doubted.
    pub(crate) async fn suspected(&self) {
        let mut suspected = std::pin::pin!(self.on_suspect.notified());
        // Registered before looking: doubt that comes in between would go unnoticed.
        suspected.as_mut().enable();
        if !self.is_suspect() {
            suspected.await;
        }
    }

    fn set(&self, suspected: bool) {
        // This runs at each turn of the tunnel: only a change wakes those who wait for doubt.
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

/// The facts at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observation {
    /// Bytes received since the tunnel's start.
    pub(crate) received: u64,
    /// When the PING that has no answer yet went out.
    pub(crate) pinged: Option<Instant>,
    pub(crate) now: Instant,
}

/// What the upkeep of a tunnel has to do after a look at it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing before that moment. With `None`, nothing until bytes or a request come.
    Wait(Option<Instant>),
    /// Criteria the other end whether it lives.
    Ping,
}

/// Decides when the other end of one tunnel is asked, and when it is doubted.
#[derive(Debug)]
pub(crate) struct Suspicion {
    liveness: Arc<Liveness>,
    received: u64,
    last_received: Instant,
    /// Since when at least one request has been waiting, without a pause.
    waiting: Option<Instant>,
    requests: u64,
    /// How long silence may last. It doubles as long as the same requests wait and the other end answers: a service
    /// that holds requests for minutes is not asked about each second.
    ping_after: Duration,
    max_ping_after: Duration,
}

impl Suspicion {
    /// `longest`: how often the other end is asked anyway.
    pub(crate) fn new(liveness: Arc<Liveness>, max_ping_after: Duration, now: Instant) -> Suspicion {
        Suspicion { liveness, received: 0, last_received: now, waiting: None, requests: 0, ping_after: PING_AFTER, max_ping_after }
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
        // Silence counts only from where a request began to wait: before, the other end had nothing to say.
        let silent_since = self.last_received.max(*self.waiting.get_or_insert(now));
        match pinged {
            None if now >= silent_since + self.ping_after => {
                self.ping_after = (self.ping_after * 2).min(self.max_ping_after.max(PING_AFTER));
                Step::Ping
            }
            None => Step::Wait(Some(silent_since + self.ping_after)),
            // The PING may be older than the wait: the upkeep sends its own.
            Some(at) if now >= at.max(silent_since) + SUSPECT_AFTER => {
                self.liveness.set(true);
                Step::Wait(None)
            }
            Some(at) => Step::Wait(Some(at.max(silent_since) + SUSPECT_AFTER)),
        }
    }

    /// Has the other end spoken while it was doubted? Then [`Suspicion::step`] has something to say.
    pub(crate) fn is_due(&self, received: u64) -> bool {
        received != self.received && self.liveness.is_suspect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A tunnel whose other end does as the test says, second by second.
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

        /// Lets time pass, as the timer and the requests would have it polled.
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
        assert_eq!((fixture.pings.len(), fixture.liveness.is_suspect()), (0, false), "nobody waits");
        let waiting = fixture.liveness.wait();
        fixture.until(6900, false);
        assert_eq!((&fixture.pings[..], fixture.liveness.is_suspect()), (&[6000][..], false));
        fixture.until(7200, false);
        assert!(fixture.liveness.is_suspect());
        drop(waiting);
        fixture.until(9000, false);
        assert!(fixture.liveness.is_suspect(), "it is until something comes");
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
        assert_eq!(fixture.pings.len(), before + 1, "a new request is not kept waiting for as long");
    }

    #[test]
    fn an_outstanding_ping_counts() {
        let mut fixture = Fixture::new();
        fixture.observed.pinged = Some(fixture.start);
        fixture.until(5000, false);
        let _waiting = fixture.liveness.wait();
        fixture.until(6000, false);
        assert!(!fixture.liveness.is_suspect(), "whoever waits has waited for less than a second");
        fixture.until(6200, false);
        assert!(fixture.liveness.is_suspect() && fixture.pings.is_empty());
    }
}
