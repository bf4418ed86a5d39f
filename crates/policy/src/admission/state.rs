//! The policy state of one request: what has been checked, and what remains to be applied.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header};
use piko_body::BodyStream;
use piko_wire::EndpointKey;
use pingora_http::{RequestHeader, ResponseHeader};
use smol_str::SmolStr;

use crate::auth::file_credential::FileCredential;
use crate::auth::request::Identity;
use crate::config::CompressSettings;
use crate::effects::Effects;
use crate::request::body::Body;
use crate::request::client_address::Distrust;
use crate::rule::{Decision, Rule};
use crate::set::entry::{Compression, Entry};
use crate::step::{PolicyStep, Visit};

/// The result of an [`crate::Evaluation`], which the node applies as it forwards the request.
#[derive(Clone, Default)]
pub struct PolicyState {
    /// The entries that have applied so far, in order.
    pub(crate) visits: Vec<(Arc<Entry>, Visit)>,
    pub(crate) effects: Effects,
    /// The endpoint and method that were last checked. A plugin that changes either causes another check.
    pub(crate) checked: Option<(EndpointKey, Method)>,
    /// The path and query that were last checked. Unlike `checked`, it is also set if the request named no endpoint.
    pub(crate) checked_target: Option<Uri>,
    /// The entries of the endpoints that earlier attempts have tried.
    pub(crate) tried: Vec<Arc<Entry>>,
}

impl PolicyState {
    /// Returns the user that a method of `any_of` or a listener's login has verified.
    pub fn user(&self) -> Option<&str> {
        self.effects.user()
    }

    /// Returns the certificates and passwords that have admitted the request. The request must end when one of them is
    /// no longer trusted.
    pub fn file_credentials(&self) -> &[Arc<FileCredential>] {
        &self.effects.file_credentials
    }

    /// Whether the request has passed `endpoint`, and the `any_of` there offers the plugin as one of its methods. The
    /// plugin is then not required at that endpoint.
    pub fn offers_plugin(&self, plugin: &str, endpoint: &str) -> bool {
        self.effects.alternatives.iter().any(|(offered, at)| offered == plugin && at == endpoint)
    }

    /// The endpoints that routes led away from.
    pub fn via(&self) -> &[SmolStr] {
        &self.effects.via
    }

    /// The rule that denied the request or would have, or else the last that decided.
    pub fn rule(&self) -> Option<&(SmolStr, Decision)> {
        self.effects.rule.as_ref()
    }

    /// Why a rule denied the request, or would have, although the request has what the rule asks for.
    pub fn distrust(&self) -> Option<Distrust> {
        self.effects.distrust
    }

    /// Whether the request, as it is now, has been checked and may be served.
    pub fn permits(&self, endpoint: &EndpointKey, head: &RequestHeader) -> bool {
        self.effects.is_permitted && self.covers(endpoint, head)
    }

    /// Whether the token or a policy permits the endpoint that was checked last.
    pub fn is_permitted(&self) -> bool {
        self.effects.is_permitted
    }

    /// Whether a method of `any_of` has verified the client.
    pub(crate) fn has_identity(&self) -> bool {
        self.effects.identity.is_some()
    }

    /// Whether the request is still the one that was last checked.
    pub(crate) fn covers(&self, endpoint: &EndpointKey, head: &RequestHeader) -> bool {
        let Some((checked_endpoint, method)) = &self.checked else { return false };
        let Some(uri) = &self.checked_target else { return false };
        checked_endpoint == endpoint
            && *method == head.method
            && uri.path() == head.uri.path()
            && (!self.effects.depends_on_query || uri.query() == head.uri.query())
    }

    /// Returns the steps of every entry that has applied, in the order of evaluation.
    pub(crate) fn steps(&self) -> impl Iterator<Item = (&dyn PolicyStep, &Visit)> {
        let stages = if self.visits.is_empty() { 0 } else { crate::steps::STEPS.len() };
        (0..stages).flat_map(|at| {
            self.visits.iter().filter_map(move |(entry, visit)| Some((entry.step(at)?, visit)))
        })
    }

    /// The rule that rejects a request body of this length, if any.
    pub(crate) fn rejecting(&self, length: u64) -> Option<&Rule> {
        self.steps().find_map(|(step, _)| step.check_length(length).err())
    }

    /// Whether a request body of this length is within the limits.
    pub fn allows_length(&self, length: u64) -> bool {
        self.rejecting(length).is_none()
    }

    /// The maximum length of the request body, if there is one.
    pub fn max_length(&self) -> Option<u64> {
        self.steps().filter_map(|(step, _)| step.max_length()).min()
    }

    /// Drops the headers that belong to a denial, such as its challenge.
    pub fn clear_error_headers(&mut self) {
        self.effects.error_headers.clear();
    }

    /// The `compress` settings of the most specific entry that has the key, unless it turns compression off.
    pub fn compression(&self) -> Option<&CompressSettings> {
        match self.visits.iter().rev().find_map(|(entry, _)| entry.compress.as_ref())? {
            Compression::On(settings) => Some(settings),
            Compression::Off => None,
        }
    }

    /// Returns the chain of filters for one body, or `None` if no step filters it.
    pub fn body_filters(&self, body: Body) -> Option<Box<BodyStream>> {
        let mut chain = BodyStream::default();
        for (step, visit) in self.steps() {
            step.add_body_filters(visit, body, &mut chain);
        }
        chain.has_filters().then(|| Box::new(chain))
    }

    /// Records that a listener's policy has identified the user.
    pub(crate) fn admit(&mut self, identity: Identity) {
        self.effects.admit("login", identity);
    }

    /// Records that a listener's policy has denied the request. The response still gets `cookies`, which renew login
    /// sessions.
    pub fn deny_by_listener(
        &mut self,
        distrust: Option<Distrust>,
        cookies: impl IntoIterator<Item = (HeaderName, HeaderValue)>,
    ) {
        self.effects.distrust = distrust;
        self.effects.rule = Some(("listener".into(), Decision::Denied));
        self.effects.response_headers.extend(cookies);
    }

    /// Records that the port's own guard does not admit the request.
    pub fn deny_by_port(&mut self, distrust: Distrust) {
        self.effects.rule = Some(("proxy.tls.client_cas".into(), Decision::Denied));
        self.effects.distrust = Some(distrust);
    }

    /// The cookies that renew login sessions.
    pub fn into_cookies(self) -> Vec<(HeaderName, HeaderValue)> {
        self.effects.response_headers
    }

    /// Undoes the policies' edits of an earlier response, where the upstream request echoes them.
    pub fn restore_echoed_values(&self, headers: &mut HeaderMap) {
        for (step, _) in self.steps() {
            step.restore_echoed_values(headers);
        }
    }

    /// Puts the prefix that routes have stripped back into the URLs and cookies of an upstream's response.
    pub fn restore_prefix(&self, response: &mut ResponseHeader, host: &str) {
        if !self.effects.restores_prefix {
            return;
        }
        let mut headers = response.headers.clone();
        piko_wire::rewrite::restore_prefix(&mut headers, &self.effects.stripped, host);
        // Another node may have renewed a login session, which is for the whole host.
        if let header::Entry::Occupied(mut cookies) = headers.entry(header::SET_COOKIE) {
            for (cookie, sent) in cookies.iter_mut().zip(response.headers.get_all(header::SET_COOKIE)) {
                if piko_login::is_login_cookie(sent.as_bytes()) {
                    cookie.clone_from(sent);
                }
            }
        }

        let (mut parts, ()) = http::Response::new(()).into_parts();
        parts.status = response.status;
        parts.version = response.version;
        parts.headers = headers;
        *response = parts.into();
    }

    /// Applies CORS and the steps' edits, and adds renewed cookies.
    ///
    /// # Errors
    /// Fails if Pingora rejects a header.
    pub fn edit_response(
        &self,
        request: &HeaderMap,
        response: &mut ResponseHeader,
    ) -> pingora_error::Result<()> {
        let Effects { cors, error_headers, response_headers, .. } = &self.effects;
        if let Some(cors) = cors {
            cors.apply(request, response);
        }
        for (step, _) in self.steps() {
            step.edit_response(response);
        }
        // `Vary` comes after the header edits, since an edit that removed it would let a cache mix up origins.
        if let Some(cors) = cors {
            cors.vary(request, response);
        }

        for (name, _) in error_headers {
            response.remove_header(name);
        }
        for (name, value) in error_headers.iter().chain(response_headers) {
            response.append_header(name, value)?;
        }
        // A shared cache must not hand one user's session to another.
        if response_headers.iter().any(|(name, _)| name == header::SET_COOKIE) {
            response.insert_header(header::CACHE_CONTROL, "no-store")?;
        }
        Ok(())
    }
}
