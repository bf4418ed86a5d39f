//! When a failed order is retried.

use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::transport::Transient;

/// Seconds between attempts. Let's Encrypt allows five failed validations per name and hour.
const BACKOFF: [i64; 8] = [5, 30, 180, 900, 2700, 3600, 2 * 3600, 6 * 3600];
/// From this attempt on there is one a day. Let's Encrypt pauses a name that keeps failing more often.
const DAILY_FROM: usize = 32;
const DAY: i64 = 24 * 3600;
/// However soon a certificate expires, its backoff may grow to this many seconds.
const URGENT_BACKOFF: i64 = 900;
/// Bounds a delay that the certificate authority requests, in seconds.
const MAX_DELAY: i64 = 7 * DAY;
const MAX_ERROR_CHARS: usize = 1000;
/// This many rate limited names under one domain suggest that the limit is the domain's.
const DOMAIN_THRESHOLD: usize = 3;
/// How long a rate limited name counts against its domain, in seconds.
const DOMAIN_PAUSE: i64 = 3600;

/// A failed attempt.
pub(super) struct OrderError {
    pub(super) message: String,
    pub(super) transient: Option<Transient>,
}

/// The last failed order of a name.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct OrderFailure {
    /// The version of the certificate that the order should have replaced. A later certificate voids the failure.
    pub(super) version: i64,
    pub(super) attempts: usize,
    pub(super) retry_at: i64,
    pub(super) error: String,
    /// The end of the delay that the authority requested, which nothing shortens.
    #[serde(default)]
    pub(super) retry_after: i64,
    /// When a rate limit was hit, or 0.
    #[serde(default)]
    limited_at: i64,
}

impl OrderFailure {
    /// The failure that follows `earlier` attempts. `version` is the expiry of the current certificate, if any.
    pub(super) fn new(version: i64, earlier: usize, error: &OrderError, now: i64) -> OrderFailure {
        let mut backoff = if earlier >= DAILY_FROM { DAY } else { BACKOFF[earlier.min(BACKOFF.len() - 1)] };
        if version > now {
            backoff = backoff.min(URGENT_BACKOFF.max((version - now) / 10));
        }
        let (requested, limited_at) = match error.transient {
            Some(Transient::RateLimited(delay)) => (delay, now),
            Some(Transient::Unavailable(delay)) => (delay, 0),
            None => (Duration::ZERO, 0),
        };
        let retry_after = now + i64::try_from(requested.as_secs()).unwrap_or(MAX_DELAY).min(MAX_DELAY);
        OrderFailure {
            version,
            attempts: earlier.saturating_add(1),
            retry_at: retry_after.max(now + backoff),
            error: error.message.chars().take(MAX_ERROR_CHARS).collect(),
            retry_after,
            limited_at,
        }
    }

    /// Retries as soon as the authority allows.
    pub(super) fn skip_backoff(&mut self, now: i64) {
        self.retry_at = self.retry_at.min(self.retry_after.max(now));
    }
}

/// The domains under which first orders wait, because they would be rate limited too.
pub(super) struct PausedDomains(HashMap<String, Vec<i64>>);

impl PausedDomains {
    pub(super) fn new(failures: &HashMap<String, OrderFailure>, now: i64) -> PausedDomains {
        let mut ends = HashMap::<String, Vec<i64>>::new();
        for (name, failure) in failures {
            let end = failure.retry_after.min(failure.limited_at.saturating_add(DOMAIN_PAUSE));
            if end > now {
                ends.entry(parent(name).to_owned()).or_default().push(end);
            }
        }
        for ends in ends.values_mut() {
            ends.sort_unstable_by(|a, b| b.cmp(a));
        }
        PausedDomains(ends)
    }

    /// When the pause of this name's domain ends.
    pub(super) fn until(&self, name: &str) -> Option<i64> {
        self.0.get(parent(name))?.get(DOMAIN_THRESHOLD - 1).copied()
    }
}

/// The parent domain, unless that is a top-level domain.
fn parent(name: &str) -> &str {
    name.split_once('.').map(|(_, parent)| parent).filter(|parent| parent.contains('.')).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn failure(version: i64, earlier: usize, transient: Option<Transient>) -> OrderFailure {
        OrderFailure::new(version, earlier, &OrderError { message: "refused".into(), transient }, NOW)
    }

    #[test]
    fn a_failing_name_stays_within_the_limits_of_lets_encrypt() {
        let attempts_within = |seconds| {
            let times = (0..).scan(0, |time, earlier| {
                *time += failure(0, earlier, None).retry_at - NOW;
                Some(*time)
            });
            1 + times.take_while(|time| *time < seconds).count()
        };
        assert_eq!(attempts_within(3600), 5);
        assert!(attempts_within(1000 * DAY) < 1000 + 50);
        assert_eq!(failure(NOW + DAY, 100, None).retry_at, NOW + DAY / 10, "the certificate expires soon");
    }

    #[test]
    fn only_the_backoff_can_be_skipped() {
        let limited = Some(Transient::RateLimited(Duration::from_secs(60)));
        for (transient, retry_at) in [(None, NOW), (limited, NOW + 60)] {
            let mut failure = failure(0, 5, transient);
            failure.skip_backoff(NOW);
            assert_eq!(failure.retry_at, retry_at);
        }
    }

    #[test]
    fn rate_limits_pause_only_their_domain() {
        let limited = failure(0, 0, Some(Transient::RateLimited(Duration::from_hours(24))));
        let names =
            ["a.example.com", "b.example.com", "c.example.com", "a.example.org", "a.net", "b.net", "c.net"];
        let failures = names.map(|name| (name.to_owned(), limited.clone())).into();
        let paused = PausedDomains::new(&failures, NOW);
        let ends = ["d.example.com", "b.example.org", "d.net"].map(|name| paused.until(name));
        assert_eq!(ends, [Some(NOW + DOMAIN_PAUSE), None, None]);
    }
}
