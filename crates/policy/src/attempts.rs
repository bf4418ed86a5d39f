//! The policy state from one attempt to the next, after a retry or a fallback.
//!
//! An entry that has applied to an endpoint that was tried still guards the request. It contributes no headers to an
//! attempt at an endpoint that it does not match, since those may be credentials for its own service.

use std::sync::Arc;

use http::header::{AUTHORIZATION, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};
use piko_wire::headers::remove_values;

use crate::resolve::destination::ResolvedEndpoint;
use crate::set::PolicySet;
use crate::state::PolicyState;
use crate::steps::STEPS;

impl PolicyState {
    /// Continues from a checkpoint, whose request has these `headers`, after the attempt `abandoned`.
    pub fn follow_attempt(&mut self, abandoned: &PolicyState, headers: &mut HeaderMap) {
        self.keep_effects_of(abandoned);
        let served = abandoned.visits.iter().filter(|(_, visit)| visit.is_current).map(|(entry, _)| entry);
        self.earlier.tried = abandoned.earlier.tried.iter().chain(served).cloned().collect();
        self.withhold_copied_headers(headers);
    }

    /// Takes over what another attempt has done for good: it has renewed sessions, counted against rate limits,
    /// recognized a password, and replaced the client's headers.
    pub fn keep_effects_of(&mut self, other: &PolicyState) {
        let reserved = other.effects.reserved.iter().filter(|name| !self.effects.reserved.contains(name));
        self.earlier.replaced = other.earlier.replaced.iter().chain(reserved).cloned().collect();
        other.steps().for_each(|(step, _)| step.add_replaced_headers(&mut self.earlier.replaced));
        let (own, other) = (&mut self.effects, &other.effects);
        own.add_cookies(other.response_headers.iter().cloned());
        own.counted.clone_from(&other.counted);
        own.credentials.has_password |= other.credentials.has_password;
    }

    /// Keeps the sessions that another node has renewed, from a response that is discarded.
    pub fn keep_cookies(&mut self, cookies: Vec<HeaderValue>) {
        self.effects.add_cookies(cookies.into_iter().map(|cookie| (SET_COOKIE, cookie)));
    }

    /// Recognizes a password for a fallback, which the first endpoint must not get. This verifies nothing.
    pub fn expect_fallback(&mut self, set: &PolicySet, fallback: &ResolvedEndpoint) {
        let (entries, credentials) = (set.policy_of(fallback).entries, &mut self.effects.credentials);
        let mut steps =
            entries.iter().flat_map(|matched| (0..STEPS.len()).filter_map(|at| matched.entry.step(at)));
        let is_owned =
            credentials.get(AUTHORIZATION).next().is_some_and(|value| steps.any(|step| step.owns(value)));
        credentials.has_password |= is_owned;
    }

    /// Decides which entries are withheld at the current endpoint, and removes the headers of their auth services.
    pub(crate) fn withhold_copied_headers(&mut self, headers: &mut HeaderMap) {
        for (entry, visit) in &mut self.visits {
            visit.is_withheld =
                !visit.is_current && self.earlier.tried.iter().any(|tried| Arc::ptr_eq(tried, entry));
            for copied in visit.copied.extract_if(.., |_| visit.is_withheld) {
                remove_values(headers, &copied.0, |value| *value == copied.1);
                self.effects.request_headers.retain(|header| *header != copied);
            }
        }
    }

    /// The headers that the entries of other attempts replace or remove.
    pub fn replaced_earlier(&self) -> &[HeaderName] {
        &self.earlier.replaced
    }

    /// Puts back the headers of this attempt's auth services, where a plugin's value that is withheld has replaced them.
    pub fn restore_copied_headers(&self, headers: &mut HeaderMap, is_withheld: impl Fn(&HeaderName) -> bool) {
        for (name, value) in self.effects.request_headers.iter().filter(|(name, _)| is_withheld(name)) {
            if headers.get_all(name).iter().all(|present| present != value) {
                headers.append(name, value.clone());
            }
        }
    }

    /// The headers that auth services have set for the present attempt.
    pub fn copied_headers(&self) -> impl Iterator<Item = (&HeaderName, &HeaderValue)> {
        self.effects.request_headers.iter().map(|copied| (&copied.0, &copied.1))
    }
}
