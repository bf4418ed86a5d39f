//! The lifetime of tenants, which bounds that of their tunnels and connections.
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

pub(crate) const CLOSED: &str = "the tenant is closed on this node, because another node has deleted it and given its ID to a \
                                 successor; update this node's entry";

/// The tenants of one snapshot, from the file and the document.
#[derive(Default)]
pub(crate) struct Tenants {
    by_id: HashMap<TenantId, Tenant>,
    /// Those whose entry belongs to a former owner of the ID.
    pub(crate) closed: HashSet<TenantId>,
    /// Those that a reload has deleted together with the key of their clients, who now need no token. Their agents may
    /// still be connected to other nodes, so their endpoints stay closed until the ID returns.
    unguarded: HashSet<TenantId>,
    /// Increases with each snapshot.
    pub(crate) generation: u64,
}

struct Tenant {
    version: TenantVersion,
    /// Of its entry in the store.
    revision: Option<u64>,
    /// Equal on the nodes that have the same entry.
    fingerprint: u64,
    /// Its own keys for agents and for clients, indexed by [`Holder`].
    keys: [Option<Arc<AuthConfig>>; 2],
    /// Whether its entry is invalid, so that `keys` has those of an earlier one.
    has_unknown_keys: [bool; 2],
}

/// What a connection remembers of its tenant. The default is that of a tenant that only tokens name.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct TenantVersion {
    /// Tells apart the tenants that have had one ID.
    incarnation: Option<u64>,
    /// Changes with [`Tenant::keys`].
    keys: [u64; 2],
}

impl Tenants {
    /// The tenants of the next snapshot.
    pub(crate) fn next(&self, overlay: &Overlay) -> Tenants {
        let entries = overlay.document.iter().flat_map(|document| document.entries());
        let ids = entries.filter_map(|(key, _)| key.tenant_id());
        let mut all: HashMap<TenantId, [Option<&AuthConfig>; 2]> = ids.map(|id| (id, [None; 2])).collect();
        let dynamic = overlay.agent_tenants.iter().map(|(id, auth)| (id.clone(), auth));
        for (id, auth) in overlay.config.upstream.tenants().chain(dynamic) {
            all.entry(id).or_default()[Holder::Agent as usize] = Some(auth);
        }
        for (id, tenant) in overlay.config.proxy.tenants() {
            all.entry(id).or_default()[Holder::Client as usize] = Some(&tenant.auth);
        }
        for id in superseded_tenants(overlay) {
            all.remove(&id);
        }
        let mut unguarded = HashSet::new();
        // With a dynamic source, `Overlay::known_tenants` closes them.
        if !overlay.config.proxy.auth.is_enabled() && !overlay.config.dynamic.is_enabled() {
            let guarded =
                self.by_id.iter().filter(|(_, tenant)| tenant.keys[Holder::Client as usize].is_some());
            let ids = guarded.map(|(id, _)| id).chain(&self.unguarded);
            unguarded.extend(ids.filter(|id| !all.contains_key(*id)).cloned());
        }
        let by_id = all.into_iter().map(|(id, configs)| {
            let mut keys = self.by_id.get(&id).map(|known| known.keys.clone()).unwrap_or_default();
            let mut version = self.version(Some(&id));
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
            let stored = if overlay.config.dynamic.store { overlay.document.as_ref() } else { None };
            let revision = stored.and_then(|document| document.tenant_revision(&id));
            let proxy = overlay.config.proxy.tenants.get(id.as_str());
            let fingerprint =
                revision.unwrap_or_else(|| fingerprint(proxy.map_or(&[], |proxy| &proxy.domains), &keys));
            (id, Tenant { version, revision, fingerprint, keys, has_unknown_keys })
        });
        Tenants {
            by_id: by_id.collect(),
            closed: self.closed.clone(),
            unguarded,
            generation: self.generation + 1,
        }
    }

    /// Closing a tenant and reopening it each count as a deletion.
    pub(crate) fn close(&mut self, closed: HashSet<TenantId>) {
        for id in closed.symmetric_difference(&self.closed) {
            self.by_id
                .entry(id.clone())
                .and_modify(|tenant| tenant.version.incarnation = Some(rand::random()));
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

    /// Whether a tenant was added or deleted, or has other keys.
    pub(crate) fn differs_from(&self, other: &Tenants) -> bool {
        self.by_id.len() != other.by_id.len()
            || self.by_id.iter().any(|(id, tenant)| tenant.version != other.version(Some(id)))
    }

    pub(crate) fn is_deleted_since(&self, id: &TenantId, previous: &Tenants) -> bool {
        previous.version(Some(id)).is_deleted_in(self.version(Some(id)))
    }

    /// The tenants that `next` has deleted or replaced.
    pub(crate) fn lost_in(&self, next: &Tenants, known: &RevocationList) -> impl Iterator<Item = &TenantId> {
        self.by_id
            .iter()
            .filter(|(id, before)| {
                next.is_deleted_since(id, self) || next.has_lost(id, before.revision, known)
            })
            .map(|(id, _)| id)
    }

    /// Whether the owner of an earlier entry is gone. Only the revocations tell a replacement from an update.
    fn has_lost(&self, id: &TenantId, revision: Option<u64>, known: &RevocationList) -> bool {
        self.by_id.get(id).is_none_or(|now| {
            now.revision != revision && revision.is_some_and(|revision| known.is_superseded(id, revision))
        })
    }

    /// Whether the ID may belong to someone else than in `previous`.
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

/// Identifies an owner by its keys, and also by its domains unless its agents have keys of their own. Nodes store and
/// compare it, so it must not change between releases.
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
