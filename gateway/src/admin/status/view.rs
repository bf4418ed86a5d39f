//! JSON types of the status API, kept separate from internal types and compatible with the original Piko.

use std::collections::{BTreeMap, BTreeSet};

use piko_telemetry::access_log::ms;
use piko_wire::NodeId;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::admin::state::State;
use crate::cluster::{NodeView, Status};
use crate::route::Registry;
use crate::route::target::{Kind, TargetId};
use crate::runtime::phase::Phase;

/// The status of this node.
#[derive(Serialize)]
pub(crate) struct NodeStatus {
    id: NodeId,
    version: &'static str,
    phase: Phase,
    /// Open tunnels, including draining ones.
    tunnels: usize,
    /// In-flight client requests.
    requests: i64,
}

/// `GET /status/node`. Also the response to drain commands.
pub(crate) fn node_status(state: &State) -> NodeStatus {
    NodeStatus {
        id: state.table.local_id(),
        version: env!("CARGO_PKG_VERSION"),
        phase: state.lifecycle.now(),
        tunnels: state.tunnels.count(),
        requests: state.metrics.proxy.in_flight(),
    }
}

#[derive(Serialize)]
pub(crate) struct NodeRow {
    id: NodeId,
    status: &'static str,
    proxy_addr: String,
    admin_addr: String,
    endpoints: usize,
    upstreams: u64,
    /// The nodes to which it has a healthy link.
    links: BTreeSet<NodeId>,
}

/// `GET /status/cluster/nodes`: all nodes, by id, with how many endpoints each has.
pub(crate) fn nodes(nodes: &[NodeView]) -> Vec<NodeRow> {
    let count = |node: &NodeView| {
        let mut endpoints: Vec<_> = node.endpoints.keys().map(|route| &route.endpoint).collect();
        endpoints.dedup(); // an endpoint's routes are adjacent
        endpoints.len()
    };
    let row = |node: &NodeView| NodeRow {
        id: node.identity.id.clone(),
        status: node.status.as_str(),
        proxy_addr: node.identity.proxy_addr.clone(),
        admin_addr: node.identity.admin_addr.clone(),
        endpoints: count(node),
        upstreams: node.endpoints.values().map(|listed| u64::from(listed.distinct())).sum(),
        links: node.links.clone(),
    };
    nodes.iter().map(row).collect()
}

/// `GET /status/cluster/nodes/:id`: one node with its endpoints. `None` if it is not known.
pub(crate) fn node(state: &State, id: &NodeId) -> Option<Value> {
    let node = find(state, id)?;
    Some(json!({
        "id": node.identity.id,
        "status": node.status.as_str(),
        "proxy_addr": node.identity.proxy_addr,
        "admin_addr": node.identity.admin_addr,
        "endpoints": endpoints(&node),
        "links": node.links,
    }))
}

/// One endpoint, aggregated over all nodes.
#[derive(Serialize)]
pub(crate) struct EndpointRow {
    endpoint: String,
    protocol: &'static str,
    upstreams: u64,
    /// How many of them are Go agents that serve TCP connections too.
    #[serde(skip_serializing_if = "Option::is_none")]
    also_tcp: Option<u64>,
    /// The nodes that its agents are connected to.
    nodes: BTreeSet<NodeId>,
}

/// `GET /status/cluster/endpoints`: the endpoints of all active nodes, by name.
pub(crate) fn cluster_endpoints(nodes: &[NodeView]) -> Vec<EndpointRow> {
    let mut rows = BTreeMap::<_, EndpointRow>::new();
    for node in nodes.iter().filter(|node| node.status == Status::Active) {
        for (route, listed) in &node.endpoints {
            let endpoint = route.endpoint.to_string();
            let protocol = route.protocol_name();
            // The HTTP route sorts first, so its row exists.
            if listed.duplicates > 0
                && let Some(http) = rows.get_mut(&(endpoint.clone(), "http"))
            {
                *http.also_tcp.get_or_insert_default() += u64::from(listed.duplicates);
            }
            if listed.distinct() == 0 {
                continue;
            }
            let row = rows.entry((endpoint.clone(), protocol));
            let nodes = BTreeSet::new();
            let row = row.or_insert(EndpointRow { endpoint, protocol, upstreams: 0, also_tcp: None, nodes });
            row.upstreams += u64::from(listed.distinct());
            row.nodes.insert(node.identity.id.clone());
        }
    }
    rows.into_values().collect()
}

/// `GET /status/upstream/endpoints`: endpoint to number of upstreams on this node.
pub(crate) fn endpoint_counts(registry: &Registry) -> BTreeMap<String, usize> {
    let endpoints = endpoint_addresses(registry).into_iter();
    endpoints.map(|(endpoint, addresses)| (endpoint, addresses.len())).collect()
}

/// `GET /status/proxy/endpoints`: endpoint to addresses of agents' connections to this node.
pub(crate) fn endpoint_addresses(registry: &Registry) -> BTreeMap<String, Vec<String>> {
    let addresses = |upstreams: Vec<crate::route::UpstreamView>| {
        upstreams
            .iter()
            .filter(|upstream| !upstream.is_duplicate)
            .map(|upstream| upstream.addr.to_string())
            .collect()
    };
    let endpoints = registry.endpoints().into_iter();
    endpoints.map(|(endpoint, upstreams)| (endpoint.to_string(), addresses(upstreams))).collect()
}

/// One agent and its tunnels.
#[derive(Serialize)]
pub(crate) struct AgentRow {
    agent: String,
    tunnels: Vec<TunnelRow>,
    /// Other nodes it has tunnels to. Known only for endpoints with at most eight agents per node.
    other_nodes: BTreeSet<NodeId>,
}

/// One tunnel of an agent to this node.
#[derive(Serialize)]
struct TunnelRow {
    addr: String,
    listeners: usize,
    inflight: usize,
    /// Round-trip time of the last PING in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    rtt_ms: Option<f64>,
}

/// `GET /status/upstream/agents`: the agents connected to this node, and their other nodes.
pub(crate) fn agents(state: &State) -> Vec<AgentRow> {
    let mut agents = BTreeMap::<_, BTreeMap<TargetId, TunnelRow>>::new();
    for upstream in state.registry.endpoints().into_values().flatten() {
        let tunnels = agents.entry((upstream.agent_id, upstream.key)).or_default();
        let addr = upstream.addr.to_string();
        let inflight = upstream.inflight;
        let rtt_ms = upstream.round_trip.map(ms);
        let row = TunnelRow { addr, listeners: 0, inflight, rtt_ms };
        let tunnel = tunnels.entry(upstream.tunnel).or_insert(row);
        tunnel.listeners += usize::from(!upstream.is_duplicate);
    }
    let local = state.table.local_id();
    let mut nodes = BTreeMap::<u32, BTreeSet<NodeId>>::new();
    for node in state.table.nodes().into_iter().filter(|node| node.status == Status::Active) {
        for key in node.endpoints.values().flat_map(|listed| listed.agents()) {
            nodes.entry(key).or_default().insert(node.identity.id.clone());
        }
    }
    let row = |((agent, key), tunnels): ((String, Option<u32>), BTreeMap<TargetId, TunnelRow>)| {
        let mut other_nodes = key.and_then(|key| nodes.get(&key)).cloned().unwrap_or_default();
        other_nodes.remove(&local);
        AgentRow { agent, tunnels: tunnels.into_values().collect(), other_nodes }
    };
    agents.into_iter().map(row).collect()
}

/// One tunnel to this node, with its ID.
#[derive(Default, Serialize)]
pub(crate) struct TunnelDetails {
    id: TargetId,
    pub(crate) agent: String,
    /// The agent's name, if reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// The agent's version, if reported.
    version: Option<String>,
    pub(crate) addr: String,
    pub(crate) endpoints: BTreeSet<String>,
    /// `yamux` for a Go agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    transport: Option<&'static str>,
    /// A Go agent serves TCP connections too on its HTTP endpoint.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    also_tcp: bool,
    /// The priority of each endpoint for which the agent is a standby.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    priorities: BTreeMap<String, u8>,
    /// The endpoints whose listeners have access rules of their own.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    with_policy: BTreeSet<String>,
    /// It does not respond, has no endpoints meanwhile, and is kept for its open streams.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    suspended: bool,
    pub(crate) inflight: usize,
    /// Round-trip time of the last PING in milliseconds.
    rtt_ms: Option<f64>,
}

/// `GET /status/upstream/tunnels`: the tunnels that have listeners or streams, or are suspended, by ID.
pub(crate) fn tunnels(state: &State) -> Vec<TunnelDetails> {
    let mut rows = BTreeMap::<_, TunnelDetails>::new();
    for target in state.tunnels.unrouted() {
        let Kind::Agent { addr, agent_id: agent, version, .. } = target.kind().clone() else { continue };
        let id = target.id();
        let addr = addr.to_string();
        let inflight = target.inflight();
        rows.insert(
            id,
            TunnelDetails {
                id,
                agent,
                version,
                addr,
                inflight,
                suspended: target.line().is_suspended(),
                ..TunnelDetails::default()
            },
        );
    }
    for upstream in state.registry.endpoints().into_values().flatten() {
        let row = rows.entry(upstream.tunnel).or_insert_with(|| TunnelDetails {
            id: upstream.tunnel,
            agent: upstream.agent_id,
            version: upstream.version,
            addr: upstream.addr.to_string(),
            transport: upstream.is_yamux.then_some("yamux"),
            inflight: upstream.inflight,
            rtt_ms: upstream.round_trip.map(ms),
            ..TunnelDetails::default()
        });
        if upstream.is_duplicate {
            row.also_tcp = true;
            continue;
        }
        row.endpoints.insert(upstream.route.to_string());
        if upstream.priority > 0 {
            row.priorities.insert(upstream.route.to_string(), upstream.priority);
        }
        if upstream.has_policy {
            row.with_policy.insert(upstream.route.to_string());
        }
    }
    for (id, agent, _) in state.tunnels.agents() {
        rows.entry(id).and_modify(|row| row.name.clone_from(&agent.info.name));
    }
    rows.into_values().collect()
}

/// One ejected upstream.
#[derive(Serialize)]
pub(crate) struct EjectedRow {
    endpoint: String,
    agent: String,
    addr: String,
    reason: &'static str,
    /// Seconds since the ejection, including failed half-open probes.
    #[serde(skip_serializing_if = "Option::is_none")]
    for_secs: Option<u64>,
    /// Seconds until the half-open probe; 0 means the next request. Absent if the agent's health check caused the
    /// ejection.
    #[serde(skip_serializing_if = "Option::is_none")]
    tried_in_secs: Option<u64>,
}

/// `GET /status/upstream/health`: this node's ejected upstreams, with reasons.
pub(crate) fn ejected(registry: &Registry) -> Vec<EjectedRow> {
    let now = Instant::now();
    let upstreams = registry.endpoints().into_values().flatten();
    let row = |upstream: crate::route::UpstreamView| {
        if !upstream.down && upstream.ejection.is_none() {
            return None;
        }
        let out = if upstream.down { None } else { upstream.ejection };
        Some(EjectedRow {
            endpoint: upstream.route.to_string(),
            agent: upstream.agent_id,
            addr: upstream.addr.to_string(),
            reason: out.map_or("probe", |out| out.fault.as_str()),
            for_secs: out.map(|out| now.duration_since(out.since).as_secs()),
            tried_in_secs: out.map(|out| out.until.duration_since(now).as_secs_f64().ceil() as u64),
        })
    };
    upstreams.filter_map(row).collect()
}

/// `GET /status/gossip/nodes`: all nodes, in the shape of Piko's gossip.
pub(crate) fn gossip_nodes(state: &State) -> Vec<Value> {
    state.table.nodes().iter().map(|node| gossip_meta(state, node)).collect()
}

/// `GET /status/gossip/nodes/:id`: one node with its entries. `None` if it is not known.
pub(crate) fn gossip_node(state: &State, id: &NodeId) -> Option<Value> {
    let node = find(state, id)?;
    let entry = |key: String, value: String| json!({ "key": key, "value": value, "version": node.version, "internal": false, "deleted": false });
    let mut entries = vec![
        entry("proxy_addr".into(), node.identity.proxy_addr.clone()),
        entry("admin_addr".into(), node.identity.admin_addr.clone()),
    ];
    let endpoints = endpoints(&node).into_iter();
    entries.extend(endpoints.map(|(name, n)| entry(format!("endpoint:{name}"), n.to_string())));
    let mut meta = gossip_meta(state, &node);
    meta["Entries"] = Value::Array(entries);
    Some(meta)
}

fn gossip_meta(state: &State, node: &NodeView) -> Value {
    json!({
        "id": node.identity.id,
        "addr": node.gossip_addr.unwrap_or(state.gossip_addr).to_string(),
        "version": node.version,
        "left": node.status == Status::Left,
        "unreachable": node.status == Status::Unreachable,
        // Nodes expire by the local monotonic clock, so there is no timestamp to show.
        "expiry": "0001-01-01T00:00:00Z",
    })
}

/// Upstream counts of a node's endpoints across protocols. A tenant's endpoint is named `tenant/endpoint`.
fn endpoints(node: &NodeView) -> BTreeMap<String, u32> {
    let mut shown = BTreeMap::new();
    for (route, listed) in &node.endpoints {
        *shown.entry(route.endpoint.to_string()).or_default() += listed.distinct();
    }
    shown
}

/// Finds a node by ID. A configured ID may also belong to an earlier process, so prefer the active, newest one.
fn find(state: &State, id: &NodeId) -> Option<NodeView> {
    let named = state.table.nodes().into_iter().filter(|node| node.identity.id == *id);
    named.max_by_key(|node| (node.status == Status::Active, node.identity.epoch))
}
