//! The revocation that the deletion of a tenant leaves behind.
//!
//! It is encoded as a fingerprint that no token has, such as `ID/deleted/REVISION` or `ID/removed`, which 0.5.0 stores and
//! passes on. Unlike other revocations it can be undone, by a `lifted_at` after its `revoked_at` and `blocked_at`.

use piko_wire::TenantId;

use super::revocation::{Revocation, RevocationKind};

/// Why the tokens of a former owner of a tenant's ID are refused.
#[derive(Clone, Copy, PartialEq)]
enum Cause {
    /// The tenant was deleted from the store.
    Deleted,
    /// The tenant has left a file or a polled document.
    Removed,
    /// A restore has replaced one owner of the ID with another.
    Replaced,
    /// A restored tenant held the ID until its successor returned.
    Interim,
}

impl Revocation {
    fn cause(&self) -> Cause {
        match self.value.split('/').nth(1) {
            Some("removed") => Cause::Removed,
            Some("replaced") => Cause::Replaced,
            Some("interim") => Cause::Interim,
            _ => Cause::Deleted,
        }
    }

    /// Creates an entry for the earlier tokens of a tenant that was deleted from the store. `revision` is in Unix
    /// milliseconds. Each deletion has its own entry, so that undoing one leaves those before it in effect.
    pub fn of_deletion(tenant: TenantId, revision: u64) -> Revocation {
        let value = format!("{tenant}/deleted/{revision}");
        Revocation {
            tenant: Some(tenant),
            ..Revocation::new(RevocationKind::Fingerprint, value, revision / 1000)
        }
    }

    /// Creates an entry for the earlier tokens of a tenant that has left a file or a polled document. Such a tenant is
    /// restored by putting it back, so the entry spares the tokens of a key that comes back with it.
    pub fn of_removal(tenant: TenantId, revoked_at: u64) -> Revocation {
        let value = format!("{tenant}/removed");
        Revocation { tenant: Some(tenant), ..Revocation::new(RevocationKind::Fingerprint, value, revoked_at) }
    }

    /// Creates an entry for the tokens that any owner of an ID got before a restore replaced one owner with another. A
    /// restore replaces the keys too, so the entry, once undone, spares the tokens of the tenant's own key.
    pub fn of_replacement(tenant: TenantId, unix_millis: u64) -> Revocation {
        let value = format!("{tenant}/replaced/{unix_millis}");
        Revocation { value, ..Revocation::of_deletion(tenant, unix_millis) }
    }

    /// The revision of the store from which a deletion or a replacement dates.
    pub(super) fn revision(&self) -> Option<u64> {
        if self.deleted_tenant().is_none() || !matches!(self.cause(), Cause::Deleted | Cause::Replaced) {
            return None;
        }
        self.value.rsplit('/').next()?.parse().ok()
    }

    /// Whether this entry shows that its tenant has lost its owner since a revision of the store.
    pub fn supersedes(&self, revision: u64) -> bool {
        self.revision() > Some(revision) && (self.is_replacement() || !self.is_void())
    }

    /// Makes a replacement refuse new tokens too, until it is undone or settled, or the tenant is deleted.
    #[must_use]
    pub fn pending(self) -> Revocation {
        Revocation { blocked_at: Some(self.revoked_at), ..self }
    }

    /// Whether this entry was made by [`Revocation::pending`], and its restore has not completed.
    pub fn is_pending(&self) -> bool {
        self.blocked_at.is_some() && self.lifted_at.is_none() && self.is_replacement()
    }

    /// Returns the entry after which this pending replacement refuses only earlier tokens.
    #[must_use]
    pub fn settled(&self) -> Revocation {
        Revocation { lifted_at: Some(self.revoked_at), ..self.clone() }
    }

    /// Returns the entry that undoes this deletion.
    #[must_use]
    pub fn undone(&self) -> Revocation {
        let last = self.revoked_at.max(self.blocked_at.unwrap_or_default());
        Revocation { lifted_at: Some(last.saturating_add(1)), ..self.clone() }
    }

    /// Returns the entry that undoes this deletion, but refuses the tokens issued from after the deletion up to `now`.
    /// Those belong to a successor, which had the ID in the meantime.
    #[must_use]
    pub fn undone_with_successor(&self, now: u64) -> Revocation {
        Revocation { lifted_at: self.undone().lifted_at.max(Some(now + 1)), ..self.clone() }
    }

    /// If this deletion was undone over a successor, returns an entry for the tokens issued from then up to `now`. They
    /// are the restored tenant's, and must not serve the successor when the successor returns.
    pub fn since_undone(&self, now: u64) -> Option<Revocation> {
        let tenant = self.deleted_tenant()?;
        let from = self.lifted_at?;
        if !self.is_undone() || self.is_void() {
            return None;
        }
        let entry = Revocation {
            value: format!("{tenant}/interim/{from}"),
            revoked_at: from - 1,
            blocked_at: None,
            ..self.clone()
        };
        Some(entry.undone_with_successor(now))
    }

    /// Whether this entry was made by [`Revocation::since_undone`] or [`Revocation::of_replacement`].
    pub(super) fn is_from_restore(&self) -> bool {
        matches!(self.cause(), Cause::Interim | Cause::Replaced)
    }

    /// Whether this entry was made by [`Revocation::of_removal`].
    pub fn is_removal(&self) -> bool {
        self.cause() == Cause::Removed
    }

    /// Whether this entry was made by [`Revocation::of_replacement`].
    pub fn is_replacement(&self) -> bool {
        self.cause() == Cause::Replaced
    }

    /// Returns the entry that puts an undone deletion or a lifted block into effect again, for the same tokens.
    #[must_use]
    pub fn redone(&self) -> Revocation {
        Revocation { blocked_at: self.lifted_at, ..self.clone() }
    }
}
