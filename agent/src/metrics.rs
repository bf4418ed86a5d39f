//! The agent's metrics, and the port that serves them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use parking_lot::Mutex;
use piko_telemetry::metrics::{
    counter, counters, fractions, gauge, gauges, latencies, method_label, raise, status_label,
};
use piko_telemetry::process::ProcessMetrics;
use piko_tunnel::ByteCounters;
use piko_tunnel::liveness::rtt::RoundTrip;
use piko_wire::NodeId;
use prometheus::{
    GaugeVec, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry, TextEncoder,
};

use crate::local_server::{self, LocalServer};
use crate::threads::Threads;

/// An agent's metrics, in their own registry.
pub(crate) struct Metrics {
    registry: Registry,
    /// The number of log lines that the whole process has dropped, which is read at scrape time.
    log_lost: IntCounter,
    process: ProcessMetrics,
    in_flight: IntGaugeVec,
    requests: IntCounterVec,
    latency: HistogramVec,
    pub(crate) connected: IntGauge,
    pub(crate) tunnels: IntGauge,
    pub(crate) suspended: IntGauge,
    pub(crate) connects: IntCounter,
    /// The number of stalled streams that were reset, as counted by the tunnel sessions.
    pub(crate) stalled: Arc<AtomicU64>,
    stalled_streams: IntCounter,
    /// The bytes sent and received over tunnels, as counted by the tunnel sessions.
    pub(crate) moved: Arc<ByteCounters>,
    bytes: IntCounterVec,
    pub(crate) discovery_up: IntGaugeVec,
    pub(crate) discovered: IntGaugeVec,
    pub(crate) discovery_errors: IntGaugeVec,
    rtt: GaugeVec,
    /// The node and round-trip time of each tunnel, by tunnel ID.
    round_trips: Mutex<BTreeMap<u64, (NodeId, RoundTrip)>>,
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        let registry = Registry::new();
        let r = &registry;
        let build = gauges(r, "piko_build_info", "Always 1; the version is a label", &["version"]);
        build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
        let request_labels = ["status", "method", "endpoint"];
        Metrics {
            in_flight: gauges(r, "piko_agent_requests_in_flight", "Requests being served", &["endpoint"]),
            requests: counters(r, "piko_agent_requests_total", "Requests served", &request_labels),
            latency: latencies(
                r,
                "piko_agent_request_latency_seconds",
                "Time to the end of the response",
                &request_labels,
            ),
            connected: gauge(r, "piko_agent_connected", "1 while there is a tunnel to a node"),
            tunnels: gauge(r, "piko_agent_tunnels", "Tunnels to nodes"),
            suspended: gauge(
                r,
                "piko_agent_tunnels_suspended",
                "Further tunnels that do not respond, and are kept for their open streams",
            ),
            process: ProcessMetrics::new(r),
            log_lost: counter(
                r,
                "piko_log_lines_lost_total",
                "Log lines dropped because stderr was slow or closed",
            ),
            connects: counter(r, "piko_agent_connects_total", "Tunnels opened"),
            stalled: Arc::default(),
            stalled_streams: counter(
                r,
                "piko_agent_stalled_streams_total",
                "Tunnel streams reset because their buffered data was not read",
            ),
            moved: Arc::default(),
            bytes: counters(
                r,
                "piko_agent_tunnel_bytes_total",
                "Bytes received from and sent to nodes over tunnels, including framing",
                &["direction"],
            ),
            discovery_up: gauges(
                r,
                "piko_agent_discovery_up",
                "1 while the source of listeners is reachable",
                &["source"],
            ),
            discovered: gauges(
                r,
                "piko_agent_discovered_listeners",
                "Listeners from the source",
                &["source"],
            ),
            discovery_errors: gauges(
                r,
                "piko_agent_discovery_errors",
                "Containers, Services and Ingresses that are invalid or in conflict",
                &["source"],
            ),
            rtt: fractions(
                r,
                "piko_agent_tunnel_rtt_seconds",
                "Round-trip time of the last PING to the node",
                &["node_id"],
            ),
            round_trips: Mutex::default(),
            registry,
        }
    }

    /// Counts a tunnel for readiness, and exports its round-trip time until [`Metrics::closed`].
    pub(crate) fn opened(&self, id: u64, node_id: &NodeId, round_trip: RoundTrip) {
        self.round_trips.lock().insert(id, (node_id.clone(), round_trip));
    }

    /// Stops counting a tunnel for readiness, and stops exporting its round-trip time.
    pub(crate) fn closed(&self, id: u64) {
        self.round_trips.lock().remove(&id);
    }

    /// Whether at least one tunnel has its listeners registered.
    fn has_tunnel(&self) -> bool {
        !self.round_trips.lock().is_empty()
    }

    /// Updates the metrics that are sampled at scrape time, and renders all of them.
    fn render(&self, threads: &Threads) -> prometheus::Result<String> {
        // The lock is held throughout, so that a concurrent scrape does not see `rtt` between its reset and refill.
        let round_trips = self.round_trips.lock();
        self.process.read(threads.all());
        raise(&self.log_lost, piko_telemetry::log::lost());
        raise(&self.stalled_streams, self.stalled.load(Relaxed));
        for (direction, bytes) in self.moved.by_direction() {
            raise(&self.bytes.with_label_values(&[direction]), bytes);
        }

        // Drop the series of nodes that no longer have a tunnel.
        self.rtt.reset();
        for (node_id, round_trip) in round_trips.values() {
            if let Some(rtt) = round_trip.last() {
                self.rtt.with_label_values(&[node_id.as_str()]).set(rtt.as_secs_f64());
            }
        }
        TextEncoder::new().encode_to_string(&self.registry.gather())
    }

    /// Counts a request as in flight until the result is finished or dropped.
    pub(crate) fn begin<'a>(&'a self, endpoint: &'a str, method: &Method) -> RequestCount<'a> {
        let in_flight = self.in_flight.with_label_values(&[endpoint]);
        in_flight.inc();
        RequestCount {
            metrics: self,
            endpoint,
            in_flight,
            method: method_label(method),
            started: Instant::now(),
        }
    }
}

/// A request that counts as in flight until dropped.
pub(crate) struct RequestCount<'a> {
    metrics: &'a Metrics,
    endpoint: &'a str,
    in_flight: IntGauge,
    method: &'static str,
    started: Instant,
}

impl RequestCount<'_> {
    /// Records the status and latency. A request that is dropped without this call is not counted.
    pub(crate) fn done(self, status: StatusCode) {
        let RequestCount { metrics, endpoint, method, started, .. } = &self;
        let labels = [status_label(&status), method, endpoint];
        metrics.requests.with_label_values(&labels).inc();
        metrics.latency.with_label_values(&labels).observe(started.elapsed().as_secs_f64());
    }
}

impl Drop for RequestCount<'_> {
    fn drop(&mut self) {
        self.in_flight.dec();
    }
}

/// Serves `/metrics`, `/health` and `/ready` until the result is dropped.
///
/// # Errors
/// Fails if the listener cannot be registered with the runtime.
pub(crate) fn serve(
    listener: std::net::TcpListener,
    metrics: Arc<Metrics>,
    threads: Arc<Threads>,
    has_discovered: impl Fn() -> bool + Clone + Send + Sync + 'static,
) -> std::io::Result<LocalServer> {
    local_server::serve(listener, "metrics", move |request| {
        let response = respond(&request, &metrics, &threads, &has_discovered);
        async move { response }
    })
}

fn respond(
    request: &Request<Incoming>,
    metrics: &Metrics,
    threads: &Threads,
    has_discovered: impl Fn() -> bool,
) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    match request.uri().path() {
        "/metrics" => match metrics.render(threads) {
            Ok(text) => {
                *response.body_mut() = Full::new(text.into());
                let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
                response.headers_mut().insert(header::CONTENT_TYPE, kind);
            }
            Err(_) => *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR,
        },
        "/health" => {}
        // Rolling updates check this before stopping old agents, so an agent with an invalid token cannot replace them.
        "/ready" if metrics.has_tunnel() && has_discovered() => {}
        "/ready" => *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE,
        _ => *response.status_mut() = StatusCode::NOT_FOUND,
    }
    response
}
