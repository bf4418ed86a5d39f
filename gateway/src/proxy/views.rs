//! The request's headers as plugins and the service get them. [`piko_wire::header_log`] has the rules.
//!
//! During admission, the session has the client's own headers, and the edits go to the attempt's log. Afterwards it has
//! the service's view.

use std::sync::Arc;

use http::header::{ACCEPT_ENCODING, CONTENT_TYPE, COOKIE, TE};
use http::{HeaderMap, HeaderValue};
use piko_policy::head::edit_headers;
use piko_wire::grpc;
use piko_wire::header_log::Recipient;
use piko_wire::headers::join_cookies;
use pingora_proxy::Session;

use super::aliases;
use super::context::RequestContext;
use super::gateway::Gateway;

/// The client's headers while the request hooks read them. The session has none until they are put back.
pub(super) struct BorrowedHeaders(Arc<HeaderMap>);

impl BorrowedHeaders {
    pub(super) fn take(session: &mut Session) -> BorrowedHeaders {
        let mut headers = edit_headers(session.req_header_mut(), std::mem::take);
        // This changes only their form, to the one that the service gets (RFC 9113, section 8.2.3).
        join_cookies(&mut headers);
        BorrowedHeaders(Arc::new(headers))
    }

    /// Returns the headers from which the views of request hooks start, which lack the login cookies.
    pub(super) fn for_hooks(&self, gateway: &Gateway) -> Arc<HeaderMap> {
        if gateway.snapshot.policies.has_logins() && self.0.contains_key(COOKIE) {
            return Arc::new(without_login_cookies(gateway, &self.0));
        }
        self.0.clone()
    }

    /// Returns the headers to the session. They are copied only if a later hook or a failed call still holds them.
    pub(super) fn put_back(self, session: &mut Session) {
        edit_headers(session.req_header_mut(), |headers| *headers = Arc::unwrap_or_clone(self.0));
    }
}

/// Ends an admission, whatever its result. The session and the plugins' later hooks get the service's view.
pub(super) fn apply_edits(gateway: &Gateway, session: &mut Session, ctx: &mut RequestContext) {
    edit_headers(session.req_header_mut(), |headers| {
        let client = std::mem::take(headers);
        let has_new_type = ctx.current.edits.has_edit_of(&CONTENT_TYPE);
        if has_new_type || ctx.compression().is_some() && ctx.current.edits.has_edit_of(&ACCEPT_ENCODING) {
            ctx.current.negotiation = Some(Box::new(negotiation_headers(&client)));
        }
        *headers = ctx.current.edits.view_and_report(client, Recipient::Service, aliases::log_alias);
        // A plugin may have made this a gRPC call, but cannot set a hop-by-hop header.
        if has_new_type && grpc::content_type(headers).is_some() {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
    });

    // With edits by plugins alone, the service's view is the one that the last request hook has left.
    let has_other_authors =
        ctx.current.policy.is_some() || ctx.reroutes.is_some() || ctx.current.token_holder.is_some();
    if has_other_authors
        && let Some(plugins) = &mut ctx.current.plugins
        && plugins.headers().is_some()
    {
        plugins.set_headers(without_login_cookies(gateway, &session.req_header().headers));
    }
}

/// The headers that decide the form of the client's response.
fn negotiation_headers(client: &HeaderMap) -> HeaderMap {
    let mut kept = HeaderMap::new();
    for name in [ACCEPT_ENCODING, CONTENT_TYPE] {
        for value in client.get_all(&name) {
            kept.append(&name, value.clone());
        }
    }
    kept
}

/// Copies the headers for plugins, which must not see login cookies. The session keeps those, because another node may
/// still need them for a listener's policy.
fn without_login_cookies(gateway: &Gateway, headers: &HeaderMap) -> HeaderMap {
    let mut headers = headers.clone();
    if gateway.snapshot.policies.has_logins() {
        piko_login::strip_cookies(&mut headers);
    }
    headers
}
