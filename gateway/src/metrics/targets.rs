//! Every metric of what carries requests: the tunnels of agents, all together, and the link to each other node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use piko_telemetry::metrics::{counter, counters, fractions, gauge, gauges, raise};
use piko_tunnel::ByteCounters;
use prometheus::{GaugeVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry};

/// Counted where tunnels and links are driven; set when somebody asks.
pub(crate) struct TargetMetrics {
    /// Streams cut off, on tunnels and links.
    pub stalled: Arc<AtomicU64>,
    stalled_streams: IntCounter,
    /// The bytes of tunnels. Those of a link are its own.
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
                "Streams of tunnels and links cut off, as they held bytes that nobody read",
            ),
            moved: Arc::default(),
            tunnel_bytes: counters(
                r,
                "piko_upstream_tunnel_bytes_total",
                "Bytes on tunnels, in from agents and out to them, frames included",
                &["direction"],
            ),
            tunnel_streams: gauge(
                r,
                "piko_upstream_tunnel_streams",
                "Requests and connections that are open on tunnels",
            ),
            tunnel_rtt: fractions(
                r,
                "piko_upstream_tunnel_rtt_seconds",
                "How long agents took to answer the last PING, by share of the tunnels",
                &["share"],
            ),
            links: gauges(
                r,
                "piko_cluster_links",
                "The link to each active node: 1 while it is up and answers, else 0",
                &["node_id"],
            ),
            link_bytes: counters(
                r,
                "piko_cluster_link_bytes_total",
                "Bytes on the link to a node, in from there and out to it, frames included",
                &["node_id", "direction"],
            ),
            link_streams: gauges(
                r,
                "piko_cluster_link_streams",
                "Requests and connections that are open on the link to a node",
                &["node_id"],
            ),
            link_rtt: fractions(
                r,
                "piko_cluster_link_rtt_seconds",
                "How long the other node took to answer the last PING on the link to it",
                &["node_id"],
            ),
        }
    }

    /// Shows no link any more: nodes come and go.
    pub(crate) fn forget_links(&self) {
        self.links.reset();
        self.link_bytes.reset();
        self.link_streams.reset();
        self.link_rtt.reset();
    }

    /// Shows the bytes of the link to a node, which was forgotten.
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
