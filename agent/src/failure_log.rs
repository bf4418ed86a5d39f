//! The rate-limited log of a service's failures.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use piko_net::LogThrottle;
use piko_wire::EndpointId;
use piko_wire::failure::Row;
use tracing::warn;

/// Minimum interval between log lines for the same failure of a service.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Logs each kind of service failure, by its hint, immediately, then at most once per [`LOG_INTERVAL`].
#[derive(Default)]
pub(crate) struct FailureLog(Mutex<HashMap<&'static str, LogThrottle>>);

impl FailureLog {
    /// `addr` is the service address as configured.
    pub(crate) fn log(&self, row: Row, endpoint: &EndpointId, addr: &str) {
        if row.hint.is_empty() {
            // Client errors appear only in the access log.
            return;
        }
        if let Some(times) = self.count(row) {
            warn!(
                %endpoint, service = %addr, code = row.code, times,
                "{}: {}", row.message, row.hint
            );
        }
    }

    /// Counts an occurrence. If a log line is due, returns the number of occurrences since the last one.
    fn count(&self, row: Row) -> Option<u64> {
        let mut throttles = self.0.lock();
        let throttle = throttles.entry(row.hint).or_insert_with(|| LogThrottle::new(LOG_INTERVAL));
        throttle.count()
    }
}

#[cfg(test)]
mod tests {
    use piko_wire::failure::AgentFailure;
    use tokio::time::{Instant, sleep_until};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failure_is_logged_once_a_minute_with_a_count() {
        let failure_log = FailureLog::default();
        let start = Instant::now();
        for (seconds, failure, expected) in [
            (0, AgentFailure::Refused, Some(1)),
            (1, AgentFailure::Refused, None),
            (59, AgentFailure::Refused, None),
            (59, AgentFailure::Dns, Some(1)),
            (60, AgentFailure::Refused, Some(3)),
            (61, AgentFailure::Refused, None),
        ] {
            sleep_until(start + Duration::from_secs(seconds)).await;
            assert_eq!(failure_log.count(failure.row()), expected, "after {seconds} s");
        }
    }
}
