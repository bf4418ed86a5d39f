//! Request metrics of the proxy port.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{Method, StatusCode};
use piko_telemetry::metrics::{add, counter, counters, gauge, latencies, method_label, status_label};
use prometheus::core::Collector as _;
use prometheus::proto::Metric;
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Registry};

use super::gauge_guard::GaugeGuard;

pub(crate) struct ProxyMetrics {
    /// `piko_proxy_requests_in_flight`
    requests_in_flight: IntGauge,
    requests: IntCounterVec,
    latency: HistogramVec,
    request_size: Histogram,
    response_size: Histogram,
    /// `piko_proxy_retries_total`
    pub retries: IntCounter,
    /// `piko_proxy_errors_total{code}`: includes errors that agents report.
    pub errors: IntCounterVec,
    /// `piko_proxy_shed_total{limit, reason}`
    shed: IntCounterVec,
    /// `piko_upstreams_upstream_requests_total`
    pub upstream_requests: IntCounter,
    /// `piko_proxy_compression_skipped_total`
    pub compression_skipped: IntCounter,
    /// `piko_upstreams_detours_total`
    pub detours: IntCounter,
    /// `piko_upstreams_remote_requests_total{node_id}`
    pub remote_requests: IntCounterVec,
}

/// Bytes: 256 · 4^k.
const SIZES: &[f64] = &[256.0, 1024.0, 4096.0, 16384.0, 65536.0, 262144.0, 1048576.0, 4194304.0];

impl ProxyMetrics {
    pub(super) fn new(r: &Registry) -> ProxyMetrics {
        ProxyMetrics {
            requests_in_flight: gauge(r, "piko_proxy_requests_in_flight", "Requests in flight"),
            requests: counters(
                r,
                "piko_proxy_requests_total",
                "Completed requests. `status` is 0 if the client disconnected before the response; a nonstandard status counts as its class, such as `5xx`",
                &["status", "method"],
            ),
            latency: latencies(
                r,
                "piko_proxy_request_latency_seconds",
                "Time from the request to the end of the response; for a WebSocket, its whole lifetime",
                &["status", "method"],
            ),
            request_size: add(
                r,
                sizes("piko_proxy_request_size_bytes", "Size of the request path and headers"),
            ),
            response_size: add(r, sizes("piko_proxy_response_size_bytes", "Size of the response body")),
            retries: counter(
                r,
                "piko_proxy_retries_total",
                "Retries on another upstream, fallbacks, and retries by plugins",
            ),
            errors: counters(r, "piko_proxy_errors_total", "Failed requests, by error code", &["code"]),
            shed: counters(
                r,
                "piko_proxy_shed_total",
                "Requests rejected by a concurrency limit: `node` or `endpoint` (reason `queue_full` or \
                 `queue_timeout`), or `tunnel` (reason `full`)",
                &["limit", "reason"],
            ),
            upstream_requests: counter(
                r,
                "piko_upstreams_upstream_requests_total",
                "Requests sent to an agent connected to this node",
            ),
            compression_skipped: counter(
                r,
                "piko_proxy_compression_skipped_total",
                "Responses sent uncompressed because 512 others were being compressed",
            ),
            detours: counter(
                r,
                "piko_upstreams_detours_total",
                "Requests relayed through a third node because the direct link was down",
            ),
            remote_requests: counters(
                r,
                "piko_upstreams_remote_requests_total",
                "Requests forwarded to another node",
                &["node_id"],
            ),
        }
    }

    /// Counts a request in flight until the guard drops.
    pub(crate) fn enter(&self) -> GaugeGuard {
        GaugeGuard::new(&self.requests_in_flight)
    }

    /// Counts a request that a concurrency limit rejected.
    pub(crate) fn shed(&self, shed: ShedReason) {
        self.shed.with_label_values(&shed.labels()).inc();
    }

    /// The number of failed requests so far, by error code.
    pub(crate) fn failures(&self) -> BTreeMap<String, u64> {
        let families = self.errors.collect();
        let all = families.iter().flat_map(|family| family.get_metric());
        let one = |metric: &Metric| {
            let code = metric.get_label().first()?.value().to_owned();
            Some((code, metric.get_counter().get_value() as u64))
        };
        all.filter_map(one).collect()
    }

    pub(crate) fn in_flight(&self) -> i64 {
        self.requests_in_flight.get()
    }

    /// Records a completed request. Sizes are in bytes. `status` is 0 if the client disconnected before the response.
    pub(crate) fn observe(
        &self,
        method: &Method,
        status: u16,
        elapsed: Duration,
        request_size: usize,
        response_size: usize,
    ) {
        let code = StatusCode::from_u16(status).ok();
        let labels = [code.as_ref().map_or("0", status_label), method_label(method)];
        self.requests.with_label_values(&labels).inc();
        self.latency.with_label_values(&labels).observe(elapsed.as_secs_f64());
        self.request_size.observe(request_size as f64);
        self.response_size.observe(response_size as f64);
    }
}

/// The limit that rejected a request, and the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShedReason {
    /// The node's queue was full.
    NodeQueueFull,
    /// The request timed out in the node's queue.
    NodeQueueTimeout,
    /// The endpoint's queue was full.
    EndpointQueueFull,
    /// The request timed out in the endpoint's queue.
    EndpointQueueTimeout,
    /// The tunnels of all upstreams were at their limit.
    TunnelsFull,
}

impl ShedReason {
    fn labels(self) -> [&'static str; 2] {
        match self {
            ShedReason::NodeQueueFull => ["node", "queue_full"],
            ShedReason::NodeQueueTimeout => ["node", "queue_timeout"],
            ShedReason::EndpointQueueFull => ["endpoint", "queue_full"],
            ShedReason::EndpointQueueTimeout => ["endpoint", "queue_timeout"],
            ShedReason::TunnelsFull => ["tunnel", "full"],
        }
    }
}

fn sizes(name: &str, help: &str) -> prometheus::Result<Histogram> {
    Histogram::with_opts(HistogramOpts::new(name, help).buckets(SIZES.to_vec()))
}
