//! The metric reference, from the declarations in the sources.
//!
//! A scrape would omit labeled metrics without samples, and a Prometheus registry does not list its descriptors.
//! `tests/e2e/observability/metrics.rs` checks the page against a running node and agent.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::markdown::{Page, code, link_to, prose};
use crate::root;

const INTRO: &str = "\
A node serves Prometheus metrics at `/metrics` on its admin port. An agent serves them at `/metrics` on `server.bind_addr`
when `server.enabled` is set. A metric with labels appears in a scrape only after its first sample.

[Dashboards](../../deploy/dashboards) and [alert rules](../../deploy/alerts) are included. With the Prometheus Operator, set
`honorLabels: true` on the ServiceMonitor or PodMonitor. Otherwise the operator's own `endpoint` label replaces Piko's, which
becomes `exported_endpoint`. The Helm chart's ServiceMonitor already sets it.";

const ENDPOINTS: &str = "\
Up to `metrics.max_endpoints` endpoints have their own series, about 30 each. The rest share the label `(other)`. An endpoint
without requests for an hour gives up its series when another endpoint needs the slot.

A wildcard listener such as `*.s3` counts as one endpoint. Requests for names that no agent has registered are not counted, so
clients cannot create series.";

/// Title, introduction and name prefixes of each section.
const SECTIONS: [(&str, &str, &[&str]); 11] = [
    ("Requests", "The values of `code` are listed under [Error codes](errors.md).", &["piko_proxy_"]),
    ("Endpoints", ENDPOINTS, &["piko_endpoint_"]),
    ("Upstreams and tunnels", "", &["piko_upstream_", "piko_upstreams_"]),
    ("Ports", "", &["piko_port_", "piko_udp_", "piko_tls_", "piko_certificate", "piko_acme_"]),
    ("Cluster", "", &["piko_cluster_", "piko_node_"]),
    ("Gossip", "Traffic counters cover table replication, not membership probes.", &["piko_gossip_"]),
    ("Plugins", "", &["piko_plugin_"]),
    ("Policies and store", "", &["piko_config_", "piko_policy_", "piko_store_"]),
    ("Events", "", &["piko_events_"]),
    ("Agent", "Exported by agents. All sections above apply to nodes.", &["piko_agent_"]),
    (
        "Process",
        "Exported by both nodes and agents.",
        &["piko_build_", "piko_log_", "piko_runtime_", "process_"],
    ),
];

/// For a metric that is declared in several of these directories, the first declaration is used.
const SOURCES: [&str; 6] = [
    "gateway/src/metrics",
    "crates/policy/src/loader.rs",
    "crates/store/src/handle.rs",
    "crates/plugin-host/src",
    "crates/telemetry/src",
    "agent/src",
];

#[derive(Clone)]
struct Metric {
    name: String,
    kind: &'static str,
    labels: Vec<String>,
    help: String,
}

pub(crate) fn page() -> Page {
    let mut metrics = BTreeMap::new();
    for metric in SOURCES.iter().flat_map(|directory| scan(&root().join(directory))) {
        metrics.entry(metric.name.clone()).or_insert(metric);
    }
    let mut page = Page::new("Metrics", "the metric declarations");
    page.text(INTRO);
    page.text(&SECTIONS.map(|(title, ..)| link_to(title)).join(" · "));
    for (title, intro, prefixes) in SECTIONS {
        page.heading(2, title);
        page.text(intro);
        let section =
            metrics.extract_if(.., |name, _| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        let rows = section.map(|(name, metric)| {
            [code(&name), metric.kind.to_owned(), metric.labels.join(", "), prose(&metric.help)]
        });
        page.table(["Name", "Type", "Labels", "Description"], rows);
    }
    assert!(metrics.is_empty(), "no section for {:?}", metrics.keys());
    page
}

fn scan(path: &Path) -> Vec<Metric> {
    if path.is_dir() {
        fs::read_dir(path).unwrap().flat_map(|entry| scan(&entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        declarations(&fs::read_to_string(path).unwrap())
    } else {
        Vec::new()
    }
}

/// Finds calls of the form `constructor(.., "name", "help", &["label", ..])`.
fn declarations(source: &str) -> Vec<Metric> {
    let mut metrics: Vec<Metric> = Vec::new();
    for (at, _) in source.match_indices("\"piko_").chain(source.match_indices("\"process_")) {
        let (name, rest) = string_literal(&source[at..]);
        let before = source[..at].replace(".clone()", "");
        let callee = before.rsplit_once('(').map_or("", |(callee, _)| callee);
        let (kind, has_labels) = match callee.rsplit([' ', '(']).next().unwrap_or_default() {
            "counter" | "Counter::new" => ("counter", false),
            "counters" => ("counter", true),
            "gauge" => ("gauge", false),
            "gauges" | "fractions" => ("gauge", true),
            "sizes" => ("histogram", false),
            "latencies" | "HistogramOpts::new" => ("histogram", true),
            // An alias directly follows the metric that it duplicates.
            "Alias::new" => {
                let original = metrics.last().unwrap().clone();
                metrics.push(Metric {
                    name,
                    help: format!("Deprecated alias of `{}`", original.name),
                    ..original
                });
                continue;
            }
            _ => continue,
        };
        let (help, rest) = string_literal(rest);
        let labels = if has_labels { labels(source, rest) } else { Vec::new() };
        metrics.push(Metric { name, kind, labels, help });
    }
    metrics
}

/// The label names, as code spans. `rest` is the part of `source` after the help text.
fn labels(source: &str, rest: &str) -> Vec<String> {
    let array = match rest.trim_start_matches([',', ' ', '\n']).strip_prefix('&') {
        Some(inline) if inline.starts_with('[') => inline,
        Some(variable) => {
            let name = variable.split([',', ')']).next().unwrap();
            source.split_once(&format!("let {name} = ")).unwrap().1
        }
        // Histogram options get their labels in a later call.
        None => rest.split_once("HistogramVec::new").unwrap().1,
    };
    array.split_once(']').unwrap().0.split('"').skip(1).step_by(2).map(code).collect()
}

/// The next string literal in `source`, without line continuations, and the text after it.
fn string_literal(source: &str) -> (String, &str) {
    let (text, rest) = source.split_once('"').and_then(|(_, rest)| rest.split_once('"')).unwrap();
    (text.replace("\\\n", ""), rest)
}
