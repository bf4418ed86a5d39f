//! Connection metrics, by TCP port.

use std::sync::Arc;

use piko_net::{Counts, Reason};
use piko_telemetry::metrics::{counter, counters, gauges, raise};
use prometheus::{IntCounter, IntCounterVec, IntGaugeVec, Registry};

/// Connection counts of each TCP port. The accept loops update them, and each scrape copies them to the metrics.
pub(crate) struct PortCounts {
    pub proxy: Arc<Counts>,
    pub upstream: Arc<Counts>,
    pub admin: Arc<Counts>,
    pub peer: Arc<Counts>,
    /// All public TCP ports.
    pub tcp: Arc<Counts>,
    /// The flows of all public UDP ports.
    pub udp: Arc<Counts>,
    pub dropped_datagrams: IntCounter,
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
            tcp: counts("tcp"),
            udp: counts("udp"),
            dropped_datagrams: counter(
                r,
                "piko_udp_dropped_datagrams_total",
                "Datagrams dropped by public UDP ports: over a limit, or of a refused flow",
            ),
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
        for counts in [&self.proxy, &self.upstream, &self.admin, &self.peer, &self.tcp, &self.udp] {
            let port = counts.port();
            self.open.with_label_values(&[port]).set(counts.open() as i64);
            raise(&self.accepted.with_label_values(&[port]), counts.accepted());
            for reason in Reason::ALL {
                raise(&self.closed.with_label_values(&[port, reason.as_str()]), counts.of(reason));
            }
        }
    }
}
