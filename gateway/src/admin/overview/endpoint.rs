//! One endpoint across the cluster (`GET /status/endpoint?name=NAME`): its URL, policy, agents and request rates.
//!
//! Built from the same statistics as the overview, so nodes of earlier versions are included.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use http::StatusCode;
use piko_wire::{EndpointKey, NodeId, RouteId};
use serde::Serialize;
use serde_json::Value;

use super::exposure::{self, AddressSource, Exposure};
use super::fetch_stats;
use super::stats::NodeStats;
use crate::admin::message::query::value;
use crate::admin::message::response::{AdminResponse, error, json};
use crate::admin::state::State;
use crate::admin::state::rates::Rate;
use crate::admin::status::config_status;
use crate::cluster::{NodeView, Status};

#[derive(Serialize)]
struct EndpointView {
    endpoint: String,
    /// The node that served this request, and whose configuration `policy` shows.
    node: NodeId,
    policy: Value,
    #[serde(flatten)]
    exposure: Exposure,
    #[serde(flatten)]
    traffic: Traffic,
    nodes: Vec<NodeRow>,
    agents: Vec<AgentRow>,
    /// Upstreams missing from `agents`, because their node did not respond or truncated its list.
    more_upstreams: u64,
}

#[derive(Serialize, Default)]
struct Traffic {
    upstreams: u64,
    ejected: u64,
    #[serde(flatten)]
    rate: Rate,
}

/// A node that should be there. Requests count at the node that received them from the client.
#[derive(Serialize)]
struct NodeRow {
    id: NodeId,
    responded: bool,
    #[serde(flatten)]
    traffic: Traffic,
}

/// One tunnel that listens on the endpoint.
#[derive(Serialize)]
struct AgentRow {
    agent: Value,
    name: Value,
    node: NodeId,
    tunnel: Value,
    version: Value,
    addr: Value,
    protocols: BTreeSet<&'static str>,
    rtt_ms: Value,
}

/// Queries all nodes. An endpoint without agents is not an error, since it may still have a policy. `host` is the
/// request's `Host`.
pub(crate) async fn handle(state: &State, query: Option<&str>, host: Option<&str>) -> AdminResponse {
    let Some(endpoint) = value(query, "name").and_then(|name| name.parse::<EndpointKey>().ok()) else {
        let message = "specify a valid endpoint as ?name=NAME or ?name=TENANT/NAME";
        return error(StatusCode::BAD_REQUEST, "bad_query", message);
    };
    let name = endpoint.to_string();
    // Lists the endpoint's tunnels first, in case a node truncates its list.
    let search = url::form_urlencoded::Serializer::new(String::new()).append_pair("find", &name).finish();
    let mut nodes = state.table.nodes();
    let local = state.table.local_id();
    nodes.retain(|node| node.status == Status::Active);
    // Without their tables, since their upstreams get no requests from here.
    nodes.extend(state.table.other_members().into_iter().filter(|node| node.status != Status::Active));
    let reports = join_all(nodes.iter().map(|node| fetch_stats(state, node, Some(search.as_str())))).await;
    for node in &mut nodes {
        node.endpoints.retain(|route, _| route.endpoint == endpoint);
    }
    let snapshot = state.snapshot.load_full();
    let mut exposures = exposure::collect(&snapshot, &nodes, &reports, &config_status::digest(state));
    let mut exposure = exposures.remove(&name).unwrap_or_default();
    exposure.add_addresses(&endpoint, &AddressSource::new(&snapshot, host));
    let mut view = EndpointView {
        endpoint: name,
        node: local,
        policy: serde_json::to_value(state.explainer.policy_of(&endpoint)).unwrap_or_default(),
        exposure,
        traffic: Traffic::default(),
        nodes: Vec::new(),
        agents: Vec::new(),
        more_upstreams: 0,
    };
    for (node, report) in nodes.iter().zip(reports) {
        view.add_node(&endpoint, node, report);
    }
    json(&view)
}

impl EndpointView {
    /// `node` lists only the routes of this endpoint.
    fn add_node(&mut self, endpoint: &EndpointKey, node: &NodeView, report: Option<NodeStats>) {
        let id = &node.identity.id;
        let responded = report.is_some();
        let mut report = report.unwrap_or_default();
        let rate = report.endpoints.remove(&self.endpoint).unwrap_or_default();
        let mut traffic = Traffic { rate, ..Traffic::default() };
        for listed in node.endpoints.values() {
            traffic.upstreams += u64::from(listed.distinct());
            traffic.ejected += u64::from(listed.out);
        }
        let mut unlisted = traffic.upstreams;
        for tunnel in &report.tunnels {
            let Some(mut agent) = agent_row(endpoint, id, tunnel) else { continue };
            unlisted = unlisted.saturating_sub(agent.protocols.len() as u64);
            agent.protocols.extend((tunnel["also_tcp"] == true).then_some("tcp"));
            self.agents.push(agent);
        }
        self.more_upstreams += unlisted;
        self.traffic.upstreams += traffic.upstreams;
        self.traffic.ejected += traffic.ejected;
        self.traffic.rate.add(&traffic.rate);
        self.nodes.push(NodeRow { id: id.clone(), responded, traffic });
    }
}

/// `None` if the tunnel does not listen on the endpoint.
fn agent_row(endpoint: &EndpointKey, node: &NodeId, tunnel: &Value) -> Option<AgentRow> {
    let routes =
        tunnel["endpoints"].as_array()?.iter().filter_map(|route| route.as_str()?.parse::<RouteId>().ok());
    let protocols: BTreeSet<&'static str> =
        routes.filter(|route| route.endpoint == *endpoint).map(|route| route.protocol_name()).collect();
    (!protocols.is_empty()).then(|| AgentRow {
        agent: tunnel["agent"].clone(),
        name: tunnel["name"].clone(),
        node: node.clone(),
        tunnel: tunnel["id"].clone(),
        version: tunnel["version"].clone(),
        addr: tunnel["addr"].clone(),
        protocols,
        rtt_ms: tunnel["rtt_ms"].clone(),
    })
}
