//! Metric constructors and label values shared by node and agent.

use http::{Method, StatusCode};
use prometheus::core::Collector;
use prometheus::{
    GaugeVec, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};

/// Latency buckets in seconds. From 5 ms up they match Piko's, so its dashboards work. The lower ones cover a service
/// next to its agent, which responds in under a millisecond.
pub const LATENCY: &[f64] =
    &[0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The label for a method. Clients choose the method, so uncommon ones share a label to bound cardinality.
pub fn method_label(method: &Method) -> &'static str {
    const KNOWN: [&str; 8] = ["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "OPTIONS", "CONNECT"];
    KNOWN.into_iter().find(|known| *known == method.as_str()).unwrap_or("OTHER")
}

/// The label for a status. Services may send any code up to 999, so nonstandard codes are grouped by class to bound
/// cardinality. `status=~"5.."` also matches `5xx`.
pub fn status_label(status: &StatusCode) -> &str {
    match status.as_u16() / 100 {
        _ if status.canonical_reason().is_some() => status.as_str(),
        1 => "1xx",
        2 => "2xx",
        3 => "3xx",
        4 => "4xx",
        // Codes above 599 are treated as 5xx (RFC 9110, section 15).
        _ => "5xx",
    }
}

/// A registered gauge.
pub fn gauge(registry: &Registry, name: &str, help: &str) -> IntGauge {
    add(registry, IntGauge::new(name, help))
}

/// A registered gauge with labels.
pub fn gauges(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
    add(registry, IntGaugeVec::new(Opts::new(name, help), labels))
}

/// A registered floating-point gauge with labels.
pub fn fractions(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> GaugeVec {
    add(registry, GaugeVec::new(Opts::new(name, help), labels))
}

/// A registered counter.
pub fn counter(registry: &Registry, name: &str, help: &str) -> IntCounter {
    add(registry, IntCounter::new(name, help))
}

/// A registered counter with labels.
pub fn counters(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    add(registry, IntCounterVec::new(Opts::new(name, help), labels))
}

/// A registered histogram of latencies with labels.
pub fn latencies(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> HistogramVec {
    add(registry, HistogramVec::new(HistogramOpts::new(name, help).buckets(LATENCY.to_vec()), labels))
}

/// Raises a counter to a total that is tracked elsewhere.
pub fn raise(counter: &IntCounter, to: u64) {
    counter.inc_by(to.saturating_sub(counter.get()));
}

/// Registers a metric.
///
/// # Panics
/// If a name or label is invalid or registered twice. They are constants, so any test catches this.
pub fn add<C: Collector + Clone + 'static>(registry: &Registry, metric: prometheus::Result<C>) -> C {
    let metric = metric.expect("names and labels are constants");
    registry.register(Box::new(metric.clone())).expect("each name is declared once");
    metric
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_label_cardinality_is_bounded() {
        let all: Vec<_> = (100..1000).filter_map(|code| StatusCode::from_u16(code).ok()).collect();
        let labels: std::collections::BTreeSet<_> = all.iter().map(status_label).collect();
        assert!(all.len() == 900 && labels.len() < 80, "{}", labels.len());
        for (code, label) in [(200, "200"), (503, "503"), (299, "2xx"), (520, "5xx"), (999, "5xx")] {
            assert_eq!(StatusCode::from_u16(code).ok().as_ref().map(status_label), Some(label));
        }
    }
}
