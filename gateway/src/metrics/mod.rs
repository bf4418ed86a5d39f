//! The node's metrics. Each node has its own registry, so that several can run in one process.
//!
//! `make docs` generates `docs/reference/metrics.md` from the declarations, so names and help must be string literals.

mod certificates;
mod config;
mod endpoints;
mod events;
mod gauge_guard;
mod gossip;
mod node;
mod ports;
mod proxy;
mod targets;
mod upstream;

use piko_telemetry::metrics::{counter, gauge, gauges, raise};
use piko_telemetry::process::ProcessMetrics;
use prometheus::{Encoder as _, IntCounter, IntGauge, IntGaugeVec, Registry, TextEncoder};
use tokio::runtime::Handle;

pub(crate) use certificates::CertificateMetrics;
use certificates::TlsMetrics;
pub(crate) use config::ConfigMetrics;
pub(crate) use endpoints::{EndpointMetrics, EndpointRequest, Totals};
pub(crate) use events::EventMetrics;
pub(crate) use gauge_guard::GaugeGuard;
pub(crate) use gossip::GossipMetrics;
use node::NodeMetrics;
pub(crate) use ports::PortCounts;
pub(crate) use proxy::{ProxyMetrics, ShedReason};
use targets::TargetMetrics;
use upstream::UpstreamMetrics;

/// All of a node's metrics.
pub(crate) struct Metrics {
    registry: Registry,
    pub proxy: ProxyMetrics,
    pub endpoints: EndpointMetrics,
    pub upstream: UpstreamMetrics,
    /// Tunnels and links.
    pub targets: TargetMetrics,
    pub gossip: GossipMetrics,
    /// Connections, by port.
    pub ports: PortCounts,
    pub node: NodeMetrics,
    pub tls: TlsMetrics,
    pub gauges: Gauges,
    /// `piko_log_lines_lost_total`: process-wide, updated on each scrape.
    log_lost: IntCounter,
    process: ProcessMetrics,
}

/// Gauges that are computed from the node's state on each scrape.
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
}

impl Metrics {
    /// Declares all metrics. At most `max_endpoints` endpoints get their own series.
    pub(crate) fn new(max_endpoints: usize) -> Self {
        let registry = Registry::new();
        let r = &registry;
        let proxy = ProxyMetrics::new(r);
        let upstream = UpstreamMetrics::new(r);
        let gossip = GossipMetrics::new(r);
        let gauge_values = Gauges {
            upstreams: gauge(
                r,
                "piko_upstreams_connected_upstreams",
                "Upstreams (agent listeners) connected to this node",
            ),
            aside: gauge(
                r,
                "piko_upstreams_set_aside",
                "Upstreams on this node that are currently ejected because their service is failing",
            ),
            endpoints: gauge(
                r,
                "piko_upstreams_registered_endpoints",
                "Endpoints with an upstream on this node",
            ),
            nodes: gauges(r, "piko_cluster_nodes", "Known nodes by status, including this one", &["status"]),
            entries: gauges(
                r,
                "piko_gossip_entries",
                "Gossip entries known for a node: its addresses and its endpoints",
                &["node_id", "deleted", "internal"],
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
            "Log lines dropped because stderr was too slow or not writable",
        );
        Metrics {
            node: NodeMetrics::new(r),
            tls: TlsMetrics::new(r),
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

    /// The registry, for the plugin host's metrics.
    pub(crate) fn registry(&self) -> Registry {
        self.registry.clone()
    }

    /// Renders the Prometheus text format, version 0.0.4. `workers` are the runtimes that carry traffic, and `includes`
    /// selects families by name.
    pub(crate) fn render<'w>(
        &self,
        workers: impl Iterator<Item = &'w Handle>,
        includes: fn(&str) -> bool,
    ) -> prometheus::Result<Vec<u8>> {
        self.ports.read();
        self.process.read(workers);
        self.targets.read();
        raise(&self.log_lost, piko_telemetry::log::lost());
        let mut families = self.registry.gather();
        let mut text = Vec::new();
        families.retain(|family| includes(family.name()));
        TextEncoder::new().encode(&families, &mut text)?;
        Ok(text)
    }
}
