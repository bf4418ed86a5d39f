//! Cluster-wide summary (`GET /status/overview`) for the cluster page and `piko top`.
//!
//! Queries all other nodes over peer links and shows a slow node as unresponsive. With `?find=TEXT`, matching rows take
//! priority over busier ones.

pub(crate) mod endpoint;
mod exposure;
mod hints;
pub(crate) mod stats;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use piko_policy::Protection;
use piko_wire::{EndpointKey, NodeId};
use serde::Serialize;
use serde_json::Value;

use super::state::State;
use crate::admin::message::query::Search;
use crate::admin::remote::peers;
use crate::admin::state::rates::{Failures, Rate};
use crate::admin::status::config_status;
use crate::cluster::{NodeView, Status};
use exposure::{AddressSource, Exposure};
use stats::NodeStats;

/// Maximum endpoint rows and tunnel rows. The busiest are kept.
const MAX_ROWS: usize = 500;
/// How many endpoints without upstreams stay listed, and for how long.
const MAX_OFFLINE: usize = 50;
const OFFLINE_RETENTION: Duration = Duration::from_secs(15 * 60);

#[derive(Serialize)]
pub(super) struct Overview {
    /// The node that served this request.
    node: NodeId,
    /// Whether admin commands are enabled.
    takes_orders: bool,
    nodes: Vec<NodeRow>,
    endpoints: Vec<EndpointRow>,
    more_endpoints: usize,
    /// The number of endpoints by protection, including those not listed.
    protection: BTreeMap<Protection, usize>,
    tunnels: Vec<Value>,
    more_tunnels: usize,
    plugins: Vec<Value>,
    errors: Vec<ErrorRow>,
}

#[derive(Serialize)]
struct NodeRow {
    id: NodeId,
    status: &'static str,
    /// `null` if the node did not respond.
    version: Value,
    phase: Value,
    digest: Option<String>,
    tunnels: Value,
    requests: Value,
    per_s: f64,
    failed_per_s: f64,
    links: BTreeSet<NodeId>,
}

#[derive(Serialize, Default)]
struct EndpointRow {
    endpoint: String,
    /// `null` for the row that aggregates other endpoints.
    upstreams: Option<u64>,
    /// The number of ejected upstreams.
    aside: u64,
    nodes: BTreeSet<NodeId>,
    #[serde(flatten)]
    rate: Rate,
    #[serde(flatten)]
    exposure: Exposure,
}

#[derive(Serialize)]
struct ErrorRow {
    code: String,
    #[serde(flatten)]
    failures: Failures,
    /// Those that had it last, on each node.
    endpoints: BTreeSet<String>,
    means: Option<String>,
    helps: Option<String>,
}

/// Queries all nodes and merges their statistics. `host` is the request's `Host`.
pub(super) async fn collect(state: &State, query: Option<&str>, host: Option<&str>) -> Overview {
    let nodes = state.table.expected_nodes();
    let reports = join_all(nodes.iter().map(|node| fetch_stats(state, node, query))).await;
    let snapshot = state.snapshot.load_full();
    let mut exposures = exposure::collect(&snapshot, &nodes, &reports, &config_status::digest(state));
    for endpoint in state.table.offline(OFFLINE_RETENTION, MAX_OFFLINE) {
        exposures.entry(endpoint.to_string()).or_default();
    }
    let mut overview = merge(
        state.table.local_id(),
        snapshot.guards.operators.requires_token(),
        &nodes,
        reports,
        exposures,
        &Search::of(query),
    );
    let addresses = AddressSource::new(&snapshot, host);
    for row in &mut overview.endpoints {
        if let Ok(endpoint) = row.endpoint.parse::<EndpointKey>() {
            row.exposure.add_addresses(&endpoint, &addresses);
        }
    }
    overview
}

/// The statistics of one node, or `None` if it does not respond.
pub(super) async fn fetch_stats(state: &State, node: &NodeView, query: Option<&str>) -> Option<NodeStats> {
    if node.identity.id == state.table.local_id() {
        return Some(stats::collect(state, query));
    }
    peers::fetch(state, node, "/status/figures", query).await
}

fn merge(
    node: NodeId,
    takes_orders: bool,
    nodes: &[NodeView],
    reports: Vec<Option<NodeStats>>,
    mut exposures: BTreeMap<String, Exposure>,
    search: &Search,
) -> Overview {
    let mut overview = Overview {
        node,
        takes_orders,
        nodes: Vec::new(),
        endpoints: Vec::new(),
        more_endpoints: 0,
        protection: BTreeMap::new(),
        tunnels: Vec::new(),
        more_tunnels: 0,
        plugins: Vec::new(),
        errors: Vec::new(),
    };
    let empty_row =
        |name: &String| (name.clone(), EndpointRow { upstreams: Some(0), ..EndpointRow::default() });
    let mut endpoints: BTreeMap<_, _> = exposures.keys().map(empty_row).collect();
    let mut errors = BTreeMap::<String, (Failures, BTreeSet<String>)>::new();
    for (node, node_stats) in nodes.iter().zip(reports) {
        let id = &node.identity.id;
        if node.status == Status::Active {
            for (route, listed) in &node.endpoints {
                let row = endpoints.entry(route.endpoint.to_string()).or_default();
                *row.upstreams.get_or_insert_default() += u64::from(listed.distinct());
                row.aside += u64::from(listed.out);
                row.nodes.insert(id.clone());
            }
        }
        let NodeStats {
            node: mut now,
            digest,
            endpoints: rates,
            errors: failures,
            mut error_endpoints,
            tunnels,
            plugins,
            ..
        } = node_stats.unwrap_or_default();
        // The `sum` of no floats is -0.0.
        let per_s = rates.values().fold(0.0, |sum, rate| sum + rate.per_s);
        let failed_per_s = rates.values().fold(0.0, |sum, rate| sum + rate.failed_per_s);
        for (name, rate) in rates {
            // Show any other endpoint only while it has traffic, since those requests fail.
            if !endpoints.contains_key(&name) && rate.per_s == 0.0 && rate.in_flight == 0 {
                continue;
            }
            let upstreams = name.parse::<EndpointKey>().ok().map(|_| 0);
            let row = endpoints.entry(name).or_default();
            row.upstreams = row.upstreams.or(upstreams);
            row.rate.add(&rate);
        }
        for (code, failed) in failures {
            let recent = error_endpoints.remove(&code).unwrap_or_default();
            let (sum, names) = errors.entry(code).or_default();
            names.extend(recent);
            sum.total += failed.total;
            sum.per_minute += failed.per_minute;
        }
        let with_node = |mut row: Value| {
            if let Some(row) = row.as_object_mut() {
                row.insert("node".into(), id.as_str().into());
            }
            row
        };
        let rows = tunnels.len();
        overview.tunnels.extend(tunnels.into_iter().map(with_node));
        let all = now["tunnels"].as_u64().and_then(|all| usize::try_from(all).ok()).unwrap_or_default();
        overview.more_tunnels += all.saturating_sub(rows);
        overview.plugins.extend(plugins.into_iter().map(with_node));
        let mut take = |name: &str| now.get_mut(name).map(Value::take).unwrap_or_default();
        overview.nodes.push(NodeRow {
            id: id.clone(),
            status: node.status.as_str(),
            version: take("version"),
            phase: take("phase"),
            digest,
            tunnels: take("tunnels"),
            requests: take("requests"),
            per_s,
            failed_per_s,
            links: node.links.clone(),
        });
    }
    for protection in exposures.values().filter_map(|exposure| exposure.protection) {
        *overview.protection.entry(protection).or_default() += 1;
    }
    let rows = endpoints.into_iter().map(|(endpoint, row)| EndpointRow {
        exposure: exposures.remove(&endpoint).unwrap_or_default(),
        endpoint,
        ..row
    });
    overview.endpoints = rows.collect();
    let first = |is_match, busy| if is_match { f64::INFINITY } else { busy };
    overview.more_endpoints = busiest(&mut overview.endpoints, |row| {
        let is_match =
            search.is_in(&row.endpoint) || row.nodes.iter().any(|node| search.is_in(node.as_str()));
        // Among idle endpoints, keep the open ones.
        let floor = if row.exposure.protection == Some(Protection::Open) { f64::EPSILON } else { 0.0 };
        let rank = if row.exposure.matches(search) { f64::MAX } else { row.rate.per_s.max(floor) };
        first(is_match, rank)
    });
    overview.more_tunnels += busiest(&mut overview.tunnels, |row| {
        first(search.is_within(row), row["inflight"].as_f64().unwrap_or(0.0))
    });
    overview.errors = errors.into_iter().map(|(code, failures)| error_row(code, failures)).collect();
    overview.errors.sort_by(|a, b| b.failures.per_minute.total_cmp(&a.failures.per_minute));
    overview
}

fn error_row(code: String, (failures, endpoints): (Failures, BTreeSet<String>)) -> ErrorRow {
    let entry = hints::of(&code);
    let (means, helps) = entry.map(|entry| (entry.means, entry.helps)).unzip();
    ErrorRow { code, failures, endpoints, means, helps }
}

/// Keeps the busiest [`MAX_ROWS`] rows in their original order. Returns the number removed.
fn busiest<T>(rows: &mut Vec<T>, busy: impl Fn(&T) -> f64) -> usize {
    let more = rows.len().saturating_sub(MAX_ROWS);
    if more > 0 {
        let mut all: Vec<f64> = rows.iter().map(&busy).collect();
        all.sort_by(|a, b| b.total_cmp(a));
        let cutoff = all[MAX_ROWS - 1];
        // Several rows may tie at the cutoff.
        let mut room = all[..MAX_ROWS].iter().filter(|busy| **busy == cutoff).count();
        rows.retain(|row| {
            let busy = busy(row);
            let fits = busy > cutoff || busy == cutoff && room > 0;
            room -= usize::from(fits && busy == cutoff);
            fits
        });
    }
    more
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_wire::RouteId;
    use serde_json::json;

    use super::*;
    use crate::cluster::{Identity, Listing};

    fn node(id: &str, status: Status, endpoints: &[(&str, u32, u32)]) -> NodeView {
        let at = |port: u16| format!("127.0.0.1:{port}");
        let proxy_addr = at(1);
        let admin_addr = at(2);
        let peer_addr = at(3);
        let listed = |(name, upstreams, out): &(&str, u32, u32)| {
            let route: RouteId = name.parse().unwrap();
            (route, Listing { upstreams: *upstreams, out: *out, ..Listing::default() })
        };
        NodeView {
            identity: Identity { id: id.parse().unwrap(), epoch: 1, proxy_addr, admin_addr, peer_addr },
            gossip_addr: None,
            status,
            version: 1,
            endpoints: endpoints.iter().map(listed).collect(),
            links: BTreeSet::new(),
        }
    }

    #[test]
    fn merges_nodes_and_marks_unresponsive_ones() {
        let nodes = [
            node("a", Status::Active, &[("shop", 2, 1)]),
            node("b", Status::Active, &[("shop", 1, 0), ("blog", 1, 0)]),
            node("c", Status::Left, &[("gone", 1, 0)]),
        ];
        let reports: NodeStats = serde_json::from_value(json!({
            "node": { "id": "a", "version": "1", "phase": "serving", "tunnels": 3, "requests": 4 },
            "endpoints": { "shop": { "per_s": 5.0, "failed_per_s": 1.0, "in_flight": 2, "busy": 0.5 } },
            "errors": { "service_refused": { "total": 7, "per_minute": 60.0 }, "of_a_later_version": { "total": 1 } },
            "tunnels": [{ "id": 1, "inflight": 2 }],
            "plugins": [{ "name": "p" }],
        }))
        .unwrap();
        let reports = vec![Some(reports), None, None];
        let overview = merge("a".parse().unwrap(), true, &nodes, reports, BTreeMap::new(), &Search::of(None));
        let shown = serde_json::to_value(&overview).unwrap();
        assert_eq!(shown["nodes"][0]["phase"], "serving");
        assert!(!shown.to_string().contains("-0.0"), "{shown}");
        assert_eq!(
            (&shown["nodes"][1]["phase"], &shown["nodes"][1]["status"]),
            (&Value::Null, &json!("active"))
        );
        let names: Vec<_> = overview.endpoints.iter().map(|row| row.endpoint.as_str()).collect();
        assert_eq!(names, ["blog", "shop"], "endpoints of a departed node are omitted");
        let shop = &shown["endpoints"][1];
        assert_eq!((&shop["upstreams"], &shop["aside"], &shop["per_s"]), (&json!(3), &json!(1), &json!(5.0)));
        assert_eq!(shown["tunnels"], json!([{ "id": 1, "inflight": 2, "node": "a" }]));
        assert_eq!((overview.more_tunnels, &shown["plugins"][0]["node"]), (2, &json!("a")));
        assert_eq!(shown["errors"][0]["code"], "service_refused");
        assert!(shown["errors"][0]["helps"].as_str().unwrap().contains("service is running"));
        assert_eq!(shown["errors"][1]["helps"], Value::Null);
    }

    /// Search must cover all rows, not only the busiest.
    #[test]
    fn search_matches_survive_truncation() {
        let names: Vec<_> =
            (0..=MAX_ROWS).map(|n| format!("busy-{n:04}")).chain(["zOO".to_owned()]).collect();
        let listed: Vec<_> = names.iter().map(|name| (name.as_str(), 1, 0)).collect();
        let rates =
            names.iter().map(|name| (name, json!({ "per_s": if name == "zOO" { 0.0 } else { 9.0 } })));
        let tunnels: Vec<_> =
            (0..=MAX_ROWS).map(|n| json!({ "inflight": n, "endpoints": [names[n]] })).collect();
        let reports = json!({ "endpoints": rates.collect::<BTreeMap<_, _>>(), "tunnels": tunnels });
        let found = |query| {
            let reports = vec![Some(serde_json::from_value(reports.clone()).unwrap())];
            let nodes = [node("a", Status::Active, &listed)];
            let overview =
                merge("a".parse().unwrap(), true, &nodes, reports, BTreeMap::new(), &Search::of(query));
            assert_eq!((overview.endpoints.len(), overview.more_endpoints), (MAX_ROWS, 2));
            (
                overview.endpoints.iter().any(|row| row.endpoint == "zOO"),
                overview.tunnels.iter().any(|row| row["endpoints"][0] == "busy-0000"),
            )
        };
        assert_eq!(found(None), (false, false));
        assert_eq!((found(Some("find=Zoo")), found(Some("find=busy-0000"))), ((true, false), (false, true)));
    }

    #[test]
    fn truncation_keeps_the_busiest_rows_in_order() {
        let mut rows: Vec<usize> = (0..MAX_ROWS + 10).rev().collect();
        assert_eq!(busiest(&mut rows, |row| *row as f64), 10);
        assert_eq!((rows.len(), rows[0], rows[MAX_ROWS - 1]), (MAX_ROWS, MAX_ROWS + 9, 10));
        let mut equal = vec![0; MAX_ROWS + 1];
        assert_eq!((busiest(&mut equal, |_| 1.0), equal.len()), (1, MAX_ROWS));
    }
}
