//! Metrics settings: `metrics`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Prometheus metrics, served on the admin port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsConfig {
    /// Maximum number of endpoints with their own metrics (`piko_endpoint_…`), about 30 time series each. Slots go to
    /// the first endpoints requested and are freed after an hour of inactivity. The rest are aggregated as `(other)`.
    /// 0: no per-endpoint metrics.
    pub max_endpoints: u32,
}

impl Default for MetricsConfig {
    fn default() -> Self {
        MetricsConfig { max_endpoints: 100 }
    }
}
