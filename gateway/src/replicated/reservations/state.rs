//! The inputs of the table of claims, and their limits.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arc_swap::ArcSwap;
use piko_auth::RevocationList;
use piko_policy::share::has_room;
use piko_wire::{EndpointKey, NodeId, TenantId};
use tokio::time::Instant;

use super::claim::{Claim, Record};
use super::claimants::Claimants;
use super::table::ReservationTable;
use crate::names::{FormerOwners, NodeClaims, Resource};

/// Maximum claims of one node's agents, including reservations. Every node stores them.
pub(super) const MAX_CLAIMS: usize = 10_000;
/// Maximum of those for one named tenant, so that it cannot use them all.
const MAX_TENANT_CLAIMS: usize = 1_000;

#[derive(Default)]
pub(super) struct State {
    pub(super) configured: Arc<ReservationTable>,
    /// The table as requests see it. Each configuration has its own, so that the two change together.
    pub(super) live: Arc<ArcSwap<ReservationTable>>,
    pub(super) local: BTreeMap<(EndpointKey, Resource), Local>,
    pub(super) claimants: Claimants,
    /// Identifies the contents of `local`. Random, so that it also differs after a restart; 0 before the first claim.
    pub(super) version: u64,
    pub(super) remote: HashMap<NodeId, Remote>,
    /// What each recent reload has removed, and when that expires.
    pub(super) removed: Vec<(Instant, FormerOwners)>,
    pub(super) revocations: Arc<ArcSwap<RevocationList>>,
    /// Their digest at the last rebuild.
    pub(super) revocations_digest: u128,
    /// When the former owner of each reused ID was deleted.
    pub(super) successions: Arc<HashMap<TenantId, u64>>,
    /// Whether the table must be rebuilt. Deferred, because a closing tunnel may release thousands of claims.
    pub(super) stale: bool,
}

pub(super) struct Local {
    pub(super) claim: Claim,
    pub(super) listeners: usize,
    /// In Unix milliseconds. Unlike [`Claim::since`], it outlasts a restart.
    pub(super) made: u64,
    /// Set for a reservation.
    pub(super) expires: Option<Instant>,
    /// Whether another claim has won, which is logged once.
    pub(super) lost: bool,
}

#[derive(Default)]
pub(super) struct Remote {
    pub(super) version: u64,
    pub(super) claims: Vec<Claim>,
    pub(super) by_endpoint: Arc<NodeClaims>,
    /// When the node left the cluster.
    pub(super) left: Option<Instant>,
    /// What its recent reloads have removed, which a node that has started since cannot know.
    pub(super) former: FormerOwners,
    /// It was read from disk and may be stale, so its claims lose to any other.
    pub(super) is_saved: bool,
}

impl State {
    pub(super) fn is_stale(&self) -> bool {
        self.stale || self.revocations.load().digest() != self.revocations_digest
    }

    /// The names of [`State::removed`], each with its expiry.
    pub(super) fn removed_records(&self) -> impl Iterator<Item = (Record, Instant)> {
        let all = self
            .removed
            .iter()
            .flat_map(|(expires, removed)| removed.iter().map(|name| (Record::of_former(name), *expires)));
        all.take(MAX_CLAIMS)
    }

    /// The table that results from all inputs, at `now` in Unix milliseconds.
    pub(super) fn resolve(&self, now: u64) -> ReservationTable {
        let former = self.remote.values().map(|remote| &remote.former);
        let former =
            former.chain(self.removed.iter().map(|(_, removed)| removed)).flat_map(FormerOwners::clone);
        let saved = self.remote.values().filter(|remote| remote.is_saved).flat_map(|remote| &remote.claims);
        let live = self.remote.values().filter(|remote| !remote.is_saved).flat_map(|remote| &remote.claims);
        let saved: Vec<_> = saved.map(|claim| Claim { since: now + 1, ..claim.clone() }).collect();
        let claims = self.local.values().map(|local| &local.claim).chain(live).chain(&saved);
        let mut table = self.configured.resolve(claims.collect(), former.collect());
        let by_node = self.remote.iter().map(|(node, remote)| (node.clone(), remote.by_endpoint.clone()));
        table.remote = Arc::new(by_node.collect());
        table
    }

    /// Removes the reservations that `is_gone` selects by tenant and age, and returns whether there were any.
    pub(super) fn release(&mut self, is_gone: impl Fn(&Option<TenantId>, u64) -> bool) -> bool {
        let mut found = false;
        let mut stays = |claim: &Claim, made: u64| {
            let goes = !claim.active && is_gone(&claim.endpoint.tenant, made);
            found |= goes;
            !goes
        };
        self.local.retain(|_, local| stays(&local.claim, local.made));
        for remote in self.remote.values_mut() {
            remote.claims.retain(|claim| stays(claim, claim.since));
        }
        found
    }

    /// Updates [`Claim::yields`] for a new table. Returns whether one of this node's claims has changed.
    pub(super) fn update_yields(&mut self, table: &ReservationTable) -> bool {
        let update = |claim: &mut Claim| {
            let before = claim.yields;
            if self
                .configured
                .owner(&claim.resource)
                .is_some_and(|owner| owner.tenant == claim.endpoint.tenant)
            {
                claim.yields = true;
            } else if claim.active && table.owner(&claim.resource) == Some(&claim.endpoint) {
                claim.yields = false;
            }
            claim.yields != before
        };
        for claim in self.remote.values_mut().flat_map(|remote| &mut remote.claims) {
            update(claim);
        }
        self.local.values_mut().fold(false, |changed, local| update(&mut local.claim) | changed)
    }

    pub(super) fn check_capacity(
        &self,
        endpoint: &EndpointKey,
        resources: &[Resource],
        planned: usize,
    ) -> Result<(), String> {
        let is_new =
            |resource: &&Resource| !self.local.contains_key(&(endpoint.clone(), (*resource).clone()));
        let new = resources.iter().filter(is_new).count() + planned;
        if self.local.len() + new > MAX_CLAIMS {
            return Err(format!("the agents of a node have at most {MAX_CLAIMS} hosts and ports"));
        }
        let of_tenant = || self.local.keys().filter(|(owner, _)| owner.tenant == endpoint.tenant).count();
        if new > 0 && endpoint.tenant.is_some() && of_tenant() + new > MAX_TENANT_CLAIMS {
            return Err(format!("a tenant has at most {MAX_TENANT_CLAIMS} hosts and ports on a node"));
        }
        let is_shared = || endpoint.tenant.is_some() || self.live.load().has_tenants();
        if new > 0 && !has_room(of_tenant() + new - 1, self.local.len() + new - 1, MAX_CLAIMS) && is_shared()
        {
            return Err(format!(
                "this tenant has used up its share of a node's {MAX_CLAIMS} hosts and ports"
            ));
        }
        Ok(())
    }
}
