//! The hook `on-authenticate`, which a policy calls as a method of `any_of`.

use std::sync::Arc;
use std::time::Instant;

use http::{HeaderName, HeaderValue};
use piko_wire::header_log::Edit;
use serde_json::{Map, Value};

use super::state::Exchange;
use crate::call::failure::{Failed, PluginError};
use crate::call::subject::Subject;
use crate::contract::bindings::exports::authenticate_hook;
use crate::contract::head::RequestHead;
use crate::contract::hooks::Hook;
use crate::contract::overlay::LocalResponse;
use crate::instances::exports::handle;
use crate::node::shared::Cause;
use crate::version::Version;

/// Maximum size of the claims, in bytes of JSON.
const MAX_CLAIMS: usize = 64 << 10;
/// Maximum size of the claim `sub` in bytes.
const MAX_SUBJECT: usize = 1 << 10;
/// Maximum size of a challenge in bytes.
const MAX_CHALLENGE: usize = 4 << 10;

/// The validated result of `on-authenticate`.
#[derive(Debug)]
pub enum Authentication {
    /// The plugin knows the client.
    Allowed {
        /// The client's claims, which have a `sub` that is not empty.
        claims: Map<String, Value>,
        /// The header edits in order, each with whether its value contains a secret or the token.
        edits: Vec<(Edit, bool)>,
    },
    /// The request has no credential for the plugin. The value is a challenge for `WWW-Authenticate`.
    Skipped(Option<HeaderValue>),
    /// The plugin refuses the client with this response, unless another method allows the request. Its status is at
    /// least 300.
    Denied(LocalResponse),
}

impl Exchange {
    /// Calls `on-authenticate` of the plugin with this name. `head` has the client's own headers and target.
    ///
    /// # Errors
    /// If the call fails, whatever `on_error` says, or if no such plugin with the hook matches the endpoint.
    pub async fn authenticate(
        &mut self,
        name: &str,
        mut head: RequestHead,
    ) -> Result<Authentication, PluginError> {
        let chain = self.chain.clone();
        let (position, plugin) = chain.find(name).ok_or(PluginError::Failed)?;
        plugin.require(check_applies(plugin, &head))?;

        head.state = self.latest_state();
        let mut head = Arc::new(head);
        if plugin.hooks.contains(Hook::Complete) {
            self.incomplete.insert(position);
            self.started.get_or_insert_with(Instant::now);
            self.authenticated = Some(head.clone());
        }

        let subject = Subject::request(Hook::Authenticate, &head);
        let called = plugin.call(subject, |exports| exports.authenticate, (handle(),)).await;
        let (returned, mut subject) = plugin.require(called)?;
        let edits = std::mem::take(&mut subject.overlay).into_edits();
        let authentication = plugin.require(validate(plugin, returned, edits, &head))?;

        subject.commit_state(&mut head);
        if let Some(later) = &mut self.head {
            Arc::make_mut(later).state.clone_from(&head.state);
        }
        if matches!(authentication, Authentication::Allowed { .. }) && !self.waivers.has_allowed(position) {
            self.waivers.record_allowed(position);
            // The request hooks may complete the check, as for a signed body. They have already run if a reroute has
            // led here from another of the plugin's endpoints.
            self.visited.remove(position);
        }
        self.authenticated = Some(head);
        Ok(authentication)
    }

    /// Records that `any_of` names this plugin. Returns the headers that the caller must take from the client, because
    /// a built-in plugin reads a key or passes an identity on in them.
    pub fn reserve_headers(&mut self, name: &str) -> &[HeaderName] {
        let Some((position, plugin)) = self.chain.find(name) else { return &[] };
        self.waivers.record_named(position);
        &plugin.reserved_headers.all
    }
}

/// Fails unless the plugin has `on-authenticate` and matches the endpoint. The configuration has been checked for both,
/// but a pattern can match a name in a spelling that the check has missed.
fn check_applies(plugin: &Version, head: &RequestHead) -> Result<(), Failed> {
    let is_loaded = plugin.pool.is_some();
    if is_loaded && !plugin.hooks.contains(Hook::Authenticate) {
        return Err(Failed::new(Cause::Invalid, "is named in any_of, but has no on-authenticate"));
    }
    if !plugin.matches(head.endpoint.as_deref()) {
        return Err(Failed::new(
            Cause::Invalid,
            "is named in any_of, but its endpoints do not match the request",
        ));
    }
    Ok(())
}

fn validate(
    plugin: &Version,
    returned: authenticate_hook::Authentication,
    edits: Vec<Edit>,
    head: &RequestHead,
) -> Result<Authentication, Failed> {
    match returned {
        authenticate_hook::Authentication::Allow(json) => {
            let claims = parse_claims(&json).map_err(|reason| Failed::new(Cause::Invalid, reason))?;
            let mark_secret = |edit: Edit| {
                let is_secret =
                    edit.added().is_some_and(|(_, value)| plugin.has_secret(value.as_bytes(), head));
                (edit, is_secret)
            };
            let edits = without_undone(edits).into_iter().map(mark_secret).collect();
            Ok(Authentication::Allowed { claims, edits })
        }
        authenticate_hook::Authentication::Skip(None) => Ok(Authentication::Skipped(None)),
        authenticate_hook::Authentication::Skip(Some(challenge)) => {
            match HeaderValue::try_from(challenge.trim()) {
                Ok(value) if (1..=MAX_CHALLENGE).contains(&value.len()) => {
                    Ok(Authentication::Skipped(Some(value)))
                }
                _ => {
                    Err(Failed::new(Cause::Invalid, "returned a challenge that is not a valid header value"))
                }
            }
        }
        authenticate_hook::Authentication::Deny(response) if response.status < 300 => {
            let status = response.status;
            Err(Failed::new(Cause::Invalid, format!("denied with status {status}; use 300 or more")))
        }
        authenticate_hook::Authentication::Deny(response) => {
            plugin.check_response(response).map(Authentication::Denied)
        }
    }
}

/// Parses and validates the claims. The errors do not quote them, because they may be personal data.
fn parse_claims(json: &str) -> Result<Map<String, Value>, &'static str> {
    if json.len() > MAX_CLAIMS {
        return Err("allowed a request with more than 64 KiB of claims");
    }
    let claims: Map<String, Value> =
        serde_json::from_str(json).map_err(|_| "allowed a request with claims that are not a JSON object")?;
    match claims.get("sub") {
        Some(Value::String(subject)) if !subject.is_empty() => {
            if !fits_header(subject) {
                return Err("named a user that no header can hold; sub must have at most 1 KiB, no control \
                            characters and no outer blanks");
            }
            Ok(claims)
        }
        _ => Err("allowed a request without naming the user; set the claim sub to a string"),
    }
}

/// Whether a service would get this name in `x-piko-auth-user`. A request without one would look anonymous.
fn fits_header(name: &str) -> bool {
    name.len() <= MAX_SUBJECT && name.trim_ascii() == name && !name.contains(char::is_control)
}

/// Leaves out the edits that a later one has undone. The header log applies a method's removals before its additions.
fn without_undone(edits: Vec<Edit>) -> Vec<Edit> {
    let mut kept: Vec<Edit> = Vec::with_capacity(edits.len());
    for edit in edits {
        if let Some(replaced) = edit.replaced() {
            kept.retain(|earlier| earlier.name() != replaced);
        }
        kept.push(edit);
    }
    kept
}
