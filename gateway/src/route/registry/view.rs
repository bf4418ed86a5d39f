//! What is registered at this node, as status and metrics show it.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use piko_wire::{EndpointKey, RouteKey};

use super::Registry;
use crate::route::outlier::Ejection;
use crate::route::target::{Kind, Target, TargetId};
use crate::route::upstream::UpstreamStatus;

/// What is registered at this node.
pub(crate) struct RegistryCounts {
    pub(crate) endpoints: usize,
    /// Of all endpoints together.
    pub(crate) upstreams: usize,
    /// Upstreams that are set aside.
    pub(crate) ejected: usize,
}

/// One upstream, as status shows it.
#[derive(Debug, Clone)]
pub(crate) struct UpstreamView {
    /// The endpoint it is an upstream of, and the protocol.
    pub route: RouteKey,
    /// Where the agent's connection comes from.
    pub addr: SocketAddr,
    /// The id that the agent gave in its handshake.
    pub agent_id: String,
    /// The version that the agent says it is of.
    pub version: Option<String>,
    /// Requests in flight on its tunnel.
    pub inflight: usize,
    /// The tunnel it is on, by which those of one agent are told apart.
    pub tunnel: TargetId,
    /// Its agent, as other nodes know it.
    pub key: Option<u32>,
    /// How long the agent took to answer the tunnel's last PING.
    pub round_trip: Option<Duration>,
    /// Why it is set aside, if it is.
    pub ejection: Option<Ejection>,
    /// Its agent's probe says that the service does not work.
    pub down: bool,
}

impl Registry {
    /// Every endpoint with its upstreams, whatever they speak.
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
                    round_trip: upstream.target.round_trip(),
                    ejection: upstream.ejection(),
                    down: upstream.is_down(),
                });
            }
        }
        views
    }

    /// The tunnel with a number, if an agent listens on it.
    pub(crate) fn tunnel(&self, id: TargetId) -> Option<Arc<Target>> {
        let endpoints = self.endpoints.read();
        let mut all = endpoints.values().flat_map(|all| all.iter());
        all.find(|upstream| upstream.target.id() == id).map(|upstream| upstream.target.clone())
    }

    /// Each tunnel that an agent listens on.
    pub(crate) fn tunnels(&self) -> Vec<Arc<Target>> {
        let endpoints = self.endpoints.read();
        let all = endpoints.values().flat_map(|all| all.iter());
        let unique: HashMap<_, _> = all.map(|upstream| (upstream.target.id(), &upstream.target)).collect();
        unique.into_values().cloned().collect()
    }

    /// What is registered here, counted.
    pub(crate) fn counts(&self) -> RegistryCounts {
        let endpoints = self.endpoints.read();
        let all = || endpoints.values().flat_map(|all| all.iter());
        let ejected = all().filter(|upstream| upstream.status() != UpstreamStatus::Healthy).count();
        RegistryCounts { endpoints: endpoints.len(), upstreams: all().count(), ejected }
    }
}
