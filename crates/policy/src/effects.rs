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

#[derive(Clone, Default)]
pub(crate) struct Effects {
    /// The endpoints that routes led away from.
    pub(crate) via: Vec<SmolStr>,
    /// The prefixes that routes and plugins have removed from the path.
    pub(crate) stripped: String,
    /// A route has removed one of them, so they are restored in the response.
    pub(crate) restores_prefix: bool,
    /// Empty unless the request has a WebDAV `Destination`.
    pub(crate) selections: Vec<Selection>,
    /// The last endpoint's access rules, or else the client's token, allow the request.
    pub(crate) is_permitted: bool,
    /// A method of `any_of` or a public route has opened the last endpoint, or the one whose grant it has inherited.
    pub(crate) by_policy: bool,
    /// The request has been at an endpoint that did not permit it, so only its token can permit a plugin's next choice.
    pub(crate) was_not_permitted: bool,
    /// An endpoint on the way has required the token, and the token permits it.
    pub(crate) is_admitted_by_token: bool,
    /// An auth service or a plugin has seen the query, and must see it again if it changes.
    pub(crate) depends_on_query: bool,
    /// The verified client, and the name of its method.
    pub(crate) identity: Option<(&'static str, Identity)>,
    /// The plugins that the file's entries offer as one of several methods, each with an endpoint on the way.
    pub(crate) alternatives: Vec<(SmolStr, SmolStr)>,
    /// The certificates and passwords that have admitted the request.
    pub(crate) file_credentials: Vec<Arc<FileCredential>>,
    /// The rate limits that have counted the request, each with the endpoint.
    pub(crate) counted: Vec<(SmolStr, EndpointKey)>,
    /// The cookies that renew sessions.
    pub(crate) response_headers: Vec<(HeaderName, HeaderValue)>,
    /// Headers of the error response, which replace the node's defaults.
    pub(crate) error_headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) cors: Option<Arc<Cors>>,
    /// The rule for the access log: the one that denied or would have, or else the last that decided.
    pub(crate) rule: Option<(SmolStr, Decision)>,
    /// Why a rule denied a request that has what the rule asks for.
    pub(crate) distrust: Option<Distrust>,
    /// Every decision, in a simulation.
    pub(crate) trace: Option<Vec<Step>>,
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

    pub(crate) fn add_cookies(&mut self, cookies: impl Iterator<Item = (HeaderName, HeaderValue)>) {
        for cookie in cookies {
            if !self.response_headers.contains(&cookie) {
                self.response_headers.push(cookie);
            }
        }
    }

    /// Records a decision for the access log and for simulations.
    pub(crate) fn note(&mut self, rule: &Rule, decision: Decision) {
        let hides_violation =
            decision == Decision::Allowed && matches!(self.rule, Some((_, Decision::NotEnforced)));
        if !hides_violation {
            self.rule = Some((rule.name.clone(), decision));
        }
        self.trace(rule, decision.as_str());
    }

    pub(crate) fn trace(&mut self, rule: &Rule, result: &'static str) {
        if let Some(steps) = &mut self.trace {
            steps.push(Step { rule: rule.name.to_string(), result, detail: rule.summary.clone() });
        }
    }
}
