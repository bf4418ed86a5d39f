//! The lifetime of tenants, which bounds the lifetime of their tunnels and connections. `deletion` revokes the tokens
//! of the tenants that are gone.
//!
//! A node may miss a deletion, and see only the next tenant with that ID. So a connection also ends when its tenant no
//! longer has the key that admitted it.

pub(crate) mod deletion;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use piko_auth::{AuthConfig, RevocationList};
use piko_wire::TenantId;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tracing::warn;

use crate::dynamic::{Overlay, UNKNOWN_KEY, superseded_tenants};
use crate::runtime::recheck::Holder;

/// The explanation that the log and `/status/config` give for a closed tenant.
pub(crate) const CLOSED: &str = "the tenant is closed on this node, because another node has deleted it and given its ID to a \
                                 successor; update this node's entry";

/// The tenants of one snapshot, from the file and the document.
#[derive(Default)]
pub(crate) struct Tenants {
    by_id: HashMap<TenantId, Tenant>,
    /// The tenants whose entry on this node belongs to a former owner of the ID.
    pub(crate) closed: HashSet<TenantId>,
    /// The tenants that a reload has deleted together with the key of their clients, which leaves those clients needing
    /// no token. Their agents may still be connected to other nodes, so their endpoints stay closed until the ID
    /// returns.
    unguarded: HashSet<TenantId>,
    /// A counter that increases with each snapshot.
    pub(crate) generation: u64,
}

struct Tenant {
    version: TenantVersion,
    /// The revision of the tenant's entry in the store, if it comes from there.
    revision: Option<u64>,
    /// A value that is equal on all nodes that have the same entry for the tenant.
    fingerprint: u64,
    /// The tenant's own keys for agents and for clients, indexed by [`Holder`].
    keys: [Option<Arc<AuthConfig>>; 2],
    /// For each of `keys`, whether the tenant's entry is invalid, so that the keys are those of an earlier entry.
    has_unknown_keys: [bool; 2],
}

/// The version of its tenant that a connection remembers. A tenant that has no entry, and that only tokens name, has
/// the default version.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct TenantVersion {
    /// A random value that distinguishes the successive tenants with one ID.
    incarnation: Option<u64>,
    /// Random values that change whenever the corresponding [`Tenant::keys`] do.
    keys: [u64; 2],
}

/// The `auth` sections of a tenant for its agents and for its clients, indexed by [`Holder`].
type AuthConfigs<'a> = [Option<&'a AuthConfig>; 2];

impl Tenants {
    /// Returns the tenants of the next snapshot, whose configuration is `overlay`.
    pub(crate) fn next(&self, overlay: &Overlay) -> Tenants {
        let declared = declared_tenants(overlay);
        let unguarded = self.next_unguarded(overlay, &declared);
        let mut by_id = HashMap::with_capacity(declared.len());
        for (id, configs) in declared {
            let tenant = self.next_tenant(overlay, &id, configs);
            by_id.insert(id, tenant);
        }
        Tenants { by_id, closed: self.closed.clone(), unguarded, generation: self.generation + 1 }
    }

    /// Returns [`Tenants::unguarded`] for the next snapshot, which has the `declared` tenants.
    fn next_unguarded(
        &self,
        overlay: &Overlay,
        declared: &HashMap<TenantId, AuthConfigs<'_>>,
    ) -> HashSet<TenantId> {
        // With `proxy.auth`, clients still need a token. With a dynamic source, `Overlay::known_tenants` closes the
        // endpoints of deleted tenants.
        if overlay.config.proxy.auth.is_enabled() || overlay.config.dynamic.is_enabled() {
            return HashSet::new();
        }
        let guarded = self.by_id.iter().filter(|(_, tenant)| tenant.keys[Holder::Client as usize].is_some());
        let ids = guarded.map(|(id, _)| id).chain(&self.unguarded);
        ids.filter(|id| !declared.contains_key(*id)).cloned().collect()
    }

    /// Returns a tenant of the next snapshot. Its version changes only if it is new or its keys have changed.
    fn next_tenant(&self, overlay: &Overlay, id: &TenantId, configs: AuthConfigs<'_>) -> Tenant {
        let mut keys = self.by_id.get(id).map(|known| known.keys.clone()).unwrap_or_default();
        let mut version = self.version(Some(id));
        version.incarnation.get_or_insert_with(rand::random);
        let has_unknown_keys = configs.map(|auth| auth == Some(&*UNKNOWN_KEY));
        for (holder, auth) in configs.into_iter().enumerate() {
            let auth = auth.filter(|auth| auth.is_enabled());
            // An invalid entry closes its endpoints, but gives the ID no new owner.
            if auth != keys[holder].as_deref() && !has_unknown_keys[holder] {
                keys[holder] = auth.cloned().map(Arc::new);
                version.keys[holder] = rand::random();
            }
        }

        let revision = match &overlay.document {
            Some(document) if overlay.config.dynamic.store => document.tenant_revision(id),
            _ => None,
        };
        let proxy = overlay.config.proxy.tenants.get(id.as_str());
        let fingerprint =
            revision.unwrap_or_else(|| fingerprint(proxy.map_or(&[], |proxy| &proxy.domains), &keys));
        Tenant { version, revision, fingerprint, keys, has_unknown_keys }
    }

    /// Replaces the set of closed tenants. Closing a tenant and reopening it each count as a deletion.
    pub(crate) fn close(&mut self, closed: HashSet<TenantId>) {
        for id in closed.symmetric_difference(&self.closed) {
            if let Some(tenant) = self.by_id.get_mut(id) {
                tenant.version.incarnation = Some(rand::random());
            }
        }
        for tenant in closed.difference(&self.closed) {
            warn!(%tenant, "{CLOSED}");
        }
        self.closed = closed;
    }

    /// The tenants whose endpoints this node must not route to.
    pub(crate) fn unroutable(&self) -> HashSet<TenantId> {
        self.closed.union(&self.unguarded).cloned().collect()
    }

    pub(crate) fn contains(&self, id: &TenantId) -> bool {
        self.by_id.contains_key(id)
    }

    pub(crate) fn version(&self, id: Option<&TenantId>) -> TenantVersion {
        id.and_then(|id| self.by_id.get(id)).map(|tenant| tenant.version).unwrap_or_default()
    }

    /// Returns whether any tenant was added or deleted, or has different keys.
    pub(crate) fn differs_from(&self, other: &Tenants) -> bool {
        self.by_id.len() != other.by_id.len()
            || self.by_id.iter().any(|(id, tenant)| tenant.version != other.version(Some(id)))
    }

    pub(crate) fn is_deleted_since(&self, id: &TenantId, previous: &Tenants) -> bool {
        previous.version(Some(id)).is_deleted_in(self.version(Some(id)))
    }

    /// Returns the tenants that are deleted or replaced in `next`.
    pub(crate) fn lost_in(&self, next: &Tenants, known: &RevocationList) -> impl Iterator<Item = &TenantId> {
        self.by_id
            .iter()
            .filter(|(id, before)| {
                next.is_deleted_since(id, self) || next.has_lost(id, before.revision, known)
            })
            .map(|(id, _)| id)
    }

    /// Returns whether the tenant that had `id` at `revision` is gone. Only the revocations in `known` distinguish a
    /// replacement from an update.
    fn has_lost(&self, id: &TenantId, revision: Option<u64>, known: &RevocationList) -> bool {
        self.by_id.get(id).is_none_or(|now| {
            now.revision != revision && revision.is_some_and(|revision| known.is_superseded(id, revision))
        })
    }

    /// Returns whether the ID may have a different owner than it had in `previous`.
    pub(crate) fn may_have_new_owner(&self, id: &TenantId, previous: &Tenants) -> bool {
        let before = previous.version(Some(id));
        let now = self.version(Some(id));
        before.is_deleted_in(now) || before.has_other_agent_keys_in(now)
    }

    /// Whether the tenant's entry is invalid, so that the guard of `holder` does not have its keys.
    pub(crate) fn has_unknown_keys(&self, id: &TenantId, holder: Holder) -> bool {
        self.by_id.get(id).is_some_and(|tenant| tenant.has_unknown_keys.get(holder as usize) == Some(&true))
    }
}

impl TenantVersion {
    pub(crate) fn is_deleted_in(self, now: TenantVersion) -> bool {
        self.incarnation.is_some() && self.incarnation != now.incarnation
    }

    pub(crate) fn has_other_agent_keys_in(self, now: TenantVersion) -> bool {
        self.keys[Holder::Agent as usize] != now.keys[Holder::Agent as usize]
    }
}

/// Returns the tenants that the file or the document declares, except for those that have been superseded.
fn declared_tenants(overlay: &Overlay) -> HashMap<TenantId, AuthConfigs<'_>> {
    let ids = overlay.keys().filter_map(|key| key.tenant_id());
    let mut declared: HashMap<TenantId, AuthConfigs<'_>> = ids.map(|id| (id, [None; 2])).collect();
    let dynamic = overlay.agent_tenants.iter().map(|(id, auth)| (id.clone(), auth));
    for (id, auth) in overlay.config.upstream.tenants().chain(dynamic) {
        declared.entry(id).or_default()[Holder::Agent as usize] = Some(auth);
    }
    for (id, tenant) in overlay.config.proxy.tenants() {
        declared.entry(id).or_default()[Holder::Client as usize] = Some(&tenant.auth);
    }
    for id in superseded_tenants(overlay) {
        declared.remove(&id);
    }
    declared
}

/// Identifies an owner by its keys, and also by its domains unless its agents have keys of their own. Nodes store and
/// compare the result, so it must not change between releases.
fn fingerprint(domains: &[String], keys: &[Option<Arc<AuthConfig>>; 2]) -> u64 {
    let has_agent_keys = keys[Holder::Agent as usize].is_some();
    let domains = if has_agent_keys { BTreeSet::new() } else { BTreeSet::from_iter(domains) };
    let keys = keys
        .each_ref()
        .map(|auth| auth.as_deref().map(|auth| (key_material(auth), &auth.issuer, &auth.audience)));
    let hash = Sha256::digest(json!([domains, keys]).to_string());
    hash.iter().take(8).fold(0, |fingerprint, byte| (fingerprint << 8) | u64::from(*byte))
}

fn key_material(auth: &AuthConfig) -> Value {
    json!([auth.hmac_secret_key.expose(), auth.rsa_public_key, auth.ecdsa_public_key, auth.jwks.endpoint])
}
