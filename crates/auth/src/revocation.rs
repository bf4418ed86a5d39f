//! Revoked tokens.
//!
//! Lists merge without coordination: the times of an entry only ever advance, and it disappears only by expiring.

use std::collections::HashMap;

use piko_wire::TenantId;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::claims::Claims;

/// The number of seconds that an entry outlives its tokens, to cover `leeway`, clock skew and nodes that learn of it
/// late.
const RETENTION: u64 = 24 * 3600;

/// What a revocation identifies tokens by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RevocationKind {
    /// The `jti` claim.
    Id,
    /// The `sub` claim, in tokens issued up to the time of the revocation.
    Subject,
    /// The [`crate::fingerprint`] of a token that has no `jti`. See also [`Revocation::of_tenant`].
    Fingerprint,
}

/// One entry of a [`RevocationList`]. Times are in Unix seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// What `value` is compared with.
    pub kind: RevocationKind,
    /// The ID, subject or fingerprint.
    pub value: String,
    /// The tokens' tenant. `None` is the default tenant for a subject, and any tenant otherwise.
    pub tenant: Option<TenantId>,
    /// When the tokens were revoked.
    pub revoked_at: u64,
    /// When the last matching token expires, if known.
    pub expires_at: Option<u64>,
    /// When the entry was last blocked, which extends it to tokens that are issued later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_at: Option<u64>,
    /// When the block was last lifted, or the deletion undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifted_at: Option<u64>,
}

impl Revocation {
    /// Maximum length of `value` in bytes. OpenID Connect limits subjects to 255.
    pub const MAX_VALUE_LEN: usize = 255;

    /// Creates an entry without a tenant, an expiry or a block.
    pub fn new(kind: RevocationKind, value: String, revoked_at: u64) -> Revocation {
        Revocation {
            kind,
            value,
            tenant: None,
            revoked_at,
            expires_at: None,
            blocked_at: None,
            lifted_at: None,
        }
    }

    /// Creates an entry for all tokens of a tenant so far. It is encoded as a fingerprint that equals the tenant's ID,
    /// because 0.4.0 refuses a whole list, from a peer or from disk, that has an unknown kind.
    pub fn of_tenant(tenant: TenantId, revoked_at: u64) -> Revocation {
        let entry = Revocation::new(RevocationKind::Fingerprint, tenant.as_str().to_owned(), revoked_at);
        Revocation { tenant: Some(tenant), ..entry }
    }

    /// Whether this entry was made by [`Revocation::of_tenant`].
    pub fn is_whole_tenant(&self) -> bool {
        self.kind == RevocationKind::Fingerprint
            && self.tenant.as_ref().is_some_and(|id| id.as_str() == self.value)
    }

    /// The tenant whose ID has lost an owner, if this entry records a deletion, a removal or a restore.
    pub fn deleted_tenant(&self) -> Option<&TenantId> {
        if self.kind != RevocationKind::Fingerprint {
            return None;
        }
        let (id, _) = self.value.split_once('/')?;
        self.tenant.as_ref().filter(|tenant| tenant.as_str() == id)
    }

    /// The issue times of the tokens that [`Revocation::undone_with_successor`] refuses.
    fn successor_times(&self) -> std::ops::Range<u64> {
        let end = match self.lifted_at {
            Some(lifted_at) if self.is_undone() => lifted_at,
            _ => 0,
        };
        self.revoked_at.saturating_add(1)..end
    }

    /// Whether this entry no longer refuses any token.
    pub fn is_void(&self) -> bool {
        self.is_undone() && self.successor_times().is_empty()
    }

    /// Whether this entry is a deletion that has been undone.
    pub fn is_undone(&self) -> bool {
        self.lifted_at > self.blocked_at.max(Some(self.revoked_at)) && self.deleted_tenant().is_some()
    }

    /// Whether this entry names a holder of tokens, who may get new ones.
    pub fn names_holder(&self) -> bool {
        self.kind == RevocationKind::Subject || self.is_whole_tenant()
    }

    /// Whether this entry also refuses new tokens. A block wins over a lift at the same time.
    pub fn is_blocked(&self) -> bool {
        self.blocked_at.is_some() && self.blocked_at >= self.lifted_at && self.deleted_tenant().is_none()
    }

    /// Whether `value` is short enough to store and safe to print.
    pub fn is_valid(&self) -> bool {
        (1..=Self::MAX_VALUE_LEN).contains(&self.value.len()) && !self.value.contains(char::is_control)
    }

    /// Whether the entry is no longer needed.
    pub fn is_expired(&self, now: u64) -> bool {
        self.expires_at.is_some_and(|at| at.max(self.revoked_at).saturating_add(RETENTION) <= now)
    }

    /// The key of this entry in [`RevocationList::by_value`]. A deletion is listed under its tenant's ID.
    fn index(&self) -> &str {
        self.deleted_tenant().map_or(&self.value, TenantId::as_str)
    }

    /// Whether both entries are for the same tokens, so that a list merges them.
    fn has_key_of(&self, other: &Revocation) -> bool {
        self.kind == other.kind && self.value == other.value && self.tenant == other.tenant
    }

    /// Whether this entry applies to a token that has its `value` and acts for `tenant`.
    fn applies_to(&self, claims: &Claims, tenant: Option<&TenantId>) -> bool {
        let same_tenant =
            self.tenant.as_ref() == claims.tenant() || (tenant.is_some() && self.tenant.as_ref() == tenant);
        if self.kind != RevocationKind::Subject {
            return same_tenant || self.tenant.is_none();
        }
        same_tenant && self.covers_issue_time(claims)
    }

    /// Whether the token was issued at a time that this entry refuses.
    fn covers_issue_time(&self, claims: &Claims) -> bool {
        if self.is_blocked() {
            return true;
        }
        match issued_at(claims) {
            Some(issued_at) => issued_at <= self.revoked_at,
            // A token without `iat` cannot show that it is newer, so it is refused. But a tenant whose issuer omits
            // `iat` needs a way back, which is to lift the entry.
            None => !(self.is_whole_tenant() && self.lifted_at > Some(self.revoked_at)),
        }
    }

    fn digest(&self) -> u128 {
        let hash = Sha256::digest(serde_json::to_vec(self).unwrap_or_default());
        hash.iter().take(16).fold(0, |digest, byte| (digest << 8) | u128::from(*byte))
    }
}

/// The token's `iat` claim, in whole Unix seconds.
fn issued_at(claims: &Claims) -> Option<u64> {
    claims.json().get("iat").and_then(Value::as_f64).map(|seconds| seconds as u64)
}

/// A set of revocations. The caller bounds its size.
#[derive(Debug, Clone, Default)]
pub struct RevocationList {
    by_value: HashMap<String, Vec<Revocation>>,
    count: usize,
    /// The XOR of the entries' digests, which does not depend on their order.
    digest: u128,
}

impl RevocationList {
    /// Adds an entry, or widens the one for the same tokens.
    pub fn insert(&mut self, entry: Revocation) {
        let entries = self.by_value.entry(entry.index().to_owned()).or_insert_with(|| Vec::with_capacity(1));
        if let Some(known) = entries.iter_mut().find(|known| known.has_key_of(&entry)) {
            self.digest ^= known.digest();
            known.revoked_at = known.revoked_at.max(entry.revoked_at);
            known.blocked_at = known.blocked_at.max(entry.blocked_at);
            known.lifted_at = known.lifted_at.max(entry.lifted_at);
            known.expires_at = known.expires_at.zip(entry.expires_at).map(|(a, b)| a.max(b));
            self.digest ^= known.digest();
            return;
        }
        self.count += 1;
        self.digest ^= entry.digest();
        entries.push(entry);
    }

    /// The entry for the same tokens as `entry`.
    pub fn get(&self, entry: &Revocation) -> Option<&Revocation> {
        self.by_value.get(entry.index())?.iter().find(|known| known.has_key_of(entry))
    }

    /// All entries, in no particular order.
    pub fn entries(&self) -> impl Iterator<Item = &Revocation> {
        self.by_value.values().flatten()
    }

    /// The number of entries.
    pub fn count(&self) -> usize {
        self.count
    }

    /// A checksum that is equal for equal lists.
    pub fn digest(&self) -> u128 {
        self.digest
    }

    /// The entries listed under a tenant's ID. They include any whose subject or token ID has the same text.
    fn of_tenant<'a>(&'a self, tenant: &TenantId) -> impl Iterator<Item = &'a Revocation> + use<'a> {
        self.by_value.get(tenant.as_str()).into_iter().flatten()
    }

    /// Whether all of a tenant's tokens are refused, even new ones.
    pub fn blocks(&self, tenant: &TenantId) -> bool {
        self.of_tenant(tenant).any(|entry| entry.is_whole_tenant() && entry.is_blocked())
    }

    /// The deletions and replacements of tenants with this ID that still refuse some tokens.
    pub fn former_owners<'a>(&'a self, tenant: &TenantId) -> impl Iterator<Item = &'a Revocation> + use<'a> {
        self.of_tenant(tenant).filter(|entry| entry.deleted_tenant().is_some() && !entry.is_void())
    }

    /// The deletions of tenants with this ID that are in effect.
    pub fn deletions<'a>(&'a self, tenant: &TenantId) -> impl Iterator<Item = &'a Revocation> + use<'a> {
        self.former_owners(tenant).filter(|entry| !entry.is_undone())
    }

    /// The latest deletion of a tenant with this ID, in effect or undone.
    pub fn last_deletion(&self, tenant: &TenantId) -> Option<&Revocation> {
        let all = self
            .of_tenant(tenant)
            .filter(|entry| entry.deleted_tenant().is_some() && !entry.is_from_restore());
        all.max_by_key(|entry| entry.revoked_at)
    }

    /// When the ID last lost a tenant: by a deletion that is in effect, or by a restore that replaced a successor.
    pub fn deleted_at(&self, tenant: &TenantId) -> Option<u64> {
        let replaced = self.of_tenant(tenant).filter_map(|entry| entry.successor_times().next_back());
        self.deletions(tenant).map(|entry| entry.revoked_at).chain(replaced).max()
    }

    /// Whether the ID has lost its owner since a revision of the store.
    pub fn is_superseded(&self, tenant: &TenantId, revision: u64) -> bool {
        self.of_tenant(tenant).any(|entry| entry.supersedes(revision))
    }

    /// Whether a restore that has not completed refuses all of the tenant's tokens.
    pub fn awaits_restore(&self, tenant: &TenantId) -> bool {
        let last_deleted = self.last_deletion(tenant).and_then(Revocation::revision);
        self.former_owners(tenant).any(|entry| entry.is_pending() && last_deleted < entry.revision())
    }

    /// Whether the token belongs to a former owner of this tenant's ID.
    pub fn is_of_deleted_tenant(&self, claims: &Claims, tenant: &TenantId) -> bool {
        self.former_owners(tenant).any(|entry| {
            if entry.is_pending() && self.awaits_restore(tenant) {
                return true;
            }
            match issued_at(claims) {
                // Without `iat`, only the token's key shows which owner it belongs to.
                None => !claims.has_own_key,
                Some(_) if claims.has_own_key && entry.is_replacement() && entry.is_undone() => false,
                Some(issued_at) if entry.is_undone() => entry.successor_times().contains(&issued_at),
                Some(_) if claims.has_own_key && entry.is_removal() => false,
                Some(_) => entry.covers_issue_time(claims),
            }
        })
    }

    /// Whether the token is revoked. It acts for `tenant`, which need not be its own.
    pub fn revokes(&self, claims: &Claims, tenant: Option<&TenantId>) -> bool {
        if self.count == 0 {
            return false;
        }
        let is_listed = |kind: RevocationKind, value: Option<&str>| {
            let entries = value.and_then(|value| self.by_value.get(value));
            entries.into_iter().flatten().any(|entry| entry.kind == kind && entry.applies_to(claims, tenant))
        };
        is_listed(RevocationKind::Id, claims.id())
            || is_listed(RevocationKind::Subject, claims.subject())
            || is_listed(RevocationKind::Fingerprint, claims.fingerprint())
            || claims.tenant().is_some_and(|own| self.revokes_by_tenant(claims, own))
            || tenant.is_some_and(|tenant| self.revokes_by_tenant(claims, tenant))
    }

    /// Whether an entry for all of the tenant's tokens, or for a former owner of its ID, refuses the token.
    fn revokes_by_tenant(&self, claims: &Claims, tenant: &TenantId) -> bool {
        self.of_tenant(tenant).any(|entry| entry.is_whole_tenant() && entry.covers_issue_time(claims))
            || self.is_of_deleted_tenant(claims, tenant)
    }
}

impl FromIterator<Revocation> for RevocationList {
    fn from_iter<I: IntoIterator<Item = Revocation>>(entries: I) -> Self {
        let mut list = RevocationList::default();
        for entry in entries {
            list.insert(entry);
        }
        list
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use serde_json::json;

    use super::RevocationKind::{Id, Subject};
    use super::*;
    use crate::claims::{ClaimsContext, Payload};

    fn entry(kind: RevocationKind, revoked_at: u64, expires_at: Option<u64>) -> Revocation {
        Revocation { expires_at, ..Revocation::new(kind, "a".into(), revoked_at) }
    }

    fn revokes(entry: Revocation, claims: Value) -> bool {
        let claims = serde_json::from_value::<Payload>(claims).unwrap().claims(ClaimsContext::default());
        RevocationList::from_iter([entry]).revokes(&claims, None)
    }

    #[test]
    fn subject_covers_earlier_tokens_of_one_tenant() {
        let revoked = |claims| revokes(entry(Subject, 100, None), claims);
        assert!(revoked(json!({ "sub": "a", "iat": 100 })) && revoked(json!({ "sub": "a" })));
        assert!(!revoked(json!({ "sub": "a", "iat": 101 })));
        assert!(!revoked(json!({ "sub": "a", "piko": { "tenant": "acme" } })));
        assert!(!revoked(json!({ "sub": "b", "jti": "a" })));
    }

    #[test]
    fn id_covers_every_tenant_unless_one_is_named() {
        let token = json!({ "jti": "a", "iat": 200, "piko": { "tenant": "acme" } });
        assert!(revokes(entry(Id, 100, None), token.clone()));
        assert!(!revokes(Revocation { tenant: "other".parse().ok(), ..entry(Id, 100, None) }, token));
    }

    #[test]
    fn an_entry_matches_the_tenant_that_a_token_acts_for() {
        let token = json!({ "sub": "a", "jti": "a", "piko": { "tenants": ["acme", "globex"] } });
        let claims = serde_json::from_value::<Payload>(token).unwrap().claims(ClaimsContext::default());
        for kind in [Subject, Id] {
            let list = RevocationList::from_iter([Revocation {
                tenant: "acme".parse().ok(),
                ..entry(kind, 1, None)
            }]);
            assert_eq!(
                ["acme", "globex", ""].map(|id| list.revokes(&claims, id.parse().ok().as_ref())),
                [true, false, false]
            );
        }
    }

    #[test]
    fn merge_order_does_not_matter() {
        let entries = [entry(Subject, 1, None), entry(Subject, 2, Some(9)), entry(Id, 3, Some(9))];
        let forward = RevocationList::from_iter(entries.clone());
        let backward: RevocationList = entries.into_iter().rev().collect();
        assert_eq!((forward.digest(), forward.count()), (backward.digest(), 2));
        assert_eq!(forward.get(&entry(Subject, 0, None)), Some(&entry(Subject, 2, None)));
    }

    #[test]
    fn entries_outlive_their_tokens() {
        assert!(!entry(Id, 1, Some(9)).is_expired(8 + RETENTION));
        assert!(entry(Id, 1, Some(9)).is_expired(9 + RETENTION));
        assert!(!entry(Id, 1, None).is_expired(u64::MAX));
    }
}
