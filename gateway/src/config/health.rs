//! Outlier detection settings: `health`.

use piko_units::{HumanDuration, Invalid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Outlier detection, which ejects upstreams whose services fail.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HealthConfig {
    /// Consecutive failures that eject an upstream. A request fails if the service is unreachable, truncates its
    /// response, or responds with 502, 503 or 504. A single timeout is enough if no request succeeded in the meantime.
    /// 0: disabled.
    pub consecutive_failures: u32,
    /// Fraction of failed requests within `window` that ejects an upstream, from 0.01 to 1. 0: disabled.
    pub failure_rate: f64,
    /// Minimum number of requests within `window` for `failure_rate` to apply.
    pub min_requests: u32,
    /// Time window over which `failure_rate` is measured.
    pub window: HumanDuration,
    /// Duration of the first ejection. It doubles with each further ejection. When it ends, one request probes the
    /// upstream.
    pub base_time: HumanDuration,
    /// Maximum duration of an ejection.
    pub max_time: HumanDuration,
    /// Also count 500 and other 5xx responses as failures, except 501 and 505, which clients cause.
    pub eject_on_5xx: bool,
}

impl Default for HealthConfig {
    fn default() -> Self {
        HealthConfig {
            consecutive_failures: 5,
            failure_rate: 0.5,
            min_requests: 20,
            window: HumanDuration::secs(30),
            base_time: HumanDuration::secs(1),
            max_time: HumanDuration::secs(60),
            eject_on_5xx: false,
        }
    }
}

impl HealthConfig {
    pub(super) fn validate(&self) -> Result<(), Invalid> {
        let invalid = |key: &str, message: &str| Err(Invalid::new(format!("health.{key}"), message));
        if self.failure_rate != 0.0 && !(0.01..=1.0).contains(&self.failure_rate) {
            return invalid("failure_rate", "must be from 0.01 to 1, or 0 to disable");
        }
        if self.window.get().is_zero() {
            return invalid("window", "must be more than 0");
        }
        if self.base_time.get().is_zero() {
            return invalid("base_time", "must be more than 0");
        }
        if self.max_time.get() < self.base_time.get() {
            return invalid("max_time", "must not be less than health.base_time");
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn invalid_durations_and_rates_are_rejected() {
        HealthConfig::default().validate().unwrap();
        type Edit = fn(&mut HealthConfig);
        let edits: [(&str, Edit); 5] = [
            ("failure_rate", |c| c.failure_rate = 1.5),
            ("failure_rate", |c| c.failure_rate = -0.5),
            ("window", |c| c.window = HumanDuration::secs(0)),
            ("base_time", |c| c.base_time = HumanDuration::secs(0)),
            ("max_time", |c| c.max_time = HumanDuration::millis(900)),
        ];
        for (key, edit) in edits {
            let mut config = HealthConfig::default();
            edit(&mut config);
            assert_eq!(config.validate().unwrap_err().key, format!("health.{key}"));
        }
    }
}
