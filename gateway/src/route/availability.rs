//! The availability of upstreams: where else a request could go, and why it has found none.

use std::time::Duration;

use piko_policy::Failure;
use piko_wire::{NodeId, Protocol, RouteId};

use super::dispatch::Attempts;
use super::{Criteria, Exclusion, InFlight, Kind, Router, Target, is_available, is_eligible};
use crate::cluster::RemoteRoute;
use crate::names::ClaimedName;

/// The places where another upstream could take a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Alternatives {
    /// An agent of this node could take the request.
    pub local: bool,
    /// An agent of another node could take the request, over a healthy link.
    pub remote: bool,
}

impl Router {
    /// Reports where there are upstreams that are neither excluded nor suspect, and that the request may go to.
    pub(crate) fn alternatives(&self, route: &RouteId, attempts: &Attempts) -> Alternatives {
        let excluded = &attempts.excluded;
        let required = attempts.preference.as_ref().and_then(|preference| preference.required());
        let available = |target: &Target| {
            is_available(excluded, target, None)
                && !target.is_suspect()
                && required.is_none_or(|key| target.kind().agent_key() == Some(key))
        };
        let is_reachable = |peer: &RemoteRoute| {
            let has_path = self.path_to(&peer.node, excluded).is_some_and(|path| {
                path.good && path.target.has_share(self.tenancy.share_of(&route.endpoint.tenant))
            });
            has_path && required.is_none_or(|key| self.is_at(&peer.node.id, route, key))
        };

        let local = self.local(route, attempts.claim());
        let remote = self.remote(route, attempts.claim());
        Alternatives {
            local: local.is_some_and(|all| all.iter().any(|upstream| available(&upstream.target))),
            remote: remote.is_some_and(|all| all.iter().any(is_reachable)),
        }
    }

    /// Returns whether a new request would find an upstream that is not suspect.
    pub(crate) fn can_serve(&self, route: &RouteId) -> bool {
        let alternatives = self.alternatives(route, &Attempts::default());
        alternatives.local || alternatives.remote
    }

    /// Returns the number of healthy upstreams on the node that `selected` leads to, or 0 if it is an agent of this
    /// node.
    pub(crate) fn remote_upstreams(&self, route: &RouteId, attempts: &Attempts, selected: &InFlight) -> u32 {
        let Kind::Node { id } = selected.target().kind() else { return 0 };
        let id = selected.through().unwrap_or(id.as_str());
        let remote = self.remote(route, attempts.claim());
        let mut peers = remote.iter().flat_map(|routes| routes.iter());
        peers.find(|peer| peer.node.id.as_str() == id).map_or(0, |peer| peer.listed.good())
    }

    /// Returns a node that serves the route, if this one has no listener for it.
    pub(crate) fn moved_to(&self, route: &RouteId, claim: Option<&ClaimedName>) -> Option<NodeId> {
        if self.local(route, claim).is_some() {
            return None;
        }
        let remote = self.remote(route, claim)?;
        let healthy =
            remote.iter().filter(|peer| peer.listed.good() > 0 && self.links.good(&peer.node).is_some());
        healthy.min_by_key(|peer| peer.listed.priority).map(|peer| peer.node.id.clone())
    }

    /// Returns why [`Router::select`] found no upstream. [`Failure::NoUpstream`] comes with the time since the endpoint
    /// lost its last listener, if it has none left.
    ///
    /// Listeners of another protocol are never a fallback: raw bytes would bypass all HTTP processing, or a TCP
    /// service would receive HTTP requests.
    pub(crate) fn no_upstream_reason(
        &self,
        route: &RouteId,
        attempts: &Attempts,
    ) -> (Failure, Option<Duration>) {
        let excluded = &attempts.excluded;
        let claim = attempts.claim();

        if self.has_full_tunnel(route, claim, excluded) {
            return (Failure::TunnelOverloaded, None);
        }
        if self.has_full_link(route, claim, excluded) {
            return (Failure::LinkOverloaded, None);
        }
        if !excluded.is_empty() {
            return (Failure::Unreachable, None);
        }
        if self.remote(route, claim).is_some() || self.table.is_unreachable(route) {
            return (Failure::NodeUnreachable, None);
        }
        if claim.is_some() && self.exists(route) {
            return (Failure::NoUpstream, None);
        }

        let has_other_protocol =
            RouteId::all(&route.endpoint).iter().any(|other| other != route && self.exists(other));
        if has_other_protocol {
            let failure = match route.protocol {
                Protocol::Tcp => Failure::NotTcp,
                Protocol::Http => Failure::NotHttp,
            };
            return (failure, None);
        }

        match self.gone_for(&route.endpoint) {
            Some(gone) => (Failure::NoUpstream, Some(gone)),
            None => (Failure::EndpointUnknown, None),
        }
    }

    /// Fails if the endpoint has listeners, but none for this protocol.
    pub(crate) fn check_protocol(&self, route: &RouteId) -> Result<(), Failure> {
        match self.no_upstream_reason(route, &Attempts::default()) {
            (failure @ (Failure::NotTcp | Failure::NotHttp), _) if !self.exists(route) => Err(failure),
            _ => Ok(()),
        }
    }

    /// Returns whether an otherwise eligible tunnel or link is at its request limit. Requests do not wait for one to
    /// free up, because the concurrency limits in front of it ([`crate::config::LimitsConfig`]) already have a queue.
    pub(super) fn is_full(&self, route: &RouteId, criteria: Criteria<'_>) -> bool {
        self.has_full_tunnel(route, criteria.claim(), criteria.excluded)
            || self.has_full_link(route, criteria.claim(), criteria.excluded)
    }

    fn has_full_tunnel(&self, route: &RouteId, claim: Option<&ClaimedName>, excluded: &[Exclusion]) -> bool {
        let is_full = |target: &Target| target.is_full() && is_eligible(excluded, target, None);
        self.local(route, claim).is_some_and(|all| all.iter().any(|upstream| is_full(&upstream.target)))
    }

    /// Returns whether the path to a node with upstreams is full, or the tenant has used up its share of it.
    fn has_full_link(&self, route: &RouteId, claim: Option<&ClaimedName>, excluded: &[Exclusion]) -> bool {
        let Some(remote) = self.remote(route, claim) else { return false };
        let tenant = self.tenancy.share_of(&route.endpoint.tenant);
        remote.iter().any(|peer| match self.path_to(&peer.node, excluded) {
            Some(path) => !path.target.has_share(tenant),
            None => self
                .links
                .target(&peer.node)
                .is_some_and(|link| link.is_full() && is_eligible(excluded, &link, None)),
        })
    }
}
