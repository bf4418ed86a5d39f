//! What the steps decide about one request, and what they leave to be applied later.

use std::sync::Arc;

use http::{HeaderName, HeaderValue};
use piko_wire::EndpointKey;
use serde::Serialize;
use smol_str::SmolStr;

use crate::auth::file_credential::FileCredential;
use crate::auth::request::Identity;
use crate::cors::Cors;
use crate::request::client_address::Distrust;
use crate::route::webdav::Selection;
use crate::rule::{Decision, Rule};

/// The results of the steps for one request, across all the endpoints that it has passed.
#[derive(Clone, Default)]
pub(crate) struct Effects {
    /// The endpoints that routes led away from.
    pub(crate) via: Vec<SmolStr>,
    /// The prefixes that routes and plugins have removed from the path.
    pub(crate) stripped: String,
    /// Whether a route has removed a part of `stripped`, which must then be restored in the response.
    pub(crate) restores_prefix: bool,
    /// Each entry's choice of a route. It is empty unless the request has a WebDAV `Destination`.
    pub(crate) selections: Vec<Selection>,
    /// Whether the last endpoint's access rules, or else the client's token, allow the request.
    pub(crate) is_permitted: bool,
    /// Whether a method of `any_of` or a public route has opened the last endpoint, or the endpoint whose grant the
    /// last one has inherited.
    pub(crate) by_policy: bool,
    /// Whether the request has been at an endpoint that did not permit it. Only its token can then permit the endpoint
    /// that a plugin chooses next.
    pub(crate) was_not_permitted: bool,
    /// Whether an endpoint on the way has required the token, and the token permits that endpoint.
    pub(crate) is_admitted_by_token: bool,
    /// Whether an auth service or a plugin has seen the query, and so must see it again if it changes.
    pub(crate) depends_on_query: bool,
    /// The name of the method that has verified the client, and the client's identity.
    pub(crate) identity: Option<(&'static str, Identity)>,
    /// The plugins that the file's entries offer as one of several methods, as pairs of a plugin and an endpoint.
    pub(crate) alternatives: Vec<(SmolStr, SmolStr)>,
    /// The certificates and passwords that have admitted the request.
    pub(crate) file_credentials: Vec<Arc<FileCredential>>,
    /// The rate limits that have counted the request, as pairs of a rule and an endpoint.
    pub(crate) counted: Vec<(SmolStr, EndpointKey)>,
    /// The cookies that renew sessions.
    pub(crate) response_headers: Vec<(HeaderName, HeaderValue)>,
    /// The headers of the error response, which replace the node's defaults.
    pub(crate) error_headers: Vec<(HeaderName, HeaderValue)>,
    /// The CORS policy that applies to the response, which is that of the first endpoint that has one.
    pub(crate) cors: Option<Arc<Cors>>,
    /// The rule for the access log: the one that denied or would have, or else the last that decided.
    pub(crate) rule: Option<(SmolStr, Decision)>,
    /// Why a rule denied a request that has what the rule asks for.
    pub(crate) distrust: Option<Distrust>,
    /// Every decision so far. It is `None` unless the request is simulated.
    pub(crate) trace: Option<Vec<Step>>,
}

/// One decision of a simulation.
#[derive(Debug, Clone, Serialize)]
pub struct Step {
    /// The rule's key, below `proxy.endpoints`.
    pub rule: String,
    /// The rule's result: `allowed`, `denied`, `not_enforced` or `skipped`.
    pub result: &'static str,
    /// A description of the rule.
    pub detail: String,
}

impl Effects {
    pub(crate) fn user(&self) -> Option<&str> {
        self.identity.as_ref()?.1.user.as_deref()
    }

    /// Takes over a method's result. A later method replaces the identity only if it knows the user.
    pub(crate) fn admit(&mut self, method: &'static str, mut identity: Identity) {
        self.add_cookies(identity.response_headers.drain(..));
        if identity.user.is_some() || self.identity.is_none() {
            self.identity = Some((method, identity));
        }
    }

    /// Adds cookies to the response, except those that it already gets.
    pub(crate) fn add_cookies(&mut self, cookies: impl Iterator<Item = (HeaderName, HeaderValue)>) {
        for cookie in cookies {
            if !self.response_headers.contains(&cookie) {
                self.response_headers.push(cookie);
            }
        }
    }

    /// Records a decision for the access log and for simulations.
    pub(crate) fn note(&mut self, rule: &Rule, decision: Decision) {
        // The access log keeps a violation that was not enforced, even if a later rule allows the request.
        let hides_violation =
            decision == Decision::Allowed && matches!(self.rule, Some((_, Decision::NotEnforced)));
        if !hides_violation {
            self.rule = Some((rule.name.clone(), decision));
        }
        self.trace(rule, decision.as_str());
    }

    /// Records a rule's result if the request is simulated.
    pub(crate) fn trace(&mut self, rule: &Rule, result: &'static str) {
        if let Some(steps) = &mut self.trace {
            steps.push(Step { rule: rule.name.to_string(), result, detail: rule.summary.clone() });
        }
    }
}
