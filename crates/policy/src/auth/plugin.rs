//! A plugin as a method. This crate runs no plugins, so the node lends them to an evaluation.

use std::borrow::Cow;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use piko_wire::header_log::{Edit, HeaderLog};
use piko_wire::{EndpointKey, headers};
use serde_json::{Map, Value};
use smol_str::SmolStr;

use super::request::{AuthResult, Identity};
use crate::config::PluginRuleConfig;
use crate::failure::Failure;
use crate::matcher::claims::{ClaimRules, Claims};
use crate::request::PolicyRequest;

/// The plugins of one attempt.
pub trait AuthPlugins: Send + Sync {
    /// Calls a plugin's `on-authenticate`. The error is the client's response, unless another method allows the
    /// request.
    fn authenticate<'a>(&'a mut self, call: PluginCall<'a>) -> BoxFuture<'a, Result<PluginVerdict, Failure>>;

    /// Returns the headers that the caller must remove from the client's request for this plugin, beyond the
    /// `copy_headers` of an entry.
    fn reserve_headers(&mut self, plugin: &str) -> &[HeaderName];
}

/// The input of `on-authenticate`.
#[non_exhaustive]
pub struct PluginCall<'a> {
    /// The plugin's name in `plugins`.
    pub plugin: &'a str,
    /// The endpoint whose entry names the plugin.
    pub endpoint: &'a EndpointKey,
    /// The path and query, with the prefix that routes have removed.
    pub target: SmolStr,
    /// The client's own headers, without the credentials of other methods.
    pub headers: HeaderMap,
    /// The rest of the request.
    pub request: &'a PolicyRequest<'a>,
}

/// The result of `on-authenticate`.
pub enum PluginVerdict {
    /// The plugin knows the client.
    Allowed {
        /// The client's claims, which always include `sub`.
        claims: Map<String, Value>,
        /// The header edits in order, each with whether its value is known to be a credential.
        edits: Vec<(Edit, bool)>,
    },
    /// The request has no credential for the plugin. The value is a challenge for `WWW-Authenticate`.
    Skipped(Option<HeaderValue>),
    /// The plugin refuses the client, who gets this response unless another method allows the request.
    Denied(Response<Bytes>),
}

/// The `plugin` method.
pub(crate) struct PluginMethod {
    pub(crate) name: SmolStr,
    pub(crate) rules: ClaimRules,
    pub(crate) copy_headers: Vec<HeaderName>,
}

impl PluginMethod {
    pub(crate) fn new(config: &PluginRuleConfig) -> Result<PluginMethod, String> {
        Ok(PluginMethod {
            name: config.name.as_str().into(),
            rules: ClaimRules::new(&config.claims),
            copy_headers: config.parse_copy_headers()?,
        })
    }

    pub(crate) async fn check(&self, plugins: &mut dyn AuthPlugins, call: PluginCall<'_>) -> AuthResult {
        match plugins.authenticate(call).await {
            Ok(PluginVerdict::Allowed { claims, edits }) => self.admit(&claims, edits),
            Ok(PluginVerdict::Skipped(challenge)) => AuthResult::Unauthenticated(challenge),
            Ok(PluginVerdict::Denied(response)) => AuthResult::Rejected(Box::new(response)),
            Err(failure) => AuthResult::Unavailable(failure),
        }
    }

    /// Applies the rules to the claims of a client that the plugin has allowed.
    pub(crate) fn admit(&self, claims: &Claims, edits: Vec<(Edit, bool)>) -> AuthResult {
        if !self.rules.allows(claims) {
            return AuthResult::Forbidden;
        }
        AuthResult::Allowed(Identity {
            plugin: Some(self.name.clone()),
            edits,
            ..Identity::of_claims(claims)
        })
    }
}

impl<'a> PluginCall<'a> {
    /// Builds the input from the client's own headers. `stripped` is the prefix that has been removed from the path.
    /// With `hides_password`, the client's `Authorization` is for another method, and is left out.
    pub(crate) fn new(
        plugin: &'a str,
        request: &'a PolicyRequest<'a>,
        endpoint: &'a EndpointKey,
        stripped: &str,
        hides_password: bool,
    ) -> PluginCall<'a> {
        let mut headers = request.head.headers.clone();
        if hides_password {
            headers.remove(AUTHORIZATION);
        }
        if headers.contains_key(COOKIE) {
            piko_login::strip_cookies(&mut headers);
            headers::join_cookies(&mut headers);
        }
        let mut target = String::from_utf8_lossy(request.head.raw_path());
        if !stripped.is_empty() {
            target = Cow::Owned([stripped, &target].concat());
        }
        PluginCall { plugin, endpoint, target: target.into(), headers, request }
    }
}

/// Names the user with these claims to the service, as a node does when a plugin has allowed the request. It is meant
/// for tools that run a plugin outside a node.
pub fn record_plugin_identity(claims: &Map<String, Value>, edits: &mut HeaderLog) {
    Identity::of_claims(claims).record("plugin", edits);
}
