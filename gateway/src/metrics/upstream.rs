//! Metrics of the agents connected to this node: tunnels, handshakes and ejections.

use piko_telemetry::metrics::{counters, gauge};
use prometheus::{IntCounterVec, IntGauge, Registry};

use super::gauge_guard::GaugeGuard;

pub(crate) struct UpstreamMetrics {
    tunnels: IntGauge,
    suspended: IntGauge,
    lanes: IntGauge,
    handshakes: IntCounterVec,
    /// `piko_upstreams_ejections_total{reason}`
    pub ejections: IntCounterVec,
}

impl UpstreamMetrics {
    pub(super) fn new(r: &Registry) -> UpstreamMetrics {
        UpstreamMetrics {
            tunnels: gauge(r, "piko_upstream_tunnels", "Agent tunnels connected to this node"),
            suspended: gauge(
                r,
                "piko_upstream_tunnels_suspended",
                "Tunnels that do not respond, and are kept for their open streams",
            ),
            lanes: gauge(r, "piko_upstream_lanes", "Additional connections (lanes) opened by busy agents"),
            handshakes: counters(
                r,
                "piko_upstream_handshakes_total",
                "Tunnel handshakes; `result` is `accepted`, `resumed`, `relayed` (resumed for another node) or an error code",
                &["result"],
            ),
            ejections: counters(
                r,
                "piko_upstreams_ejections_total",
                "Upstreams ejected because their service was failing",
                &["reason"],
            ),
        }
    }

    /// Counts an accepted handshake.
    pub(crate) fn handshake_accepted(&self) {
        self.handshakes.with_label_values(&["accepted"]).inc();
    }

    pub(crate) fn handshake_resumed(&self, is_relayed: bool) {
        self.handshakes.with_label_values(&[if is_relayed { "relayed" } else { "resumed" }]).inc();
    }

    /// Counts a rejected handshake by its error code.
    pub(crate) fn handshake_refused(&self, code: &'static str) {
        self.handshakes.with_label_values(&[code]).inc();
    }

    /// Counts an additional lane until the guard drops.
    pub(crate) fn lane_opened(&self) -> GaugeGuard {
        GaugeGuard::new(&self.lanes)
    }

    /// Counts a suspended tunnel until the guard drops.
    pub(crate) fn tunnel_suspended(&self) -> GaugeGuard {
        GaugeGuard::new(&self.suspended)
    }

    /// Counts an open tunnel until the guard drops.
    pub(crate) fn tunnel_opened(&self) -> GaugeGuard {
        GaugeGuard::new(&self.tunnels)
    }
}
