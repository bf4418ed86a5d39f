//! Metrics of the policies in effect.

use piko_telemetry::metrics::{gauge, gauges};
use prometheus::{IntGauge, IntGaugeVec, Registry};

pub(crate) struct ConfigMetrics {
    pub(crate) digest: IntGauge,
    /// A vector without labels, so that it is absent without a key set.
    pub(crate) jwks_digest: IntGaugeVec,
    pub(crate) errors: IntGauge,
    /// A vector without labels, so that it is absent without a source.
    pub(crate) source_up: IntGaugeVec,
}

impl ConfigMetrics {
    pub(crate) fn new(r: &Registry) -> ConfigMetrics {
        ConfigMetrics {
            digest: gauge(
                r,
                "piko_config_digest",
                "Digest of the policies and keys in effect; equal on nodes that agree",
            ),
            jwks_digest: gauges(
                r,
                "piko_config_jwks_digest",
                "Digest of the keys fetched from the key sets of the proxy and upstream ports; equal on nodes that agree",
                &[],
            ),
            errors: gauge(
                r,
                "piko_config_errors",
                "Dynamic entries that are invalid, or that the file overrides",
            ),
            source_up: gauges(
                r,
                "piko_config_source_up",
                "1 if the last poll of the dynamic source succeeded, else 0",
                &[],
            ),
        }
    }
}
