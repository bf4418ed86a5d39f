//! Plugin metrics.

use piko_telemetry::metrics::{add, counters, gauges, latencies};
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, IntGaugeVec, Registry};

/// Latency buckets in seconds. A call typically takes microseconds, and at most its timeout.
const LATENCY: &[f64] = &[2e-6, 5e-6, 1e-5, 2.5e-5, 5e-5, 1e-4, 2.5e-4, 1e-3, 2.5e-3, 1e-2, 5e-2, 0.5];

/// The metrics of all plugins of a node.
pub(crate) struct Metrics {
    pub(crate) calls: IntCounterVec,
    pub(crate) latency: HistogramVec,
    pub(crate) failures: IntCounterVec,
    pub(crate) denials: IntCounterVec,
    pub(crate) instances: IntGaugeVec,
    pub(crate) waiting: IntGaugeVec,
    pub(crate) fetches: IntCounterVec,
    pub(crate) fetch_latency: HistogramVec,
    pub(crate) memory: IntGaugeVec,
    pub(crate) reloads: IntCounterVec,
    pub(crate) dropped_lines: IntCounterVec,
    pub(crate) counters: IntCounterVec,
}

impl Metrics {
    pub(crate) fn new(r: &Registry) -> Self {
        let latency = HistogramOpts::new(
            "piko_plugin_call_duration_seconds",
            "Duration of a call, including waits for an instance, a backend and the store",
        );
        let counted =
            counters(r, "piko_plugin_counted_total", "Counters defined by plugins", &["plugin", "name"]);
        add(r, Alias::new(counted.clone(), "piko_plugin_counter_total"));
        Metrics {
            calls: counters(r, "piko_plugin_calls_total", "Hook calls", &["plugin", "hook"]),
            latency: add(r, HistogramVec::new(latency.buckets(LATENCY.to_vec()), &["plugin", "hook"])),
            failures: counters(
                r,
                "piko_plugin_failures_total",
                "Failed calls by cause: trap, deadline, memory, busy, init, invalid, error (returned by the hook), backend (the same, after a backend or store failure), limit (too many waits), open (circuit breaker), loading (not compiled yet)",
                &["plugin", "cause"],
            ),
            denials: counters(
                r,
                "piko_plugin_denials_total",
                "Requests that a plugin responded to with status 400 or higher",
                &["plugin"],
            ),
            instances: gauges(r, "piko_plugin_instances", "Live instances", &["plugin"]),
            waiting: gauges(
                r,
                "piko_plugin_waiting_calls",
                "Calls that wait for a backend or the store",
                &["plugin"],
            ),
            fetches: counters(
                r,
                "piko_plugin_fetches_total",
                "Backend requests by result: ok, timeout, unreachable, too_large, overloaded",
                &["plugin", "backend", "result"],
            ),
            fetch_latency: latencies(
                r,
                "piko_plugin_fetch_duration_seconds",
                "Latency of backend requests",
                &["plugin", "backend"],
            ),
            memory: gauges(r, "piko_plugin_memory_bytes", "Linear memory of all instances", &["plugin"]),
            reloads: counters(
                r,
                "piko_plugin_reloads_total",
                "Plugin versions loaded or refused",
                &["plugin", "result"],
            ),
            dropped_lines: counters(
                r,
                "piko_plugin_log_lines_dropped_total",
                "Log lines from or about a plugin dropped above 100 per second",
                &["plugin"],
            ),
            counters: counted,
        }
    }
}

/// A counter exported a second time, under the name that an earlier release used.
#[derive(Clone)]
struct Alias {
    counter: IntCounterVec,
    desc: Desc,
}

impl Alias {
    fn new(counter: IntCounterVec, name: &str) -> prometheus::Result<Alias> {
        let Desc { fq_name, variable_labels, .. } = counter.desc()[0].clone();
        let desc =
            Desc::new(name.to_owned(), format!("Deprecated alias of {fq_name}"), variable_labels, [].into())?;
        Ok(Alias { counter, desc })
    }
}

impl Collector for Alias {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.desc]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let mut families = self.counter.collect();
        for family in &mut families {
            family.set_name(self.desc.fq_name.clone());
            family.set_help(self.desc.help.clone());
        }
        families
    }
}
