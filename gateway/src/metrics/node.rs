//! Metrics of the conditions of a node that last until an operator acts.

use piko_telemetry::metrics::{gauge, gauges};
use prometheus::{IntGauge, IntGaugeVec, Registry};

pub(crate) struct NodeMetrics {
    pub(crate) phase: IntGaugeVec,
    pub(crate) time: IntGauge,
    pub(crate) address_lost: IntGauge,
    pub(crate) reload_failed: IntGauge,
    pub(crate) revocations_unsaved: IntGauge,
}

impl NodeMetrics {
    pub(super) fn new(r: &Registry) -> NodeMetrics {
        NodeMetrics {
            phase: gauges(
                r,
                "piko_node_phase",
                "1 for the node's phase, else 0: `starting`, `serving`, `drained` or `leaving`",
                &["phase"],
            ),
            time: gauge(r, "piko_node_time_seconds", "The node's clock, as a Unix timestamp"),
            address_lost: gauge(
                r,
                "piko_node_address_lost",
                "1 if the machine no longer has the address that the node advertises to its cluster, else 0",
            ),
            reload_failed: gauge(r, "piko_config_reload_failed", "1 if the last reload was refused, else 0"),
            revocations_unsaved: gauge(
                r,
                "piko_node_revocations_unsaved",
                "1 while the node enforces revocations that it has not written to its `data_dir`, else 0",
            ),
        }
    }
}
