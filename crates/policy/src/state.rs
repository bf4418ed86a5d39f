//! The policy state of one request: what has been checked, and what remains to be applied.

use std::collections::VecDeque;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header};
use piko_wire::EndpointKey;
use pingora_http::{RequestHeader, ResponseHeader};
use serde::Serialize;
use smol_str::SmolStr;

use super::auth::request::{Identity, is_same_header};
use super::entry::Entry;
use super::limit::bandwidth::Throttle;
use super::rule::{Decision, Rule};
use crate::downstream::head::remove_if;

#[derive(Default)]
pub(crate) struct PolicyState {
    /// The entries that have applied so far, in order.
    pub(super) visits: Vec<Visit>,
    /// The endpoints that routes led away from.
    pub(crate) via: Vec<SmolStr>,
    /// A route forwarded the request after the plugins ran, so those of its target have yet to see it.
    pub(crate) is_routed_after_plugins: bool,
    /// The results for the allowed fallback endpoints, in order.
    pub(crate) fallbacks: VecDeque<PolicyState>,
    /// The request as it was last checked. A plugin that changes any part causes another check.
    pub(super) checked: Option<(EndpointKey, Method, Uri)>,
    /// The last endpoint's access rules, or else the client's token, allow the request.
    pub(crate) is_permitted: bool,
    /// A method of `any_of` or a public route admitted the request.
    pub(super) by_policy: bool,
    /// The verified client, and the name of its method.
    pub(super) identity: Option<(&'static str, Identity)>,
    /// Headers from auth services, for the service.
    pub(super) request_headers: Vec<(HeaderName, HeaderValue)>,
    pub(super) consumed: Vec<HeaderName>,
    pub(crate) response_headers: Vec<(HeaderName, HeaderValue)>,
    /// Headers of the error response, which replace the node's defaults.
    pub(crate) error_headers: Vec<(HeaderName, HeaderValue)>,
    pub(super) cors: Option<Arc<Entry>>,
    pub(crate) throttles: Vec<Throttle>,
    /// The rule for the access log: the one that denied or would have, or else the last that decided.
    pub(crate) rule: Option<(SmolStr, Decision)>,
    /// Every decision, in a simulation.
    pub(super) steps: Option<Vec<Step>>,
}

/// The progress of a request through one entry.
pub(super) struct Visit {
    pub(super) entry: Arc<Entry>,
    pub(super) is_authenticated: bool,
    pub(super) is_counted: bool,
    /// Routes that have forwarded it. Each does so only once, which rules out loops.
    pub(super) routes_taken: Vec<usize>,
}

/// One decision of a simulation.
#[derive(Debug, Clone, Serialize)]
pub struct Step {
    /// The rule's key, below `proxy.endpoints`.
    pub rule: String,
    /// `allowed`, `denied`, `not_enforced` or `skipped`.
    pub result: &'static str,
    /// A description of the rule.
    pub detail: String,
}

impl PolicyState {
    pub(crate) fn user(&self) -> Option<&str> {
        self.identity.as_ref()?.1.user.as_deref()
    }

    /// Whether the request is still the one that was last checked.
    pub(crate) fn covers(&self, endpoint: &EndpointKey, head: &RequestHeader) -> bool {
        self.checked.as_ref().is_some_and(|(checked, method, uri)| {
            checked == endpoint && *method == head.method && uri.path() == head.uri.path()
        })
    }

    /// The strictest `max_body`, and its rule.
    pub(crate) fn max_body(&self) -> Option<&(Rule, u64)> {
        self.visits.iter().filter_map(|visit| visit.entry.max_body.as_ref()).min_by_key(|(_, max)| *max)
    }

    /// Takes over a method's result. A later method replaces the identity only if it knows the user.
    pub(crate) fn admit(&mut self, method: &'static str, mut identity: Identity) {
        self.set_request_headers(std::mem::take(&mut identity.headers));
        self.response_headers.append(&mut identity.response_headers);
        self.consumed.extend(identity.consumed.take());
        if identity.user.is_some() || self.identity.is_none() {
            self.identity = Some((method, identity));
        }
    }

    fn set_request_headers(&mut self, mut headers: Vec<(HeaderName, HeaderValue)>) {
        self.request_headers.retain(|(name, _)| headers.iter().all(|(new, _)| new != name));
        self.request_headers.append(&mut headers);
    }

    /// The state from which a fallback endpoint is checked. An entry that has already applied does not count or
    /// authenticate the request again.
    pub(super) fn for_fallback(&self) -> PolicyState {
        let visits = self.visits.iter().map(|visit| Visit {
            entry: visit.entry.clone(),
            is_authenticated: visit.is_authenticated,
            is_counted: visit.is_counted,
            routes_taken: Vec::new(),
        });
        PolicyState {
            visits: visits.collect(),
            by_policy: self.by_policy,
            identity: self.identity.clone(),
            ..PolicyState::default()
        }
    }

    /// Adds the policy of the next fallback endpoint, and writes its identity to the request's `headers`.
    pub(crate) fn enter_fallback(&mut self, headers: &mut HeaderMap) {
        let Some(mut next) = self.fallbacks.pop_front() else { return };
        next.visits.retain(|visit| !self.visits.iter().any(|known| Arc::ptr_eq(&known.entry, &visit.entry)));
        self.visits.append(&mut next.visits);
        self.throttles.append(&mut next.throttles);
        self.response_headers.append(&mut next.response_headers);
        self.set_request_headers(next.request_headers);
        self.identity = next.identity;
        self.write_identity(headers);
    }

    /// Adds the verified identity to the request. Headers that an auth service may set are removed first, even if another
    /// method or a public route admitted it.
    pub(super) fn write_identity(&self, headers: &mut HeaderMap) {
        let methods =
            self.visits.iter().flat_map(|visit| &visit.entry.any_of).flat_map(|any_of| &any_of.methods);
        let reserved: Vec<_> = methods.flat_map(|(_, method)| method.reserved_headers()).collect();
        if !reserved.is_empty() {
            remove_if(headers, |name| reserved.iter().any(|reserved| is_same_header(name, reserved)));
        }
        if let Some((method, identity)) = &self.identity {
            identity.write(method, headers);
        }
        for (name, value) in &self.request_headers {
            headers.append(name, value.clone());
        }
    }

    /// Removes consumed credentials from the upstream request, and applies `headers.request`.
    pub(crate) fn edit_request(&self, headers: &mut HeaderMap) {
        // Browsers also send a password to public routes, and when another method admits the request.
        let mut methods =
            self.visits.iter().flat_map(|visit| &visit.entry.any_of).flat_map(|any_of| &any_of.methods);
        if headers
            .get(header::AUTHORIZATION)
            .is_some_and(|value| methods.any(|(_, method)| method.owns(value)))
        {
            headers.remove(header::AUTHORIZATION);
        }
        // An auth service may have replaced the credential with one for the service.
        let consumed =
            self.consumed.iter().filter(|name| self.request_headers.iter().all(|(set, _)| set != *name));
        consumed.for_each(|name| drop(headers.remove(name)));
        let edits = self.visits.iter().filter_map(|visit| visit.entry.request_headers.as_ref());
        edits.for_each(|(_, edits)| edits.apply(headers));
    }

    /// Applies CORS and `headers.response`, and adds renewed cookies.
    pub(crate) fn edit_response(
        &self,
        request: &HeaderMap,
        response: &mut ResponseHeader,
    ) -> pingora_error::Result<()> {
        if let Some((_, cors)) = self.cors.as_ref().and_then(|entry| entry.cors.as_ref()) {
            cors.apply(request, response);
        }
        let edits = self.visits.iter().filter_map(|visit| visit.entry.response_headers.as_ref());
        edits.for_each(|(_, edits)| edits.apply_to_response(response));
        self.error_headers.iter().for_each(|(name, _)| drop(response.remove_header(name)));
        for (name, value) in self.error_headers.iter().chain(&self.response_headers) {
            response.append_header(name, value)?;
        }
        // A shared cache must not hand one user's session to another.
        if self.response_headers.iter().any(|(name, _)| name == header::SET_COOKIE) {
            response.insert_header(header::CACHE_CONTROL, "no-store")?;
        }
        Ok(())
    }

    /// Records a decision for the access log and for simulations.
    pub(super) fn note(&mut self, rule: &Rule, decision: Decision) {
        let hides_violation =
            decision == Decision::Allowed && matches!(self.rule, Some((_, Decision::NotEnforced)));
        if !hides_violation {
            self.rule = Some((rule.name.clone(), decision));
        }
        self.trace(rule, decision.as_str());
    }

    pub(super) fn trace(&mut self, rule: &Rule, result: &'static str) {
        if let Some(steps) = &mut self.steps {
            steps.push(Step { rule: rule.name.to_string(), result, detail: rule.summary.clone() });
        }
    }
}
