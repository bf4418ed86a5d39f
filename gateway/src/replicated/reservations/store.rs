//! The claims of this node's agents and of other nodes, and the table that results from them.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use piko_auth::RevocationList;
use piko_tunnel::control::{HOST_UNAVAILABLE, PORT_UNAVAILABLE};
use piko_units::unix_millis;
use piko_wire::{EndpointKey, NodeId, TenantId};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::warn;

use super::binder::{PortBinder, PortErrors};
use super::claim::{Claim, Record, ReservationState};
use super::claimants;
use super::request::{Permissions, Refusal, ReservationRequest};
use super::state::{Local, MAX_CLAIMS, Remote, State};
use super::table::ReservationTable;
use crate::config::ProxyConfig;
use crate::names::{ClaimSet, PublicPort, Resource};

/// How long a claim outlives its listener or its node, so that an agent gets it back after a reconnect or a restart.
pub(super) const RESERVATION: Duration = Duration::from_secs(300);

/// All claims that this node knows.
pub(crate) struct Reservations {
    pub(super) state: Mutex<State>,
    table: ArcSwap<ReservationTable>,
    updates: watch::Sender<Arc<ReservationTable>>,
    /// Signals that a lease may have lost something: see [`Lease::check`].
    losses: watch::Sender<()>,
    binder: OnceLock<Weak<dyn PortBinder>>,
    /// Signals that this node's own claims have changed.
    pub(crate) changed: Notify,
    /// Signals that the file in `data_dir` is out of date.
    pub(super) unsaved: Notify,
}

/// A listener's hold on its claims. Dropping it turns them into reservations.
pub(crate) struct Lease {
    claims: Arc<Reservations>,
    endpoint: EndpointKey,
    resources: Vec<Resource>,
    /// What it asked for and the configuration gave to its endpoint, which needs no claim.
    configured: Vec<Resource>,
    /// The granted port.
    pub(crate) port: Option<u16>,
}

/// The new claims of a dry run.
#[derive(Default)]
pub(crate) struct PlannedClaims(Vec<Claim>);

impl Reservations {
    pub(crate) fn new(proxy: &ProxyConfig) -> Arc<Reservations> {
        let configured = Arc::new(ReservationTable::configured(proxy));
        let table = configured.clone();
        Arc::new(Reservations {
            state: Mutex::new(State {
                configured,
                live: Arc::new(ArcSwap::new(table.clone())),
                ..State::default()
            }),
            table: ArcSwap::new(table.clone()),
            updates: watch::Sender::new(table),
            losses: watch::Sender::new(()),
            binder: OnceLock::new(),
            changed: Notify::new(),
            unsaved: Notify::new(),
        })
    }

    pub(crate) fn table(&self) -> Guard<Arc<ReservationTable>> {
        self.table.load()
    }

    /// The table for the snapshot of the current configuration. It follows the agents' claims until the next reload.
    pub(crate) fn live(&self) -> Arc<ArcSwap<ReservationTable>> {
        self.state.lock().live.clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<ReservationTable>> {
        self.updates.subscribe()
    }

    pub(crate) fn subscribe_losses(&self) -> watch::Receiver<()> {
        self.losses.subscribe()
    }

    pub(crate) fn set_port_binder(&self, binder: Weak<dyn PortBinder>) {
        self.binder.get_or_init(|| binder);
    }

    /// Frees the claims of the tenants that `revocations` blocks or deletes, now or later.
    pub(crate) fn set_revocations(&self, revocations: Arc<ArcSwap<RevocationList>>) {
        self.state.lock().revocations = revocations;
    }

    fn binder(&self) -> Option<Arc<dyn PortBinder>> {
        self.binder.get()?.upgrade()
    }

    /// Tries to open the claimed ports that are not open on this node, and returns those that still are not.
    pub(crate) fn open_ports(&self) -> PortErrors {
        self.binder().map(|binder| binder.sync()).unwrap_or_default()
    }

    /// Replaces the configured claims, which displace those of agents.
    pub(crate) fn reload(&self, configured: Arc<ReservationTable>) {
        let mut state = self.state.lock();
        let removed = state.configured.removed_in(&configured);
        if !removed.is_empty() {
            state.removed.push((Instant::now() + RESERVATION, removed));
            // Running nodes see the removal themselves, so they are not notified.
            self.mark_changed(&mut state);
        }
        state.configured = configured;
        state.live = Arc::default();
        self.rebuild(&mut state);
        self.losses.send_replace(());
    }

    /// Grants all of a request or nothing. A granted port is open on this node.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        endpoint: &EndpointKey,
        request: &ReservationRequest,
        permissions: Permissions<'_>,
    ) -> Result<Lease, Refusal> {
        let lease = self.claim(endpoint, request, permissions)?;
        let port = lease.port.map(|number| PublicPort { number, udp: request.udp });
        match port.and_then(|port| self.open_ports().remove(&port)) {
            Some(message) => Err((PORT_UNAVAILABLE, message)),
            None => Ok(lease),
        }
    }

    /// Decides as [`Reservations::acquire`] would after the `planned` claims, and only adds to those.
    pub(crate) fn plan(
        &self,
        endpoint: &EndpointKey,
        request: &ReservationRequest,
        permissions: Permissions<'_>,
        planned: &mut PlannedClaims,
    ) -> Result<(), Refusal> {
        self.refresh();
        let mut table = ReservationTable::clone(&self.table.load_full());
        for claim in &planned.0 {
            table.insert(claim.clone());
        }
        // Held while a port is probed, or a listener that probes it too would be refused.
        let state = self.state.lock();
        let port = request.decide(&table, endpoint, permissions, self.binder().as_deref())?;
        let new: Vec<_> = request
            .resources(port)
            .filter(|resource| {
                table.owner(resource) != Some(endpoint) && !table.is_configured(resource, endpoint)
            })
            .collect();
        state
            .check_capacity(endpoint, &new, planned.0.len())
            .map_err(|message| (request.refusal_code(), message))?;
        let claim = |resource| Claim {
            resource,
            endpoint: endpoint.clone(),
            since: u64::MAX,
            active: true,
            yields: false,
            is_exception: false,
        };
        planned.0.extend(new.into_iter().map(claim));
        Ok(())
    }

    fn claim(
        self: &Arc<Self>,
        endpoint: &EndpointKey,
        request: &ReservationRequest,
        permissions: Permissions<'_>,
    ) -> Result<Lease, Refusal> {
        let mut state = self.state.lock();
        if state.is_stale() {
            self.rebuild(&mut state);
        }
        let table = self.table.load_full();
        let port = request.decide(&table, endpoint, permissions, self.binder().as_deref())?;
        let (configured, resources): (Vec<_>, Vec<_>) =
            request.resources(port).partition(|resource| table.is_configured(resource, endpoint));
        state.check_capacity(endpoint, &resources, 0).map_err(|message| (request.refusal_code(), message))?;

        let now = unix_millis();
        let mut updated: Option<ReservationTable> = None;
        for resource in &resources {
            let held = table.claim(resource);
            let since = match held {
                // Being older, it replaces another tenant's reservation on every node.
                Some(held) if held.endpoint.tenant != endpoint.tenant => held.since.saturating_sub(1),
                // A claim keeps its age when it moves to another node.
                Some(held) if !is_withdrawn(&state.revocations.load(), &endpoint.tenant, held.since) => {
                    held.since
                }
                _ => now,
            };
            let claim = Claim {
                resource: resource.clone(),
                endpoint: endpoint.clone(),
                since,
                active: true,
                yields: false,
                is_exception: held.is_some_and(|held| held.is_exception)
                    || matches!(resource, Resource::Host(host) if table.is_excepted(host)),
            };
            if held != Some(&claim) {
                updated.get_or_insert_with(|| ReservationTable::clone(&table)).insert(claim.clone());
            }
            if let Some(moved) = held.filter(|held| !held.active && held.endpoint != *endpoint) {
                state.local.remove(&(moved.endpoint.clone(), resource.clone()));
            }
            let key = (endpoint.clone(), resource.clone());
            let listeners = state.local.get(&key).map_or(0, |local| local.listeners) + 1;
            state.local.insert(key, Local { claim, listeners, made: now, expires: None, lost: false });
        }
        if let Some(table) = updated {
            self.publish(&state, table);
        }
        state.claimants.add(endpoint, resources.iter().chain(&configured));
        self.announce(&mut state);
        Ok(Lease { claims: self.clone(), endpoint: endpoint.clone(), resources, configured, port })
    }

    /// The claims in effect, followed by those of this node's listeners that have lost a conflict.
    pub(crate) fn status(&self) -> Vec<Record> {
        self.refresh();
        let mut records = self.table().records();
        let errors = self.open_ports();
        for record in &mut records {
            record.set_error(&errors);
        }
        let state = self.state.lock();
        let lost = state.local.values().filter(|local| local.lost).map(|local| &local.claim);
        records.extend(lost.map(|claim| {
            Record::new(&claim.resource, &claim.endpoint, Some(claim.since), ReservationState::Conflict)
        }));
        records
    }

    /// This node's own claims and their version, unless that is `known`.
    pub(crate) fn export(&self, known: Option<u64>) -> Option<(u64, Vec<Record>)> {
        let state = self.state.lock();
        let claims = state.local.values().map(|local| local.claim.export());
        let records = claims.chain(state.removed_records().map(|(record, _)| record));
        if known == Some(state.version) {
            return None;
        }
        let held = state.local.values().map(|local| (&local.claim, local.listeners));
        let mixed = state.claimants.mixed_endpoints(held).into_iter().map(Record::of_mixed);
        Some((state.version, records.chain(mixed.take(MAX_CLAIMS)).collect()))
    }

    /// The version of a node's claims that this node has.
    pub(crate) fn version_of(&self, node: &NodeId) -> u64 {
        self.state.lock().remote.get(node).map_or(0, |remote| remote.version)
    }

    /// Replaces a node's claims. They take effect with [`Reservations::refresh`].
    pub(crate) fn import(&self, node: NodeId, version: u64, mut records: Vec<Record>) {
        let former = records.iter_mut().filter_map(|record| record.former.take()).take(MAX_CLAIMS).collect();
        let mixed = Vec::from_iter(records.iter().filter_map(Record::mixed_endpoint).take(MAX_CLAIMS));
        let claims = Vec::from_iter(records.into_iter().take(MAX_CLAIMS).filter_map(Record::parse));
        let by_endpoint = Arc::new(claimants::by_endpoint(&claims, mixed));
        let mut state = self.state.lock();
        state.remote.insert(node, Remote { version, claims, by_endpoint, former, ..Remote::default() });
        state.stale = true;
        self.unsaved.notify_one();
    }

    /// Turns the claims of nodes that have left into reservations, and removes expired reservations. Returns the
    /// `members` that had left, whose claims must be fetched again.
    pub(crate) fn expire(&self, members: &[NodeId], now: Instant) -> Vec<NodeId> {
        let mut state = self.state.lock();
        let sizes = |state: &State| (state.local.len(), state.remote.len(), state.removed.len());
        let before = sizes(&state);
        state.local.retain(|_, local| local.expires.is_none_or(|at| now < at));
        state.remote.retain(|_, remote| remote.left.is_none_or(|at| now < at + RESERVATION));
        state.removed.retain(|(expires, _)| now < *expires);
        let mut stale = before != sizes(&state);
        let mut returned = Vec::new();
        for (id, remote) in &mut state.remote {
            match (members.contains(id), remote.left) {
                (true, Some(_)) => returned.push(id.clone()),
                (false, None) => {
                    for claim in &mut remote.claims {
                        claim.active = false;
                    }
                    remote.left = Some(now);
                    remote.version = 0;
                    stale = true;
                }
                _ => {}
            }
        }
        state.stale |= stale;
        if before.0 != state.local.len() {
            self.announce(&mut state);
        } else if before.2 != state.removed.len() {
            self.mark_changed(&mut state);
        } else if stale {
            self.unsaved.notify_one();
        }
        returned
    }

    /// Ends the reservations of some tenants, or a successor would get the traffic to their hosts and ports.
    pub(crate) fn release(&self, is_gone: impl Fn(&TenantId) -> bool) {
        let state = &mut *self.state.lock();
        if state.release(|tenant, _| tenant.as_ref().is_some_and(&is_gone)) {
            state.stale = true;
            self.announce(state);
        }
    }

    /// Ends the reservations from before these IDs changed hands, which a node that has failed leaves behind.
    pub(crate) fn set_successions(&self, times: HashMap<TenantId, u64>) {
        let mut state = self.state.lock();
        if state.is_stale() || *state.successions != times {
            state.successions = times.into();
            self.rebuild(&mut state);
        }
    }

    /// Applies deferred changes to the table.
    pub(crate) fn refresh(&self) {
        let mut state = self.state.lock();
        if state.is_stale() {
            self.rebuild(&mut state);
        }
    }

    pub(super) fn rebuild(&self, state: &mut State) {
        let revocations = state.revocations.load_full();
        let held = state.local.len();
        state.revocations_digest = revocations.digest();
        let successions = state.successions.clone();
        state.release(|tenant, made| {
            is_withdrawn(&revocations, tenant, made)
                || tenant.as_ref().and_then(|id| successions.get(id)) > Some(&made)
        });
        let table = state.resolve(unix_millis());
        if state.update_yields(&table) || state.local.len() != held {
            self.announce(state);
        }
        let mut has_new_loss = false;
        for ((endpoint, resource), local) in &mut state.local {
            let lost = local.claim.active && table.owner(resource) != Some(endpoint);
            if lost && !local.lost {
                has_new_loss = true;
                let reason = table.check(resource, endpoint).err();
                warn!(%endpoint, claim = %resource, reason, "a listener's claim is no longer in effect");
            }
            local.lost = lost;
        }
        state.stale = false;
        self.publish(state, table);
        if has_new_loss {
            self.losses.send_replace(());
        }
    }

    fn publish(&self, state: &State, table: ReservationTable) {
        let table = Arc::new(table);
        state.live.store(table.clone());
        self.table.store(table.clone());
        self.updates.send_replace(table);
    }

    pub(super) fn announce(&self, state: &mut State) {
        self.mark_changed(state);
        self.changed.notify_one();
    }

    /// Other nodes get the change with their next pull.
    fn mark_changed(&self, state: &mut State) {
        state.version = rand::random();
        self.unsaved.notify_one();
    }
}

/// Whether the tenant is blocked, or has been deleted since it made a claim.
fn is_withdrawn(revocations: &RevocationList, tenant: &Option<TenantId>, made: u64) -> bool {
    tenant
        .as_ref()
        .is_some_and(|id| revocations.blocks(id) || revocations.deleted_at(id) >= Some(made / 1000))
}

impl Lease {
    /// Everything that its listener has asked for.
    pub(crate) fn claims(&self) -> ClaimSet {
        self.resources.iter().chain(&self.configured).cloned().collect()
    }

    /// Whether the endpoint still has everything that `request` was granted.
    pub(crate) fn check(&self, request: &ReservationRequest) -> Result<(), Refusal> {
        let table = self.claims.table();
        let endpoint = &self.endpoint;
        request.check_tls_mode(&table, endpoint)?;
        let claimed = self.resources.iter().filter(|resource| table.owner(resource) != Some(endpoint));
        // A contested claim is kept, or the entry would get its requests.
        let claimed =
            claimed.filter(|resource| table.claim(resource).is_none_or(|held| held.endpoint != *endpoint));
        let configured = self.configured.iter().filter(|resource| !table.is_configured(resource, endpoint));
        let Some(lost) = claimed.chain(configured).next() else { return Ok(()) };
        let code = if matches!(lost, Resource::Host(_)) { HOST_UNAVAILABLE } else { PORT_UNAVAILABLE };
        let reason = table.check(lost, endpoint).err();
        Err((code, reason.unwrap_or_else(|| format!("the node no longer gives {lost} to {endpoint}"))))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut state = self.claims.state.lock();
        state.claimants.remove(&self.endpoint, self.resources.iter().chain(&self.configured));
        for resource in self.resources.drain(..) {
            let Some(local) = state.local.get_mut(&(self.endpoint.clone(), resource)) else { continue };
            local.listeners -= 1;
            if local.listeners == 0 {
                local.claim.active = false;
                local.expires = Some(Instant::now() + RESERVATION);
                state.stale = true;
                self.claims.announce(&mut state);
            }
        }
    }
}
