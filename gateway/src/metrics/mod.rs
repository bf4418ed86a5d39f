//! Every metric a node exports, declared once: name, help, labels, buckets. Built on a registry of its
//! own, so that ten nodes fit in one test process.

mod counted;
mod endpoints;
mod gossip;
mod ports;
mod proxy;
mod targets;
mod upstream;

use piko_telemetry::metrics::{counter, gauge, gauges, raise};
use piko_telemetry::process::ProcessMetrics;
use prometheus::{Encoder as _, IntCounter, IntGauge, IntGaugeVec, Registry, TextEncoder};
use tokio::runtime::Handle;

pub(crate) use counted::GaugeGuard;
pub(crate) use endpoints::{EndpointMetrics, EndpointRequest, Totals};
pub(crate) use gossip::GossipMetrics;
pub(crate) use ports::PortCounts;
pub(crate) use proxy::{ProxyMetrics, ShedReason};
use targets::TargetMetrics;
use upstream::UpstreamMetrics;

/// All of a node's metrics.
pub(crate) struct Metrics {
    registry: Registry,
    pub proxy: ProxyMetrics,
    /// The same by endpoint.
    pub endpoints: EndpointMetrics,
    pub upstream: UpstreamMetrics,
    /// Tunnels and links.
    pub targets: TargetMetrics,
    pub gossip: GossipMetrics,
    /// The connections of all ports.
    pub ports: PortCounts,
    /// Set when they are asked for.
    pub gauges: Gauges,
    /// `piko_log_lines_lost_total`: of the process, read when somebody asks.
    log_lost: IntCounter,
    process: ProcessMetrics,
}

/// Values that are read off the node when they are asked for.
pub(crate) struct Gauges {
    /// `piko_upstreams_connected_upstreams`
    pub upstreams: IntGauge,
    /// `piko_upstreams_set_aside`
    pub aside: IntGauge,
    /// `piko_upstreams_registered_endpoints`
    pub endpoints: IntGauge,
    /// `piko_cluster_nodes{status}`
    pub nodes: IntGaugeVec,
    /// `piko_gossip_entries{node_id}`
    pub entries: IntGaugeVec,
    /// `piko_tls_certificate_expiry_timestamp_seconds{port}`
    pub certificates: IntGaugeVec,
}

impl Metrics {
    /// All metrics, at zero; those by endpoint for so many of them.
    pub(crate) fn new(max_endpoints: usize) -> Self {
        let registry = Registry::new();
        let r = &registry;
        let (proxy, upstream, gossip) =
            (ProxyMetrics::new(r), UpstreamMetrics::new(r), GossipMetrics::new(r));
        let gauge_values = Gauges {
            upstreams: gauge(r, "piko_upstreams_connected_upstreams", "Upstreams connected to this node"),
            aside: gauge(
                r,
                "piko_upstreams_set_aside",
                "Upstreams of this node that are set aside for what their services did",
            ),
            endpoints: gauge(
                r,
                "piko_upstreams_registered_endpoints",
                "Endpoints with an upstream on this node",
            ),
            nodes: gauges(r, "piko_cluster_nodes", "Known nodes, this one included", &["status"]),
            entries: gauges(
                r,
                "piko_gossip_entries",
                "Entries known of a node: its addresses and its endpoints",
                &["node_id", "deleted", "internal"],
            ),
            certificates: gauges(
                r,
                "piko_tls_certificate_expiry_timestamp_seconds",
                "When the first certificate of a port's chain is no longer good",
                &["port"],
            ),
        };
        let endpoints = EndpointMetrics::new(r, max_endpoints);
        let build = gauges(r, "piko_build_info", "Always 1; the version is a label", &["version"]);
        build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
        let ports = PortCounts::new(r);
        let process = ProcessMetrics::new(r);
        let targets = TargetMetrics::new(r);
        let log_lost = counter(
            r,
            "piko_log_lines_lost_total",
            "Log lines lost, as stderr took them too slowly or not at all",
        );
        Metrics {
            registry,
            proxy,
            endpoints,
            upstream,
            targets,
            gossip,
            ports,
            gauges: gauge_values,
            log_lost,
            process,
        }
    }

    /// Where plugins register theirs.
    pub(crate) fn registry(&self) -> Registry {
        self.registry.clone()
    }

    /// The Prometheus text format, version 0.0.4. `workers`: the runtimes that carry traffic.
    pub(crate) fn render<'w>(
        &self,
        workers: impl Iterator<Item = &'w Handle>,
    ) -> prometheus::Result<Vec<u8>> {
        self.ports.read();
        self.process.read(workers);
        self.targets.read();
        raise(&self.log_lost, piko_telemetry::log::lost());
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }
}
