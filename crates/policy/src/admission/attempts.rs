//! The policy state from one attempt to the next, after a retry or a fallback.

use std::sync::Arc;

use http::HeaderValue;
use http::header::SET_COOKIE;
use piko_wire::header_log::{Author, Foreign, HeaderLog};

use crate::admission::state::PolicyState;

impl PolicyState {
    /// Continues from a checkpoint, after the attempt `abandoned`. `edits` is the log of the new attempt.
    pub fn follow_attempt(&mut self, abandoned: &PolicyState, edits: &mut HeaderLog) {
        self.keep_effects_of(abandoned);
        self.tried.clone_from(&abandoned.tried);
        for (entry, visit) in &abandoned.visits {
            if visit.is_current {
                self.tried.push(entry.clone());
            }
        }
        for taken in self.visits.iter_mut().flat_map(|(_, visit)| &mut visit.routes_taken) {
            taken.is_inherited = true;
        }
        self.mark_foreign_entries(edits);
    }

    /// Takes over the lasting effects of another attempt: the sessions that it has renewed, and the rate limits that
    /// have counted it.
    pub fn keep_effects_of(&mut self, other: &PolicyState) {
        self.effects.add_cookies(other.effects.response_headers.iter().cloned());
        self.effects.counted.clone_from(&other.effects.counted);
    }

    /// Keeps the sessions that another node has renewed, from a response that is discarded.
    pub fn keep_cookies(&mut self, cookies: Vec<HeaderValue>) {
        self.effects.add_cookies(cookies.into_iter().map(|cookie| (SET_COOKIE, cookie)));
    }

    /// Tells the log which entries belong to another endpoint than the current one. Such an entry still guards the
    /// request, but its headers may be credentials for its own service.
    pub(crate) fn mark_foreign_entries(&self, edits: &mut HeaderLog) {
        for (entry, visit) in &self.visits {
            let reason = if visit.is_current {
                None
            } else if visit.was_not_permitted {
                Some(Foreign::NotPermitted)
            } else if self.tried.iter().any(|tried| Arc::ptr_eq(tried, entry)) {
                Some(Foreign::Tried)
            } else if visit.is_left {
                Some(Foreign::Left)
            } else {
                None
            };
            edits.set_foreign(Author::Policy(visit.number), reason);
            edits.set_foreign(Author::AuthService(visit.number), reason);
        }
    }
}
