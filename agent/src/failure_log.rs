//! The rate-limited log of a service's failures.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use piko_wire::EndpointId;
use piko_wire::failure::Row;
use tokio::time::Instant;
use tracing::warn;

/// Minimum interval between log lines for the same failure of a service.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Logs each kind of service failure, by its hint, immediately, then at most once per [`LOG_INTERVAL`].
#[derive(Default)]
pub(crate) struct FailureLog(Mutex<HashMap<&'static str, LastLogged>>);

struct LastLogged {
    at: Instant,
    /// Occurrences since that log line.
    suppressed: u64,
}

impl FailureLog {
    /// `addr` is the service address as configured.
    pub(crate) fn log(&self, row: Row, endpoint: &EndpointId, addr: &str) {
        if row.hint.is_empty() {
            // Client errors appear only in the access log.
            return;
        }
        if let Some(times) = self.should_log(row, Instant::now()) {
            warn!(
                %endpoint, service = %addr, code = row.code, times,
                "{}: {}", row.message, row.hint
            );
        }
    }

    /// Counts an occurrence. If a log line is due, returns the number of occurrences since the last one.
    fn should_log(&self, row: Row, now: Instant) -> Option<u64> {
        let mut all = self.0.lock();
        let Some(last) = all.get_mut(row.hint) else {
            all.insert(row.hint, LastLogged { at: now, suppressed: 0 });
            return Some(1);
        };
        last.suppressed += 1;
        if now < last.at + LOG_INTERVAL {
            return None;
        }
        last.at = now;
        Some(std::mem::take(&mut last.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use piko_wire::failure::AgentFailure;

    use super::*;

    #[test]
    fn failure_is_logged_once_a_minute_with_a_count() {
        let failure_log = FailureLog::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(failure_log.should_log(AgentFailure::Refused.row(), at(0)), Some(1));
        assert_eq!(failure_log.should_log(AgentFailure::Refused.row(), at(1)), None);
        assert_eq!(failure_log.should_log(AgentFailure::Refused.row(), at(59)), None);
        assert_eq!(failure_log.should_log(AgentFailure::Dns.row(), at(59)), Some(1));
        assert_eq!(failure_log.should_log(AgentFailure::Refused.row(), at(60)), Some(3));
        assert_eq!(failure_log.should_log(AgentFailure::Refused.row(), at(61)), None);
    }
}
