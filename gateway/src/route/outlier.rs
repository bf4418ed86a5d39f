//! Outlier detection: a pure state machine that ejects an upstream whose service keeps failing.
//!
//! ```text
//!  Healthy ──failures──► Ejected ──time is up──► HalfOpen ──one request──► probing ──success──► Healthy
//!                           ▲                       ▲                        │ │
//!                           │                       └───────no outcome───────┘ │
//!                           └──────────failure: ejected twice as long──────────┘
//! ```
//! A success only increments a counter and takes no lock. `successes` is the value of that counter, and failures are
//! consecutive if it did not change between them.
//!
//! An agent's own health check ejects an upstream too. That bypasses this machine: see `Registration::report`.

use std::collections::VecDeque;
use std::time::Duration;

use http::StatusCode;
use piko_tunnel::stream::classify::FailureClass;
use piko_units::Backoff;
use tokio::time::Instant;

use crate::config::HealthConfig;

/// The maximum number of failures that are tracked. If more occur within the window, the window shrinks to cover only
/// the latest.
const MAX_RECENT: usize = 128;

/// The settings that decide when an upstream is ejected, and for how long.
#[derive(Debug, Clone)]
pub(crate) struct OutlierConfig {
    /// The number of consecutive failures that causes an ejection. 0 disables the check.
    pub consecutive: u32,
    /// The failure rate within the window that causes an ejection. 0 disables the check.
    pub rate: f64,
    /// The minimum number of requests in the window for the failure rate to apply.
    pub min_requests: u64,
    /// The period over which the failure rate is measured.
    pub window: Duration,
    /// The duration of the first ejection.
    pub base: Duration,
    /// The maximum duration of an ejection. Each one lasts twice as long as the previous one.
    pub max: Duration,
    /// Whether 500 and similar statuses count as failures too.
    pub eject_on_5xx: bool,
}

impl From<&HealthConfig> for OutlierConfig {
    fn from(config: &HealthConfig) -> OutlierConfig {
        OutlierConfig {
            consecutive: config.consecutive_failures,
            rate: config.failure_rate,
            min_requests: config.min_requests.into(),
            window: config.window.into(),
            base: config.base_time.into(),
            max: config.max_time.into(),
            eject_on_5xx: config.eject_on_5xx,
        }
    }
}

/// The kind of a service failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The service could not be reached.
    Unreachable,
    /// The service did not respond in time.
    Timeout,
    /// The service's response was truncated or invalid.
    Broken,
    /// The service responded with 502, 503 or 504, or with another 5xx if [`OutlierConfig::eject_on_5xx`] is set.
    Status,
}

/// The result of a request, as evidence of the service's health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The service responded, possibly with a client error.
    Good,
    /// The service failed.
    Bad(Fault),
}

/// The outlier detection state of one upstream.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The number of consecutive failures.
    streak: u32,
    /// The success counter at the last failure.
    successes: u64,
    /// The time and success counter of each failure in the window.
    recent: VecDeque<(Instant, u64)>,
    /// The number of ejections since the last long healthy period.
    ejection_count: u32,
    /// The time of the last recovery. After a healthy period longer than [`OutlierConfig::max`], the backoff resets.
    recovered_at: Option<Instant>,
    ejection: Option<Ejection>,
}

/// An ongoing ejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ejection {
    /// The fault of the last request or probe.
    pub fault: Fault,
    /// The time when the upstream was first ejected. Failed probes do not change it.
    pub since: Instant,
    /// The time when the upstream becomes half-open.
    pub until: Instant,
    /// The length of the current ejection period.
    pub duration: Duration,
    /// A probe is in flight.
    pub probing: bool,
}

/// Whether outlier detection lets requests go to an upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HealthState {
    /// The upstream takes any request.
    Healthy,
    /// The upstream takes a request only if there is no alternative.
    Ejected,
    /// The upstream takes one request as a probe. The value is the time since it became half-open.
    HalfOpen(Duration),
}

impl Fault {
    #[cfg(test)]
    const ALL: [Fault; 4] = [Fault::Unreachable, Fault::Timeout, Fault::Broken, Fault::Status];

    /// Returns the name in status output and metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Fault::Unreachable => "unreachable",
            Fault::Timeout => "timeout",
            Fault::Broken => "broken",
            Fault::Status => "status",
        }
    }
}

impl Outcome {
    /// Classifies a response. `class` is set if the agent generated the response instead of the service.
    pub(crate) fn of(status: StatusCode, class: Option<FailureClass>, rules: &OutlierConfig) -> Outcome {
        match (class, status) {
            (Some(FailureClass::NotReached), _) => Outcome::Bad(Fault::Unreachable),
            (Some(FailureClass::Timeout), _) => Outcome::Bad(Fault::Timeout),
            (Some(FailureClass::Broken), _) => Outcome::Bad(Fault::Broken),
            (Some(FailureClass::Unrelated), _) => Outcome::Good,
            (
                None,
                StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT,
            ) => Outcome::Bad(Fault::Status),
            // Any client can provoke these with a request that the service does not support.
            (None, StatusCode::NOT_IMPLEMENTED | StatusCode::HTTP_VERSION_NOT_SUPPORTED) => Outcome::Good,
            (None, status) if status.is_server_error() && rules.eject_on_5xx => Outcome::Bad(Fault::Status),
            (None, _) => Outcome::Good,
        }
    }
}

impl Health {
    /// Records the failure of a request other than a probe, and returns whether it ejects the upstream. The tuple holds
    /// the success counter when the request was sent and now. `may_eject` checks the ejection limit.
    pub(crate) fn failed(
        &mut self,
        fault: Fault,
        (successes_at_send, successes): (u64, u64),
        now: Instant,
        rules: &OutlierConfig,
        may_eject: impl FnOnce() -> bool,
    ) -> bool {
        if self.ejection.is_some() {
            // The request was sent before the ejection, or as a fallback.
            return false;
        }

        if successes != self.successes {
            self.streak = 0;
            self.successes = successes;
        }
        // A timeout with no success while the request waited counts as a full streak: it is as conclusive as several
        // refusals, and costs the client far more.
        let unresponsive = fault == Fault::Timeout && successes_at_send == successes;
        self.streak = self.streak.saturating_add(if unresponsive { rules.consecutive.max(1) } else { 1 });
        self.recent.push_back((now, successes));
        while self.recent.len() > MAX_RECENT
            || self.recent.front().is_some_and(|(at, _)| now.duration_since(*at) > rules.window)
        {
            self.recent.pop_front();
        }

        let has_full_streak = rules.consecutive > 0 && self.streak >= rules.consecutive;
        let is_outlier = has_full_streak || self.exceeds_failure_rate(successes, rules);
        if !is_outlier || !may_eject() {
            return false;
        }

        if self.recovered_at.is_none_or(|recovered_at| now.duration_since(recovered_at) > rules.max) {
            self.ejection_count = 0;
        }
        self.eject(fault, now, now, rules);
        true
    }

    fn exceeds_failure_rate(&self, successes: u64, rules: &OutlierConfig) -> bool {
        let Some((_, before)) = self.recent.front() else { return false };
        let failed = self.recent.len() as u64;
        let all = failed + successes.saturating_sub(*before);
        rules.rate > 0.0 && all >= rules.min_requests && failed as f64 >= rules.rate * all as f64
    }

    fn eject(&mut self, fault: Fault, since: Instant, now: Instant, rules: &OutlierConfig) {
        let duration = Backoff::new(rules.base, rules.max).delay(self.ejection_count);
        self.ejection_count = self.ejection_count.saturating_add(1);
        self.streak = 0;
        self.recent.clear();
        self.ejection = Some(Ejection { fault, since, until: now + duration, duration, probing: false });
    }

    pub(crate) fn state(&self, now: Instant) -> HealthState {
        match self.ejection {
            None => HealthState::Healthy,
            Some(ejection) if ejection.probing || now < ejection.until => HealthState::Ejected,
            Some(ejection) => HealthState::HalfOpen(now.duration_since(ejection.until)),
        }
    }

    pub(crate) fn ejection(&self) -> Option<Ejection> {
        self.ejection
    }

    /// Starts a probe if the upstream is half-open, and returns the probe timeout. The caller must follow up with
    /// [`Health::probe_passed`], [`Health::probe_failed`] or [`Health::probe_ended`].
    pub(crate) fn begin_probe(&mut self, now: Instant) -> Option<Duration> {
        let ejection = self.ejection.as_mut()?;
        if ejection.probing || now < ejection.until {
            return None;
        }
        ejection.probing = true;
        Some(ejection.duration)
    }

    /// Ends the ejection after a successful probe.
    pub(crate) fn probe_passed(&mut self, now: Instant) {
        if self.ejection.take().is_some() {
            self.recovered_at = Some(now);
        }
    }

    /// Ends an ejection for timeouts, because a response has arrived after all. Returns whether the ejection ended. If
    /// a probe is in flight, its outcome decides instead.
    pub(crate) fn responded_late(&mut self) -> bool {
        let ends =
            self.ejection.is_some_and(|ejection| ejection.fault == Fault::Timeout && !ejection.probing);
        if ends {
            self.ejection = None;
            self.ejection_count = 0;
        }
        ends
    }

    /// Ejects the upstream again, for twice as long.
    pub(crate) fn probe_failed(&mut self, fault: Fault, now: Instant, rules: &OutlierConfig) {
        if let Some(ejection) = self.ejection {
            self.eject(fault, ejection.since, now, rules);
        }
    }

    /// Ends a probe that had no outcome, so that the next request can probe.
    pub(crate) fn probe_ended(&mut self) {
        if let Some(ejection) = &mut self.ejection {
            ejection.probing = false;
        }
    }
}

/// Returns whether one more of an endpoint's `all` upstreams may be ejected. At least half must remain: a wider failure
/// probably has a common cause, and the rest could not carry the load.
pub(crate) fn within_ejection_limit(all: u64, ejected: u64) -> bool {
    (ejected + 1) * 2 <= all
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn rules() -> OutlierConfig {
        OutlierConfig {
            consecutive: 5,
            rate: 0.5,
            min_requests: 20,
            window: 30 * SECOND,
            base: SECOND,
            max: 60 * SECOND,
            eject_on_5xx: false,
        }
    }

    /// Records up to `max` consecutive failures, and returns how many it took to eject the upstream.
    fn fail(health: &mut Health, fault: Fault, now: Instant, max: u32) -> Option<u32> {
        let successes = health.successes + 1;
        (1..=max).find(|_| health.failed(fault, (0, successes), now, &rules(), || true))
    }

    #[test]
    fn consecutive_failures_or_an_unresponsive_service_eject() {
        let now = Instant::now();
        for fault in Fault::ALL {
            assert_eq!(fail(&mut Health::default(), fault, now, 9), Some(5), "{fault:?}");
        }
        let mut health = Health::default();
        assert!(!health.failed(Fault::Timeout, (7, 8), now, &rules(), || true), "other requests succeeded");
        assert!(
            health.failed(Fault::Timeout, (8, 8), now, &rules(), || true),
            "no request succeeded meanwhile"
        );
        let off = OutlierConfig { consecutive: 0, rate: 0.0, ..rules() };
        let mut health = Health::default();
        assert!((0..100).all(|_| !health.failed(Fault::Timeout, (0, 0), now, &off, || true)), "disabled");
    }

    #[test]
    fn success_resets_the_streak_but_not_the_failure_rate() {
        let mut health = Health::default();
        let now = Instant::now();
        // Two of three requests fail, which is never three in a row, but is above the failure rate.
        let failures = (0..60u64).filter(|n| n % 3 != 0);
        let successes = |n: u64| n / 3 + 1;
        let ejected_at = failures
            .clone()
            .position(|n| health.failed(Fault::Status, (0, successes(n)), now, &rules(), || true));
        assert_eq!(ejected_at.map(|at| at + 1), Some(14), "14 of 20, starting with a failure");
        // If one of three requests fails, the upstream is never ejected.
        let mut health = Health::default();
        assert!((0..500).all(|n| !health.failed(Fault::Status, (0, n * 2), now, &rules(), || true)));
        // Failures older than the window do not count, and 31 requests in 30 s are below the minimum.
        let mut health = Health::default();
        let many = OutlierConfig { min_requests: 40, ..rules() };
        let ejects =
            |n| health.failed(Fault::Status, (0, u64::from(n)), now + SECOND * 2 * n, &many, || true);
        assert!(!(0..300).any(ejects));
    }

    #[test]
    fn ejection_time_doubles_and_one_probe_runs_at_a_time() {
        let mut health = Health::default();
        let mut now = Instant::now();
        let start = now;
        assert_eq!(fail(&mut health, Fault::Unreachable, now, 5), Some(5));
        for expected in [1, 2, 4, 8, 16, 32, 60, 60] {
            assert_eq!(health.state(now), HealthState::Ejected);
            assert_eq!(health.begin_probe(now), None, "still ejected");
            now += SECOND * expected;
            assert_eq!(health.state(now), HealthState::HalfOpen(Duration::ZERO));
            assert_eq!(health.begin_probe(now), Some(SECOND * expected));
            assert_eq!(
                (health.begin_probe(now), health.state(now)),
                (None, HealthState::Ejected),
                "one at a time"
            );
            health.probe_failed(Fault::Timeout, now, &rules());
        }
        let ejection = health.ejection().map(|ejection| (ejection.fault, ejection.since == start));
        assert_eq!(ejection, Some((Fault::Timeout, true)));
        now += SECOND * 60;
        assert!(health.begin_probe(now).is_some());
        health.probe_ended();
        assert_eq!(
            health.state(now),
            HealthState::HalfOpen(Duration::ZERO),
            "a probe without an outcome leaves it half-open"
        );
        assert!(health.begin_probe(now).is_some());
        health.probe_passed(now);
        assert_eq!(health.state(now), HealthState::Healthy);
        // A quick relapse keeps the backoff. A healthy minute resets it.
        let duration = |health: &Health| health.ejection().map(|ejection| ejection.duration);
        assert_eq!(fail(&mut health, Fault::Status, now + SECOND, 5), Some(5));
        assert_eq!(duration(&health), Some(60 * SECOND));
        now += SECOND * 61;
        assert!(health.begin_probe(now).is_some());
        health.probe_passed(now);
        assert_eq!(fail(&mut health, Fault::Status, now + 61 * SECOND, 5), Some(5));
        assert_eq!(duration(&health), Some(SECOND));
    }

    #[test]
    fn ejection_waits_until_the_limit_allows_it() {
        let mut health = Health::default();
        let now = Instant::now();
        assert!((0..50).all(|_| !health.failed(Fault::Status, (0, 0), now, &rules(), || false)));
        assert!(health.failed(Fault::Status, (0, 0), now, &rules(), || true));
        for (all, ejected, allowed) in
            [(0, 0, false), (1, 0, false), (2, 0, true), (2, 1, false), (5, 1, true), (5, 2, false)]
        {
            assert_eq!(within_ejection_limit(all, ejected), allowed, "{ejected} of {all}");
        }
    }

    #[test]
    fn outcome_depends_on_status_and_failure_class() {
        let plain = rules();
        let strict = OutlierConfig { eject_on_5xx: true, ..rules() };
        let record = |status: u16, class, rules| {
            Outcome::of(StatusCode::from_u16(status).unwrap_or_default(), class, rules)
        };
        for (status, outcome) in [
            (200, Outcome::Good),
            (404, Outcome::Good),
            (500, Outcome::Good),
            (502, Outcome::Bad(Fault::Status)),
            (503, Outcome::Bad(Fault::Status)),
            (504, Outcome::Bad(Fault::Status)),
        ] {
            assert_eq!(record(status, None, &plain), outcome, "{status}");
        }
        assert_eq!(record(500, None, &strict), Outcome::Bad(Fault::Status));
        assert_eq!((record(501, None, &strict), record(505, None, &strict)), (Outcome::Good, Outcome::Good));
        assert_eq!(record(502, Some(FailureClass::NotReached), &plain), Outcome::Bad(Fault::Unreachable));
        assert_eq!(record(504, Some(FailureClass::Timeout), &plain), Outcome::Bad(Fault::Timeout));
        assert_eq!(record(502, Some(FailureClass::Broken), &plain), Outcome::Bad(Fault::Broken));
        assert_eq!(record(502, Some(FailureClass::Unrelated), &plain), Outcome::Good);
    }

    /// In any order of events, an ejection stays within the configured bounds, at most one probe runs, and one
    /// successful probe restores the upstream.
    #[test]
    fn invariants_hold_for_random_events() {
        for seed in 0..500 {
            let mut rng = StdRng::seed_from_u64(seed);
            let rules = rules();
            let mut now = Instant::now();
            let mut health = Health::default();
            let mut successes = 0;
            let mut probing = false;
            for _ in 0..300 {
                now += Duration::from_millis(rng.random_range(0..3000));
                let fault = Fault::ALL[rng.random_range(0..Fault::ALL.len())];
                match rng.random_range(0..6) {
                    0 => successes += rng.random_range(0..10),
                    1 | 2 => {
                        let successes_at_send = successes - successes.min(rng.random_range(0..3));
                        let allowed = rng.random_bool(0.7);
                        health.failed(fault, (successes_at_send, successes), now, &rules, || allowed);
                    }
                    3 => {
                        let begun = health.begin_probe(now);
                        assert!(begun.is_none() || !probing, "seed {seed}: a second probe");
                        probing |= begun.is_some();
                    }
                    4 if probing => {
                        health.probe_failed(fault, now, &rules);
                        probing = false;
                    }
                    5 if probing => {
                        health.probe_ended();
                        probing = false;
                    }
                    _ => {}
                }
                if let Some(ejection) = health.ejection() {
                    assert!(
                        ejection.duration >= rules.base && ejection.duration <= rules.max,
                        "seed {seed}: {ejection:?}"
                    );
                    assert!(
                        ejection.until <= now + rules.max && ejection.probing == probing,
                        "seed {seed}: {ejection:?}"
                    );
                }
                assert!(health.recent.len() <= MAX_RECENT);
            }
            if health.ejection().is_some() {
                now += rules.max;
                assert!(probing || health.begin_probe(now).is_some(), "seed {seed}");
                health.probe_passed(now);
            }
            assert_eq!(health.state(now), HealthState::Healthy, "seed {seed}");
        }
    }
}
