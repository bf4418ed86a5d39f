//! Connection metrics, by TCP port.

use std::sync::Arc;

use piko_net::{Counts, Reason};
use piko_telemetry::metrics::{counters, gauges, raise};
use prometheus::{IntCounterVec, IntGaugeVec, Registry};

/// Connection counts of each TCP port. The accept loops update them, and each scrape copies them to the metrics.
pub(crate) struct PortCounts {
    pub proxy: Arc<Counts>,
    pub upstream: Arc<Counts>,
    pub admin: Arc<Counts>,
    pub peer: Arc<Counts>,
    open: IntGaugeVec,
    accepted: IntCounterVec,
    closed: IntCounterVec,
}

impl PortCounts {
    pub(super) fn new(r: &Registry) -> PortCounts {
        let counts = |port| Arc::new(Counts::new(port));
        PortCounts {
            proxy: counts("proxy"),
            upstream: counts("upstream"),
            admin: counts("admin"),
            peer: counts("peer"),
            open: gauges(r, "piko_port_connections", "Open connections", &["port"]),
            accepted: counters(r, "piko_port_accepted_total", "Connections accepted", &["port"]),
            closed: counters(
                r,
                "piko_port_cut_total",
                "Connections rejected or closed by the node",
                &["port", "reason"],
            ),
        }
    }

    pub(super) fn read(&self) {
        for counts in [&self.proxy, &self.upstream, &self.admin, &self.peer] {
            let port = counts.port();
            self.open.with_label_values(&[port]).set(counts.open() as i64);
            raise(&self.accepted.with_label_values(&[port]), counts.accepted());
            for reason in Reason::ALL {
                raise(&self.closed.with_label_values(&[port, reason.as_str()]), counts.of(reason));
            }
        }
    }
}
