//! Gossip metrics.

use piko_telemetry::metrics::{counter, counters};
use prometheus::{IntCounter, IntCounterVec, Registry};

/// Table replication traffic on the gossip port. Excludes memberlist's own probes and state exchanges.
#[derive(Clone)]
pub(crate) struct GossipMetrics {
    pub inbound: GossipDirection,
    pub outbound: GossipDirection,
    /// `piko_gossip_dropped_total{reason}`
    pub dropped: IntCounterVec,
}

/// One direction of gossip.
#[derive(Clone)]
pub(crate) struct GossipDirection {
    connections: IntCounter,
    stream_bytes: IntCounter,
    packet_bytes: IntCounter,
    delta_entries: IntCounter,
}

impl GossipMetrics {
    pub(super) fn new(r: &Registry) -> GossipMetrics {
        GossipMetrics {
            inbound: GossipDirection {
                connections: counter(
                    r,
                    "piko_gossip_connections_inbound_total",
                    "Table replication connections accepted",
                ),
                stream_bytes: counter(
                    r,
                    "piko_gossip_stream_bytes_inbound_total",
                    "Message bytes received over connections",
                ),
                packet_bytes: counter(
                    r,
                    "piko_gossip_packet_bytes_inbound_total",
                    "Message bytes received in packets",
                ),
                delta_entries: counter(
                    r,
                    "piko_gossip_delta_entries_inbound_total",
                    "Endpoint changes received",
                ),
            },
            outbound: GossipDirection {
                connections: counter(
                    r,
                    "piko_gossip_connections_outbound_total",
                    "Table replication connections opened",
                ),
                stream_bytes: counter(
                    r,
                    "piko_gossip_stream_bytes_outbound_total",
                    "Message bytes sent over connections",
                ),
                packet_bytes: counter(
                    r,
                    "piko_gossip_packet_bytes_outbound_total",
                    "Message bytes sent in packets",
                ),
                delta_entries: counter(
                    r,
                    "piko_gossip_delta_entries_outbound_total",
                    "Endpoint changes sent",
                ),
            },
            dropped: counters(
                r,
                "piko_gossip_dropped_total",
                "Gossip messages dropped: `unproved` or `stranger` (missing or wrong secret), `replayed` or `old` \
                 (seen before), `no_member` (unknown sender), `over_cap` (above `cluster.max_endpoints_per_node`), \
                 `crowded` (too many at once)",
                &["reason"],
            ),
        }
    }
}

impl GossipDirection {
    pub(crate) fn count(&self, in_packet: bool, bytes: usize, entries: usize) {
        if in_packet {
            self.packet_bytes.inc_by(bytes as u64);
        } else {
            self.connections.inc();
            self.stream_bytes.inc_by(bytes as u64);
        }
        self.delta_entries.inc_by(entries as u64);
    }
}
