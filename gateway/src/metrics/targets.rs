//! Transport metrics: agent tunnels in aggregate, and the link to each peer node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use piko_telemetry::metrics::{counter, counters, fractions, gauge, gauges, raise};
use piko_tunnel::ByteCounters;
use prometheus::{GaugeVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry};

/// Tunnel and link tasks update the shared counters, and each scrape copies them to the metrics.
pub(crate) struct TargetMetrics {
    /// Stalled streams that were reset, on tunnels and links.
    pub stalled: Arc<AtomicU64>,
    stalled_streams: IntCounter,
    /// Bytes on all tunnels. Each link has its own counters.
    pub moved: Arc<ByteCounters>,
    tunnel_bytes: IntCounterVec,
    /// `piko_upstream_tunnel_streams`
    pub tunnel_streams: IntGauge,
    /// `piko_upstream_tunnel_rtt_seconds{share}`
    pub tunnel_rtt: GaugeVec,
    /// `piko_cluster_links{node_id}`
    pub links: IntGaugeVec,
    link_bytes: IntCounterVec,
    /// `piko_cluster_link_streams{node_id}`
    pub link_streams: IntGaugeVec,
    /// `piko_cluster_link_rtt_seconds{node_id}`
    pub link_rtt: GaugeVec,
}

impl TargetMetrics {
    pub(super) fn new(r: &Registry) -> TargetMetrics {
        TargetMetrics {
            stalled: Arc::default(),
            stalled_streams: counter(
                r,
                "piko_upstream_stalled_streams_total",
                "Tunnel and link streams reset because their data went unread for `tunnel.stall_timeout`",
            ),
            moved: Arc::default(),
            tunnel_bytes: counters(
                r,
                "piko_upstream_tunnel_bytes_total",
                "Bytes received from (`in`) and sent to (`out`) agents, including framing; updated with each PING",
                &["direction"],
            ),
            tunnel_streams: gauge(
                r,
                "piko_upstream_tunnel_streams",
                "Open streams (requests and TCP connections) on tunnels",
            ),
            tunnel_rtt: fractions(
                r,
                "piko_upstream_tunnel_rtt_seconds",
                "Round-trip time of the last PING, including queueing: the median, 99th percentile and maximum \
                 over all tunnels",
                &["share"],
            ),
            links: gauges(
                r,
                "piko_cluster_links",
                "1 if the link to an active node is up and responsive, otherwise 0",
                &["node_id"],
            ),
            link_bytes: counters(
                r,
                "piko_cluster_link_bytes_total",
                "Bytes received (`in`) and sent (`out`) on the link to a node, including framing; updated with \
                 each PING",
                &["node_id", "direction"],
            ),
            link_streams: gauges(
                r,
                "piko_cluster_link_streams",
                "Open streams (requests and TCP connections) on the link to a node",
                &["node_id"],
            ),
            link_rtt: fractions(
                r,
                "piko_cluster_link_rtt_seconds",
                "Round-trip time of the last PING on the link to a node",
                &["node_id"],
            ),
        }
    }

    /// Removes all link series, so that departed nodes disappear.
    pub(crate) fn forget_links(&self) {
        self.links.reset();
        self.link_bytes.reset();
        self.link_streams.reset();
        self.link_rtt.reset();
    }

    /// Sets the byte counters of a link. Call it after [`Self::forget_links`].
    pub(crate) fn set_link_bytes(&self, node: &str, moved: &ByteCounters) {
        for (direction, bytes) in moved.by_direction() {
            raise(&self.link_bytes.with_label_values(&[node, direction]), bytes);
        }
    }

    pub(super) fn read(&self) {
        raise(&self.stalled_streams, self.stalled.load(Relaxed));
        for (direction, bytes) in self.moved.by_direction() {
            raise(&self.tunnel_bytes.with_label_values(&[direction]), bytes);
        }
    }
}
