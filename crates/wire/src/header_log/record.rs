//! The entries of a header log, and the ways to append them. This file only records. All rules are in `view.rs`.

use std::collections::HashSet;

use http::HeaderName;

use super::edit::Edit;

/// The party that has made an edit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Author {
    /// The node itself, which sets the verified identity and the prefix that routes have stripped.
    Node,
    /// The `headers.request` of a policy entry. Entries are numbered in the order in which the request has met them.
    Policy(usize),
    /// The auth services of the policy entry with this number. The plugins in its `any_of` count as such.
    AuthService(usize),
    /// The plugin at this position in the chain.
    Plugin(usize),
}

/// The reason why an author's values are not meant for the request's current endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Foreign {
    /// The author belongs to the endpoint of an earlier attempt.
    Tried,
    /// The author belongs to an endpoint that the client's token does not permit.
    NotPermitted,
    /// The author belongs to an endpoint that a plugin has left for one in other hands. The new endpoint is in another
    /// tenant, or is the only one of the two that the client's token permits. Only the author's credentials are
    /// withheld.
    Left,
}

/// What is known about an added value. It decides whether the value of a [`Foreign`] author is withheld.
#[derive(Debug, Clone, Copy, Default)]
pub struct Provenance {
    /// Whether the value is a credential, by its name, its form or the plugin's secrets.
    pub is_credential: bool,
    /// Whether the value was in effect for an earlier attempt, and precedes the checkpoint of this one.
    pub is_inherited: bool,
}

/// The party that the client's `Authorization` is meant for. A later variant takes precedence over an earlier one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PasswordOwner {
    /// No guard has claimed the header, so it is the service's.
    #[default]
    Service,
    /// The listener of an earlier attempt checks passwords.
    Listener,
    /// The user is in the file of a policy's `basic_auth`.
    Node,
}

/// A position in a [`HeaderLog`], to which a later attempt can return.
#[derive(Debug, Clone, Copy, Default)]
pub struct Position(usize);

/// The edits of one attempt, and what it must know about the earlier ones.
#[derive(Debug, Clone, Default)]
pub struct HeaderLog {
    pub(super) entries: Vec<Entry>,
    /// The authors whose values are not meant for the current endpoint, each with the reason.
    pub(super) foreign: Vec<(Author, Foreign)>,
    /// The headers that the authors of other attempts have replaced or removed. A skipped fallback counts too.
    /// It is `None` until there is another attempt.
    pub(super) replaced_earlier: Option<HashSet<HeaderName>>,
    pub(super) password_owner: PasswordOwner,
}

#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) author: Author,
    pub(super) change: Change,
    pub(super) provenance: Provenance,
}

#[derive(Debug, Clone)]
pub(super) enum Change {
    Edit(Edit),
    /// The author has decided anew, so its earlier values no longer count.
    Restart,
    /// The policies have allowed the request as it is at this point.
    PoliciesPassed,
}

impl Entry {
    pub(super) fn edit(&self) -> Option<&Edit> {
        match &self.change {
            Change::Edit(edit) => Some(edit),
            Change::Restart | Change::PoliciesPassed => None,
        }
    }

    /// Returns the header that this entry replaces or removes, if its author is a guard. The node's own edits guard
    /// nothing.
    pub(super) fn guarded(&self) -> Option<&HeaderName> {
        if self.author == Author::Node {
            return None;
        }
        self.edit()?.replaced()
    }
}

impl HeaderLog {
    /// Appends an edit.
    pub fn record(&mut self, author: Author, edit: Edit) {
        self.push(author, Change::Edit(edit), Provenance::default());
    }

    /// Appends an edit whose value is a credential, even if it does not [look like one](super::looks_like_credential).
    pub fn record_credential(&mut self, author: Author, edit: Edit) {
        self.push(author, Change::Edit(edit), Provenance { is_credential: true, is_inherited: false });
    }

    /// Records that only auth services may set this header. `entry` is the number of the policy entry that says so.
    pub fn reserve(&mut self, entry: usize, name: &HeaderName) {
        let author = Author::AuthService(entry);
        let edit = Edit::Remove(name.clone());
        let is_known = self.entries.iter().any(|known| known.author == author && known.edit() == Some(&edit));
        if !is_known {
            self.record(author, edit);
        }
    }

    /// Records the edits of an auth service that has allowed the request, in place of its earlier values. Each comes
    /// with whether its value is known to be a credential.
    pub fn record_auth_edits(&mut self, entry: usize, edits: Vec<(Edit, bool)>) {
        let author = Author::AuthService(entry);
        self.restart(author);
        for (edit, is_credential) in edits {
            self.push(author, Change::Edit(edit), Provenance { is_credential, is_inherited: false });
        }
    }

    /// Records that the author's earlier values no longer count.
    pub fn restart(&mut self, author: Author) {
        self.push(author, Change::Restart, Provenance::default());
    }

    /// Records that the policies have allowed the request, which puts their auth services' headers into effect.
    pub fn record_policies_passed(&mut self) {
        if self.entries.iter().any(|entry| matches!(entry.author, Author::AuthService(_))) {
            self.push(Author::Node, Change::PoliciesPassed, Provenance::default());
        }
    }

    /// Records that the client's `Authorization` is meant for a guard. That holds for all later attempts.
    pub fn claim_password(&mut self, owner: PasswordOwner) {
        self.password_owner = self.password_owner.max(owner);
    }

    /// The party that the client's `Authorization` is meant for, as far as the guards have said.
    pub fn password_owner(&self) -> PasswordOwner {
        self.password_owner
    }

    /// Records whether an author is foreign to the current endpoint, for its earlier and its later edits.
    pub fn set_foreign(&mut self, author: Author, reason: Option<Foreign>) {
        self.foreign.retain(|(known, _)| *known != author);
        if let Some(reason) = reason {
            self.foreign.push((author, reason));
        }
    }

    /// Returns the current end of the log.
    pub fn position(&self) -> Position {
        Position(self.entries.len())
    }

    /// Returns the log of the next attempt, which goes back to `checkpoint` and so undoes the later edits.
    pub fn fork(&self, checkpoint: Position) -> HeaderLog {
        let mut next = HeaderLog { foreign: self.foreign.clone(), ..HeaderLog::default() };
        for (at, entry) in self.entries.iter().enumerate().take(checkpoint.0) {
            let mut entry = entry.clone();
            if !self.is_withheld(at) {
                entry.provenance.is_inherited = true;
            }
            next.entries.push(entry);
        }
        next.keep_effects_of(self);
        next
    }

    /// Takes over the lasting effects of another attempt: the headers that it has replaced, and its claim on the
    /// password.
    pub fn keep_effects_of(&mut self, other: &HeaderLog) {
        self.replaced_earlier.get_or_insert_default().extend(other.guarded_names().cloned());
        self.claim_password(other.password_owner);
    }

    /// The headers that the guards of any attempt have replaced or removed, with repetitions.
    pub fn guarded_names(&self) -> impl Iterator<Item = &HeaderName> {
        self.entries.iter().filter_map(Entry::guarded).chain(self.replaced_earlier())
    }

    /// The headers that the guards of other attempts have replaced or removed.
    pub fn replaced_earlier(&self) -> impl Iterator<Item = &HeaderName> {
        self.replaced_earlier.iter().flatten()
    }

    /// Whether any author has edited this header in this attempt.
    pub fn has_edit_of(&self, name: &HeaderName) -> bool {
        self.entries.iter().filter_map(Entry::edit).any(|edit| edit.name() == name)
    }

    /// Returns the edits from `start` on, each with whether it is withheld.
    pub fn edits_since(&self, start: Position) -> impl Iterator<Item = (&Edit, bool)> {
        let entries = self.entries.iter().enumerate().skip(start.0);
        entries.filter_map(|(at, entry)| Some((entry.edit()?, self.is_withheld(at))))
    }

    /// Appends the entries of another log.
    pub fn append(&mut self, mut other: HeaderLog) {
        self.entries.append(&mut other.entries);
    }

    fn push(&mut self, author: Author, change: Change, provenance: Provenance) {
        self.entries.push(Entry { author, change, provenance });
    }
}
