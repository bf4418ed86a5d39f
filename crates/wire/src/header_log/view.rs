//! The rules that decide which headers each recipient gets. They are the table "Headers and secrets" in
//! docs/reference/plugin-api.md.
//!
//! A view first takes out those of the client's fields that the recipient must not get, and then replays the edits that
//! are in effect. No rule compares two values, so equal values from two authors remain two values.

use std::borrow::Cow;
use std::ops::Range;

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};

use super::credential::looks_like_credential;
use super::edit::Edit;
use super::record::{Author, Change, Entry, Foreign, HeaderLog, PasswordOwner, Provenance};
use crate::header_alias::is_same_header;
use crate::headers::{FORWARDED_PREFIX, is_basic_auth, is_not_forwarded, is_set_by_node, remove_if};

/// The headers that carry no identity, and that the next service needs even if the first did not. The node has its own
/// rules for forwarding headers and request IDs.
const STANDARD: [&str; 23] = [
    "accept",
    "accept-encoding",
    "accept-language",
    "content-encoding",
    "content-range",
    "content-type",
    "forwarded",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "origin",
    "range",
    "referer",
    "sec-fetch-site",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-real-ip",
    "x-request-id",
];

/// A party that reads a request's headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recipient {
    /// A policy's own rules, such as a password check or a rate limit.
    Policy,
    /// The auth services of the policy entry with this number.
    AuthService(usize),
    /// A plugin's request hook.
    RequestHook,
    /// The service, and the hooks that follow the request hooks. The node then adds its forwarding headers for the
    /// service, and calls [`HeaderLog::apply_policy_edits`].
    Service,
}

impl Recipient {
    /// Whether the recipient gets the client's own value of this header, whatever others have put in its place.
    fn verifies(self, name: &HeaderName) -> bool {
        matches!(self, Recipient::Policy | Recipient::AuthService(_))
            && (name == AUTHORIZATION || name == COOKIE)
    }
}

impl Provenance {
    /// Whether a plugin's value is withheld, if that plugin is foreign for this reason.
    ///
    /// A plugin before the checkpoint runs only once. The identity that it has established belongs to the request, so a
    /// later attempt loses only its credentials.
    pub fn is_withheld(self, reason: Foreign) -> bool {
        match reason {
            Foreign::Tried => self.is_credential || !self.is_inherited,
            Foreign::NotPermitted => true,
            Foreign::Left => self.is_credential,
        }
    }
}

/// The part of a log that one recipient sees.
struct Scope<'a> {
    log: &'a HeaderLog,
    recipient: Recipient,
    entries: &'a [Entry],
    /// The position at which the edits of auth services take effect. Later ones do not count yet.
    passed: usize,
}

impl HeaderLog {
    /// Turns the client's headers into those that the recipient gets.
    pub fn view(&self, headers: HeaderMap, recipient: Recipient) -> HeaderMap {
        self.view_and_report(headers, recipient, |_| {})
    }

    /// Builds the [view](HeaderLog::view), and reports each dropped header that is another spelling of one that a guard
    /// replaces.
    pub fn view_and_report(
        &self,
        mut headers: HeaderMap,
        recipient: Recipient,
        report_imitation: fn(&HeaderName),
    ) -> HeaderMap {
        let scope = Scope::new(self, recipient);
        remove_if(&mut headers, |name| {
            let is_hidden = scope.hides_clients(name);
            if is_hidden && self.guarded_names().any(|guarded| is_alias(name, guarded)) {
                report_imitation(name);
            }
            is_hidden
        });
        scope.replay_plugins_and_node(0..scope.passed, &mut headers);
        scope.replay_auth_services(&mut headers);
        scope.replay_plugins_and_node(scope.passed..scope.entries.len(), &mut headers);
        headers
    }

    /// Builds the [view](HeaderLog::view) from borrowed headers, which are copied only if they may change.
    pub fn borrowed_view<'h>(&self, client: &'h HeaderMap, recipient: Recipient) -> Cow<'h, HeaderMap> {
        if self.may_change_view(recipient) {
            Cow::Owned(self.view(client.clone(), recipient))
        } else {
            Cow::Borrowed(client)
        }
    }

    /// Whether the recipient's view may differ from the client's headers.
    #[inline]
    pub fn may_change_view(&self, recipient: Recipient) -> bool {
        // The edits of an auth service take effect with an entry of the node.
        let is_shown_to_guards = |entry: &Entry| matches!(entry.author, Author::Plugin(_) | Author::Node);
        match recipient {
            Recipient::Service => {
                !self.entries.is_empty()
                    || self.replaced_earlier.is_some()
                    || self.password_owner != PasswordOwner::Service
            }
            Recipient::RequestHook if self.password_owner == PasswordOwner::Node => true,
            _ => self.entries.iter().any(is_shown_to_guards),
        }
    }

    /// Completes a service's view. The policies' edits come last, so that they can replace the node's forwarding
    /// headers.
    pub fn apply_policy_edits(&self, headers: &mut HeaderMap) {
        for (at, entry) in self.entries.iter().enumerate() {
            if let (Author::Policy(_), Some(edit)) = (entry.author, entry.edit())
                && !self.is_withheld(at)
            {
                edit.clone().apply(headers);
            }
        }
    }

    /// Returns the client's password if the service's view lacks it, but a listener that checks passwords may still get
    /// it.
    pub fn password_for_listener<'h>(&self, client: &'h HeaderMap) -> Option<&'h HeaderValue> {
        let value = client.get(AUTHORIZATION)?;
        let mut is_hidden = self.replaced_earlier().any(|name| name == AUTHORIZATION);
        for (at, entry) in self.entries.iter().enumerate() {
            if entry.guarded() == Some(&AUTHORIZATION) {
                if !self.is_withheld(at) {
                    return None;
                }
                is_hidden = true;
            }
        }
        match self.password_owner {
            PasswordOwner::Listener => Some(value),
            PasswordOwner::Service if is_hidden && is_basic_auth(value) => Some(value),
            PasswordOwner::Service | PasswordOwner::Node => None,
        }
    }

    /// Whether the edit at this position has no effect, except that it still hides the client's value.
    pub(super) fn is_withheld(&self, at: usize) -> bool {
        let entry = &self.entries[at];
        let Some(edit) = entry.edit() else { return false };
        let is_of_policy = matches!(entry.author, Author::Policy(_));

        // A restart cancels the earlier edits of a policy, and the earlier values of an auth service.
        let is_outdated = match entry.author {
            Author::Node | Author::Plugin(_) => false,
            Author::AuthService(_) if edit.added().is_none() => false,
            author => self.entries[at..].iter().any(|later| is_restart_of(later, author)),
        };
        let Some((_, reason)) = self.foreign.iter().find(|(author, _)| *author == entry.author) else {
            return is_outdated;
        };

        // A guard still guards a request to which it adds nothing. Only the removals for an earlier service are undone.
        let Some((name, value)) = edit.added() else {
            return is_outdated || (is_of_policy && *reason == Foreign::Tried);
        };
        let mut provenance = entry.provenance;
        provenance.is_credential |= looks_like_credential(name.as_str(), value.as_bytes());
        match (entry.author, reason) {
            // The record of a stripped prefix stays with the edited path.
            (Author::Plugin(_), _) => name != FORWARDED_PREFIX && provenance.is_withheld(*reason),
            (_, Foreign::Left) => is_outdated || provenance.is_credential,
            (_, Foreign::Tried | Foreign::NotPermitted) => true,
        }
    }
}

impl<'a> Scope<'a> {
    fn new(log: &'a HeaderLog, recipient: Recipient) -> Scope<'a> {
        let mut entries = log.entries.as_slice();
        // An auth service that is asked again gets the headers that it first allowed, not its own response or later
        // edits.
        if let Recipient::AuthService(own) = recipient
            && let Some(first) =
                entries.iter().position(|entry| is_restart_of(entry, Author::AuthService(own)))
        {
            entries = &entries[..first];
        }
        let passed = entries.iter().rposition(|entry| matches!(entry.change, Change::PoliciesPassed));
        Scope { log, recipient, entries, passed: passed.unwrap_or(0) }
    }

    /// Whether the client's values of this header are removed before the edits are replayed.
    fn hides_clients(&self, name: &HeaderName) -> bool {
        if self.recipient.verifies(name) {
            return false;
        }
        let is_service = self.recipient == Recipient::Service;
        let is_claimed = match self.log.password_owner {
            PasswordOwner::Service => false,
            PasswordOwner::Listener => is_service,
            PasswordOwner::Node => true,
        };
        if is_claimed && name == AUTHORIZATION {
            return true;
        }
        // Only the service loses what an earlier attempt has replaced. The new endpoint's guards read the client's
        // value, as they would in a first attempt.
        if is_service && self.log.replaced_earlier().any(|replaced| stays_replaced(name, replaced)) {
            return true;
        }
        self.entries.iter().enumerate().any(|(at, entry)| self.displaces(at, entry, name))
    }

    /// Whether an entry takes the client's values of `name` away, beyond what its replay does.
    fn displaces(&self, at: usize, entry: &Entry, name: &HeaderName) -> bool {
        let Some(guarded) = entry.guarded() else { return false };
        if !is_same_header(name, guarded) {
            return false;
        }
        let is_service = self.recipient == Recipient::Service;
        match entry.author {
            Author::AuthService(_) => is_service || at < self.passed,
            Author::Policy(_) if !is_service => false,
            _ if self.log.is_withheld(at) => stays_replaced(name, guarded),
            _ => is_alias(name, guarded),
        }
    }

    fn replay_plugins_and_node(&self, positions: Range<usize>, headers: &mut HeaderMap) {
        for at in positions {
            if let Some((Author::Plugin(_) | Author::Node, edit)) = self.effective(at) {
                edit.clone().apply(headers);
            }
        }
    }

    /// Applies the edits of auth services. Each pass of the policies gives the reserved headers back to those services,
    /// whoever has set them before.
    fn replay_auth_services(&self, headers: &mut HeaderMap) {
        let mut edits: Vec<&Edit> = Vec::new();
        let mut has_plugins_authorization = false;
        let mut has_plugins_cookies = false;
        for at in 0..self.passed {
            let Some((author, edit)) = self.effective(at) else { continue };
            match author {
                Author::AuthService(_) => edits.push(edit),
                Author::Plugin(_) if edit.name() == AUTHORIZATION => {
                    has_plugins_authorization = edit.added().is_some();
                }
                Author::Plugin(_) if edit.replaced() == Some(&COOKIE) => {
                    has_plugins_cookies |= self.entries[..at].iter().any(is_auth_edit_of_cookies);
                }
                _ => {}
            }
        }

        // An auth service that is asked again must not undo a plugin's credential for the service.
        if has_plugins_authorization {
            edits.retain(|edit| edit.name() != AUTHORIZATION);
        }
        // An auth service that is asked again must not bring back a cookie that a plugin has removed from its result.
        if has_plugins_cookies {
            edits.retain(|edit| edit.name() != COOKIE);
        }

        // All reserved headers are removed before any is set, so that one service's reservation spares another's value.
        for edit in &edits {
            if let Edit::Remove(reserved) = edit {
                remove_if(headers, |name| is_same_header(name, reserved));
            }
        }
        for edit in edits {
            if edit.added().is_some() {
                edit.clone().apply(headers);
            }
        }
    }

    /// Returns the edit at this position and its author, unless the edit has no effect for the recipient.
    fn effective(&self, at: usize) -> Option<(Author, &'a Edit)> {
        let entry = &self.entries[at];
        let edit = entry.edit()?;
        if self.recipient.verifies(edit.name()) || self.log.is_withheld(at) {
            return None;
        }
        Some((entry.author, edit))
    }
}

/// Whether the client's `name` stays away although the edit that `replaced` a header is undone or withheld. Otherwise
/// the next service would get a forged identity, or a credential that was meant for the guard.
fn stays_replaced(name: &HeaderName, replaced: &HeaderName) -> bool {
    if name == replaced { !STANDARD.contains(&name.as_str()) } else { is_alias(name, replaced) }
}

/// Whether `name` is another spelling of `guarded`, and not one that only the node sets.
fn is_alias(name: &HeaderName, guarded: &HeaderName) -> bool {
    if !is_same_header(name, guarded) || name == guarded {
        return false;
    }
    let is_nodes_own = is_set_by_node(name) && !name.as_str().contains('_');
    !is_nodes_own && !is_not_forwarded(name)
}

fn is_auth_edit_of_cookies(entry: &Entry) -> bool {
    matches!(entry.author, Author::AuthService(_)) && entry.edit().is_some_and(|edit| edit.name() == COOKIE)
}

fn is_restart_of(entry: &Entry, author: Author) -> bool {
    entry.author == author && matches!(entry.change, Change::Restart)
}
