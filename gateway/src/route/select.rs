//! The selection of an upstream, which waits out the grace period for an agent that is reconnecting.

use piko_tunnel::boxed::boxed;
use piko_wire::RouteId;
use tokio::time::{Instant, timeout_at};

use super::changes::RoutingChanges;
use super::preference::AgentPreference;
use super::{Criteria, InFlight, RemoteRetry, Router};
use crate::names::ClaimedName;

impl Router {
    /// Selects an upstream for the route and counts the request as in flight there.
    ///
    /// It waits up to the grace period if the endpoint had an upstream recently, so that a reconnecting agent loses no
    /// requests, or if this node has only just started.
    pub(crate) async fn select(&self, route: &RouteId, criteria: Criteria<'_>) -> Option<InFlight> {
        if let Some(chosen) = criteria.chosen() {
            let selected = boxed(|| self.select_chosen(route, criteria, chosen)).await;
            if self.owners.has_changed(&route.endpoint, criteria.generation) {
                return None;
            }
            if selected.is_some() || chosen.is_strict {
                return selected;
            }
        }

        let selected = self
            .pick_or_wait(
                route,
                criteria.claim(),
                || self.expects_upstream(route, criteria),
                || self.pick(route, criteria),
                || self.is_full(route, criteria) || self.owners.is_closed(&route.endpoint),
            )
            .await?;
        if self.owners.has_changed(&route.endpoint, criteria.generation) {
            return None;
        }
        Some(selected)
    }

    /// Returns whether an upstream may be about to appear, even if the endpoint has had none recently.
    fn expects_upstream(&self, route: &RouteId, criteria: Criteria<'_>) -> bool {
        if !self.has_joined() || self.startup.is_active() {
            return true;
        }
        // The listener of a claim may be reconnecting, although its endpoint has had others throughout.
        criteria.claim().is_some() && self.exists(route)
    }

    /// Selects a local upstream for a relayed request.
    ///
    /// While no other node has an upstream, it waits up to the grace period like [`Router::select`]. The sending node
    /// excludes this one after a refusal, so it would miss an agent that connects here a moment later.
    pub(crate) async fn select_local(
        &self,
        route: &RouteId,
        criteria: Criteria<'_>,
        remote_retry: RemoteRetry,
    ) -> Option<InFlight> {
        let always_wait = || false;
        let pick = || self.pick_local(route, criteria, remote_retry);
        let give_up = || self.should_refuse_relayed(route, criteria);
        let selected = self.pick_or_wait(route, None, always_wait, pick, give_up).await?;
        if self.owners.has_changed(&route.endpoint, criteria.generation) {
            return None;
        }
        Some(selected)
    }

    /// Returns whether a relayed request should be refused now, instead of waiting for a local upstream.
    fn should_refuse_relayed(&self, route: &RouteId, criteria: Criteria<'_>) -> bool {
        // A load balancer closes all of an agent's tunnels at once, so the other nodes' entries may be as stale as this
        // node's, and the sender may no longer have the body.
        let may_resume = || !criteria.repeatable && self.registry.disconnected.within(route, self.grace);
        if self.is_served_elsewhere(route, criteria) && !may_resume() {
            return true;
        }
        if self.is_full(route, criteria) {
            return true;
        }
        // The sender may have admitted the request for the tenant's previous owner.
        self.owners.has_changed_within(&route.endpoint, self.grace)
    }

    /// Returns whether another node has an upstream that the request may go to.
    fn is_served_elsewhere(&self, route: &RouteId, criteria: Criteria<'_>) -> bool {
        let Some(remote) = self.remote(route, criteria.claim()) else { return false };
        let required = criteria.preference.and_then(AgentPreference::required);
        required.is_none_or(|key| remote.iter().any(|peer| self.is_at(&peer.node.id, route, key)))
    }

    /// Runs `pick` until it finds an upstream, the grace period ends or `give_up` returns true. If `always_wait`
    /// returns true, it waits even if the endpoint had no upstream recently.
    async fn pick_or_wait(
        &self,
        route: &RouteId,
        claim: Option<&ClaimedName>,
        always_wait: impl Fn() -> bool,
        pick: impl Fn() -> Option<InFlight>,
        give_up: impl Fn() -> bool,
    ) -> Option<InFlight> {
        if let Some(upstream) = pick() {
            self.recent.touch(route);
            return Some(upstream);
        }

        let may_appear = always_wait() || self.had_upstream_recently(route);
        if self.grace.is_zero() || !may_appear {
            return None;
        }
        // The box keeps the future small for the vast majority of requests, which never wait.
        Box::pin(self.wait(route, claim, pick, give_up)).await
    }

    /// Reruns `pick` after each routing change during the grace period.
    async fn wait(
        &self,
        route: &RouteId,
        claim: Option<&ClaimedName>,
        pick: impl Fn() -> Option<InFlight>,
        give_up: impl Fn() -> bool,
    ) -> Option<InFlight> {
        let deadline = Instant::now() + self.grace;
        // Subscribe before picking again, so that no change in between is missed.
        let mut changes = self.subscribe();
        loop {
            if let Some(claim) = claim {
                self.refresh_claimants(route, claim).await;
            }
            if let Some(upstream) = pick() {
                self.recent.touch(route);
                return Some(upstream);
            }
            if give_up() {
                return None;
            }
            timeout_at(deadline, changes.next()).await.ok()?;
        }
    }

    pub(super) fn subscribe(&self) -> RoutingChanges {
        RoutingChanges {
            local: self.registry.subscribe(),
            remote: self.table.subscribe_changes(),
            links: self.links.subscribe(),
        }
    }
}
