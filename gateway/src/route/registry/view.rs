//! Read-only views of the registry for status output and metrics.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use piko_wire::{EndpointKey, RouteId};

use super::{Registry, is_counted};
use crate::route::outlier::Ejection;
use crate::route::target::{Kind, Target, TargetId};
use crate::route::upstream::UpstreamStatus;

/// The totals of this node's registry.
pub(crate) struct RegistryCounts {
    pub(crate) endpoints: usize,
    /// The number of upstreams, summed over all endpoints.
    pub(crate) upstreams: usize,
    /// The number of upstreams that are ejected or half-open.
    pub(crate) ejected: usize,
}

/// One upstream in status output.
#[derive(Debug, Clone)]
pub(crate) struct UpstreamView {
    /// The upstream's endpoint and protocol.
    pub route: RouteId,
    /// The remote address of the agent's connection.
    pub addr: SocketAddr,
    /// The ID from the agent's handshake.
    pub agent_id: String,
    /// The version that the agent reported.
    pub version: Option<String>,
    /// The number of requests in flight on the upstream's tunnel.
    pub inflight: usize,
    /// The ID of the tunnel, which distinguishes upstreams of the same agent.
    pub tunnel: TargetId,
    /// The agent key that is advertised to other nodes.
    pub key: Option<u32>,
    /// The round-trip time of the tunnel's last PING.
    pub round_trip: Option<Duration>,
    /// The current ejection by outlier detection, if any.
    pub ejection: Option<Ejection>,
    /// The agent's health check reports the service as down.
    pub down: bool,
    /// The priority: 0 is preferred, and higher numbers are standbys.
    pub priority: u8,
    /// The listener has access rules of its own.
    pub has_policy: bool,
    /// The agent speaks Go Piko's protocol.
    pub is_yamux: bool,
    /// The same listener is also an HTTP upstream, and is counted there.
    pub is_duplicate: bool,
}

impl Registry {
    /// Returns every endpoint with its upstreams of all protocols.
    pub(crate) fn endpoints(&self) -> BTreeMap<EndpointKey, Vec<UpstreamView>> {
        let all: Vec<_> = self.endpoints.read().values().flat_map(|all| all.iter().cloned()).collect();
        let mut views = BTreeMap::<_, Vec<_>>::new();
        for upstream in all {
            if let Kind::Agent { addr, agent_id, version, .. } = upstream.target.kind() {
                views.entry(upstream.route.endpoint.clone()).or_default().push(UpstreamView {
                    route: upstream.route.clone(),
                    addr: *addr,
                    agent_id: agent_id.clone(),
                    version: version.clone(),
                    inflight: upstream.target.inflight(),
                    tunnel: upstream.target.id(),
                    key: upstream.target.kind().agent_key(),
                    round_trip: match &upstream.yamux {
                        Some(round_trip) => round_trip.last(),
                        None => upstream.target.round_trip(),
                    },
                    ejection: upstream.ejection(),
                    down: upstream.is_down(),
                    priority: upstream.priority,
                    has_policy: upstream.policy.is_some(),
                    is_yamux: upstream.yamux.is_some(),
                    is_duplicate: upstream.is_duplicate,
                });
            }
        }
        views
    }

    /// Returns the names of the listeners' own guards, for each route on which every listener has one.
    pub(crate) fn listener_guards(&self) -> BTreeMap<String, BTreeSet<String>> {
        let all: Vec<_> = self.endpoints.read().values().flat_map(|all| all.iter().cloned()).collect();
        let mut guarded = BTreeMap::<&RouteId, BTreeSet<String>>::new();
        let mut open = BTreeSet::new();
        for upstream in &all {
            let mut guards: Vec<_> = upstream.policy.iter().flat_map(|policy| policy.guards()).collect();
            if upstream.has_basic_auth() {
                guards.push("basic_auth");
            }
            if guards.is_empty() {
                open.insert(&upstream.route);
            } else {
                guarded.entry(&upstream.route).or_default().extend(guards.into_iter().map(str::to_owned));
            }
        }
        guarded.retain(|route, _| !open.contains(route));
        guarded.into_iter().map(|(route, guards)| (route.to_string(), guards)).collect()
    }

    /// Returns the tunnel with this ID, if it has a listener.
    pub(crate) fn tunnel(&self, id: TargetId) -> Option<Arc<Target>> {
        let endpoints = self.endpoints.read();
        let mut all = endpoints.values().flat_map(|all| all.iter());
        all.find(|upstream| upstream.target.id() == id).map(|upstream| upstream.target.clone())
    }

    /// Returns every tunnel that has a listener.
    pub(crate) fn tunnels(&self) -> Vec<Arc<Target>> {
        let endpoints = self.endpoints.read();
        let all = endpoints.values().flat_map(|all| all.iter());
        let unique: HashMap<_, _> = all.map(|upstream| (upstream.target.id(), &upstream.target)).collect();
        unique.into_values().cloned().collect()
    }

    pub(crate) fn counts(&self) -> RegistryCounts {
        let endpoints = self.endpoints.read();
        let all = || endpoints.values().flat_map(|all| all.iter()).filter(|upstream| !upstream.is_duplicate);
        let ejected = all().filter(|upstream| upstream.status() != UpstreamStatus::Healthy).count();
        let counted = endpoints.values().filter(|all| is_counted(all)).count();
        RegistryCounts { endpoints: counted, upstreams: all().count(), ejected }
    }
}
