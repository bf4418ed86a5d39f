//! Request and error rates, computed on demand. There is no background sampler: a rate covers the time since an earlier
//! query, which is a few seconds while the page is open.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::metrics::{Metrics, Totals};

/// Minimum interval for a rate, once that much history exists.
const SPAN: Duration = Duration::from_secs(5);
/// Samples older than this are discarded.
const MAX_AGE: Duration = Duration::from_secs(60);

/// Traffic of one endpoint.
#[derive(Debug, Default, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Rate {
    /// Requests per second.
    pub(crate) per_s: f64,
    /// Responses with status 500 or above, per second.
    pub(crate) failed_per_s: f64,
    pub(crate) in_flight: i64,
    /// Seconds of request time per second. Divide by `per_s` for the mean latency.
    pub(crate) busy: f64,
}

impl Rate {
    /// Adds the rate of another node.
    pub(crate) fn add(&mut self, other: &Rate) {
        self.per_s += other.per_s;
        self.failed_per_s += other.failed_per_s;
        self.busy += other.busy;
        self.in_flight += other.in_flight;
    }
}

/// Occurrences of one error code.
#[derive(Debug, Default, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Failures {
    pub(crate) total: u64,
    pub(crate) per_minute: f64,
}

/// A sample of the counters.
#[derive(Clone, Default)]
struct Counters {
    endpoints: BTreeMap<String, Totals>,
    errors: BTreeMap<String, u64>,
}

/// The last two samples taken at least [`SPAN`] apart.
#[derive(Default)]
pub(crate) struct History(Mutex<VecDeque<(Instant, Counters)>>);

impl History {
    /// Returns the baseline sample and its age, and stores the current sample if one is due.
    fn before(&self, now: Instant, counted: &Counters) -> Option<(Duration, Counters)> {
        let mut history = self.0.lock();
        history.retain(|(at, _)| now.saturating_duration_since(*at) < MAX_AGE);
        let before =
            history.front().map(|(at, counted)| (now.saturating_duration_since(*at), counted.clone()));
        if history.back().is_none_or(|(at, _)| now.saturating_duration_since(*at) >= SPAN) {
            history.push_back((now, counted.clone()));
            if history.len() > 2 {
                history.pop_front();
            }
        }
        before.filter(|(span, _)| !span.is_zero())
    }
}

/// Requests by endpoint, and failures by code.
pub(crate) fn rates(
    history: &History,
    metrics: &Metrics,
    now: Instant,
) -> (BTreeMap<String, Rate>, BTreeMap<String, Failures>) {
    let counted = Counters { endpoints: metrics.endpoints.totals(), errors: metrics.proxy.failures() };
    let before = history.before(now, &counted);
    let (span, before) = before.map_or((1.0, None), |(span, before)| (span.as_secs_f64(), Some(before)));
    // Without a baseline, rates are zero. Counters restart from 0 if an endpoint loses its metrics slot.
    let since = |before: Option<u64>, now: u64| now.saturating_sub(before.unwrap_or(0)) as f64 / span;
    let endpoint = |(name, now): (&String, &Totals)| {
        let past = before.as_ref().map(|before| before.endpoints.get(name).copied().unwrap_or_default());
        let rate = past.map_or(Rate::default(), |past| Rate {
            per_s: since(Some(past.requests), now.requests),
            failed_per_s: since(Some(past.failed), now.failed),
            busy: ((now.seconds - past.seconds) / span).max(0.0),
            in_flight: 0,
        });
        (name.clone(), Rate { in_flight: now.in_flight, ..rate })
    };
    let error = |(code, total): (&String, &u64)| {
        let past = before.as_ref().map(|before| before.errors.get(code).copied());
        let per_minute = past.map_or(0.0, |past| 60.0 * since(past, *total));
        (code.clone(), Failures { total: *total, per_minute })
    };
    (counted.endpoints.iter().map(endpoint).collect(), counted.errors.iter().map(error).collect())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn rates_use_the_previous_sample_as_baseline() {
        let history = History::default();
        let metrics = Metrics::new(10);
        let start = Instant::now();
        let request = |status: u16| {
            let entry = metrics.endpoints.enter(&"shop".parse().unwrap());
            entry.done(status, Duration::from_millis(500), 0, 0);
        };
        let at = |seconds: u64| rates(&history, &metrics, start + Duration::from_secs(seconds));
        for _ in 0..10 {
            request(200);
        }
        assert_eq!(at(0).0["shop"], Rate::default(), "the first sample has no baseline");
        for _ in 0..8 {
            request(200);
        }
        for _ in 0..2 {
            request(502);
        }
        metrics.proxy.errors.with_label_values(&["service_refused"]).inc_by(2);
        let (endpoints, errors) = at(2);
        assert_eq!(endpoints["shop"], Rate { per_s: 5.0, failed_per_s: 1.0, in_flight: 0, busy: 2.5 });
        assert_eq!(errors["service_refused"], Failures { total: 2, per_minute: 60.0 });
        assert_eq!(at(5).0["shop"].per_s, 2.0, "frequent queries do not shorten the span");
        assert_eq!(at(10).0["shop"].per_s, 1.0);
        assert_eq!(at(11).0["shop"].per_s, 0.0, "the baseline is the sample at 5 s");
        assert_eq!(at(600).0["shop"], Rate::default(), "the baseline has expired");
    }
}
