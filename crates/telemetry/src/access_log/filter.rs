//! Request sampling and field selection for the access log.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;
use std::time::Duration;

use super::config::AccessLogConfig;
use super::fields::{Field, Side};

/// A configured access log.
#[derive(Debug, Clone)]
pub struct AccessLog {
    /// Its configuration.
    pub config: AccessLogConfig,
    /// A bit set of [`Field`]s.
    fields: u32,
}

impl AccessLog {
    /// Creates an access log from a validated configuration. An invalid field list selects no fields.
    pub fn new(config: &AccessLogConfig, side: Side) -> AccessLog {
        AccessLog { fields: side.mask(&config.fields).unwrap_or_default(), config: config.clone() }
    }

    /// Whether to log a request. `status` is 0 if there was no response, and `failed` means that a node or agent could
    /// not serve it. Sampling hashes `id`, so node and agent log the same requests.
    pub fn wants<'i>(&self, status: u16, failed: bool, id: impl FnOnce() -> Option<&'i [u8]>) -> bool {
        let AccessLogConfig { min_status, sample_one_in, disable, .. } = self.config;
        if disable || failed {
            return !disable;
        }
        if status < min_status {
            return false;
        }
        let chosen = || match id() {
            Some(id) => fnv(id).is_multiple_of(sample_one_in),
            // Without a request ID (`proxy.request_id: pass`), sample randomly.
            None => RandomState::new().hash_one(()).is_multiple_of(u64::from(sample_one_in)),
        };
        sample_one_in <= 1 || status >= 400 || chosen()
    }

    /// Evaluates `value` only if `field` is logged.
    pub fn show<T>(&self, field: Field, value: impl FnOnce() -> T) -> Option<T> {
        (self.fields & field.bit() != 0).then(value)
    }
}

/// Converts a duration to milliseconds with microsecond precision.
pub fn ms(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}

/// FNV-1a, with the high bits mixed into the low ones. Unlike the standard library's hash, it is stable across versions
/// of node and agent. A client that picks its request IDs can avoid being sampled, which is acceptable.
fn fnv(bytes: &[u8]) -> u32 {
    let hash =
        bytes.iter().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
    (hash ^ hash >> 15).wrapping_mul(0x2c1b_3c6d)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(change: impl FnOnce(&mut AccessLogConfig)) -> AccessLog {
        let mut config = AccessLogConfig::default();
        change(&mut config);
        AccessLog::new(&config, Side::Node)
    }

    #[test]
    fn successes_are_sampled_and_failures_always_logged() {
        let log = log(|config| config.sample_one_in = 10);
        let ids: Vec<_> = (0..10_000).map(|n: u32| format!("{n:032x}")).collect();
        let chosen = ids.iter().filter(|id| log.wants(200, false, || Some(id.as_bytes()))).count();
        assert!((800..1_200).contains(&chosen), "{chosen}");
        let again = ids.iter().filter(|id| log.wants(204, false, || Some(id.as_bytes()))).count();
        assert_eq!(chosen, again, "the id alone decides");
        assert!(ids.iter().all(|id| log.wants(404, false, || Some(id.as_bytes()))));
        assert!(ids.iter().all(|id| log.wants(0, true, || Some(id.as_bytes()))));
    }

    #[test]
    fn min_status_does_not_filter_failures() {
        let log = log(|config| config.min_status = 500);
        assert!(
            !log.wants(200, false, || None)
                && !log.wants(404, false, || None)
                && log.wants(500, false, || None)
        );
        assert!(log.wants(200, true, || None), "a truncated response");
    }

    #[test]
    fn only_configured_fields_are_logged() {
        let default_log = log(|_| ());
        assert_eq!(default_log.show(Field::Method, || 1), Some(1));
        assert_eq!(default_log.show(Field::UserAgent, || 1), None);
        let chosen = log(|config| config.fields = vec!["user_agent".into()]);
        assert_eq!(chosen.show(Field::Method, || 1), None);
        assert_eq!(chosen.show(Field::UserAgent, || 1), Some(1));
        let invalid = AccessLogConfig { fields: vec!["tries".into()], ..AccessLogConfig::default() };
        assert!(invalid.validate("access_log", Side::Node).is_ok());
        let refused = invalid.validate("access_log", Side::Agent).expect_err("agents have no such field");
        assert_eq!(refused.key, "access_log.fields");
        assert!(refused.message.contains("duration_ms"), "{}", refused.message);
    }
}
