//! The upstreams that may serve a claimed host or port: see [`crate::names::ClaimedName`].
//!
//! The last hop enforces a claim. The first hop needs to know which nodes have such upstreams, and queries only the
//! nodes whose listeners differ from the claim. Identical replicas therefore cost no query.

use std::sync::Arc;

use futures_util::future::join_all;
use piko_wire::RouteId;

use super::Router;
use super::registry::Upstreams;
use super::roster::{self, RosterQuery};
use crate::cluster::RemoteRoute;
use crate::names::{ClaimedName, Coverage};

impl Router {
    /// Returns this node's upstreams on the route that may serve the claim, or `None` if there are none.
    pub(super) fn local(&self, route: &RouteId, claim: Option<&ClaimedName>) -> Option<Upstreams> {
        let all = self.registry.lookup(route)?;
        let Some(claim) = claim else { return Some(all) };
        if all.iter().all(|upstream| upstream.serves(&claim.resource)) {
            return Some(all);
        }
        let serving =
            Upstreams::from_iter(all.iter().filter(|upstream| upstream.serves(&claim.resource)).cloned());
        if serving.is_empty() { None } else { Some(serving) }
    }

    /// Returns the other nodes with upstreams that may serve the claim, each with a listing of only those.
    pub(super) fn remote(&self, route: &RouteId, claim: Option<&ClaimedName>) -> Option<Arc<[RemoteRoute]>> {
        let all = self.table.remote(route)?;
        let Some(claim) = claim else { return Some(all) };
        if all.iter().all(|peer| claim.coverage(&peer.node.id, &route.endpoint) == Coverage::Full) {
            return Some(all);
        }
        let serving = Arc::<[_]>::from_iter(all.iter().filter_map(|peer| self.narrow(peer, route, claim)));
        if serving.is_empty() { None } else { Some(serving) }
    }

    /// Returns whether the agent with this key may serve the claim on the node `peer`, as far as this node knows.
    pub(super) fn may_serve(
        &self,
        peer: &RemoteRoute,
        route: &RouteId,
        claim: Option<&ClaimedName>,
        key: u32,
    ) -> bool {
        let Some(claim) = claim else { return true };
        let coverage = claim.coverage(&peer.node.id, &route.endpoint);
        if coverage == Coverage::Full {
            return true;
        }
        match self.rosters.response(peer, &query(route, claim)) {
            Some(entries) => entries.iter().any(|entry| entry.key == key),
            None => coverage == Coverage::Partial,
        }
    }

    /// Returns whether a request with this claim needs [`Router::prepare_claim`] before it selects an upstream.
    pub(crate) fn needs_preparation(&self, route: &RouteId, claim: &ClaimedName) -> bool {
        let remote = self.table.remote(route).unwrap_or_default();
        !claim.matches.is_empty() || remote.iter().any(|peer| self.needs_roster(peer, route, claim))
    }

    /// Chooses the most specific claim that has an upstream, so that a wildcard takes over a host whose own listener
    /// has left. It also learns which upstreams of other nodes may serve that claim.
    pub(crate) async fn prepare_claim(&self, route: &RouteId, claim: &mut ClaimedName) {
        for resource in claim.matches.clone() {
            claim.resource = resource;
            self.refresh_claimants(route, claim).await;
            if self.local(route, Some(claim)).is_some() || self.remote(route, Some(claim)).is_some() {
                return;
            }
        }

        if let Some(most_specific) = claim.matches.first() {
            claim.resource = most_specific.clone();
        }
        self.refresh_claimants(route, claim).await;
    }

    /// Queries the nodes whose listeners differ from the claim for their upstreams that may serve it.
    pub(super) async fn refresh_claimants(&self, route: &RouteId, claim: &ClaimedName) {
        let remote = self.table.remote(route).unwrap_or_default();
        let query = query(route, claim);
        let needed = remote.iter().filter(|peer| self.needs_roster(peer, route, claim));
        join_all(needed.map(|peer| self.rosters.refresh(peer, &query))).await;
    }

    /// Returns whether a node must be queried about the claim. A node without a working path is skipped, since every
    /// request would wait for the query's timeout.
    fn needs_roster(&self, peer: &RemoteRoute, route: &RouteId, claim: &ClaimedName) -> bool {
        claim.coverage(&peer.node.id, &route.endpoint) != Coverage::Full
            && self.path_to(&peer.node, &[]).is_some_and(|path| path.good && !path.target.is_suspect())
            && !self.rosters.is_fresh(peer, &query(route, claim))
    }

    /// Restricts a node's listing to the upstreams that may serve the claim, or returns `None` if it has none. A node
    /// that has not responded, such as one of release 0.6.0, counts only if one of its listeners has the claim.
    fn narrow(&self, peer: &RemoteRoute, route: &RouteId, claim: &ClaimedName) -> Option<RemoteRoute> {
        let coverage = claim.coverage(&peer.node.id, &route.endpoint);
        if coverage == Coverage::Full {
            return Some(peer.clone());
        }
        match self.rosters.response(peer, &query(route, claim)) {
            Some(entries) if entries.is_empty() => None,
            Some(entries) => Some(RemoteRoute { listed: roster::summarize(&entries), ..peer.clone() }),
            None if coverage == Coverage::Partial => Some(peer.clone()),
            None => None,
        }
    }
}

fn query(route: &RouteId, claim: &ClaimedName) -> RosterQuery {
    RosterQuery { route: route.clone(), claim: Some(claim.resource.clone()) }
}
