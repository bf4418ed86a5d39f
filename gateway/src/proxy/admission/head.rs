//! The checks of a request head that precede admission.

use http::{HeaderName, Version, header};
use piko_policy::{Failure, is_identity_header};
use piko_wire::headers;
use pingora_error::Result;
use pingora_http::RequestHeader;
use pingora_proxy::Session;

use crate::config::UnderscoreHeaders;
use crate::downstream::client::Client;
use crate::downstream::head::loops::is_looping;
use crate::downstream::head::parse::ParsedHead;
use crate::downstream::session::HeadFailure;
use crate::proxy::aliases;
use crate::proxy::context::RequestContext;
use crate::proxy::gateway::Gateway;

/// The maximum number of headers in one request. Each costs about 300 bytes of memory but as little as one byte of
/// HPACK, so thousands per request could exhaust the node. Browsers send up to about 200, nearly all of them cookies.
const MAX_HEADERS: usize = 500;

/// Decides whether the connection is kept alive, and fails a request whose head the codec refused.
pub(crate) fn prepare_connection(
    gateway: &Gateway,
    session: &Session,
    ctx: &mut RequestContext,
) -> Result<()> {
    let head = session.req_header();
    if let Some(HeadFailure(failure)) = head.extensions.get() {
        return Err(failure.into_error());
    }
    // HTTP/1.0 has no 100 status, so its `Expect` is ignored.
    ctx.expects_continue = head.version >= Version::HTTP_11
        && head.headers.get(header::EXPECT).is_some_and(|value| headers::has_token(value, "100-continue"));
    // Until the 100 is sent, it is unknown whether the client will send its body after a response.
    Client::of(&session.downstream_session)?.set_keep_alive(gateway.keep_alive && !ctx.expects_continue);
    Ok(())
}

/// Removes the headers that `Connection` nominates, and `Expect`, which this node handles.
pub(crate) fn strip_connection_options(head: &mut RequestHeader) -> Result<()> {
    head.remove_header(&header::EXPECT);
    let Some((names, connection)) = headers::normalize_connection(&head.headers) else { return Ok(()) };
    for name in names {
        head.remove_header(&name);
    }
    match connection {
        Some(value) => {
            head.insert_header(header::CONNECTION, value).map_err(|_| Failure::BadRequest.into_error())?
        }
        None => {
            head.remove_header(&header::CONNECTION);
        }
    }
    Ok(())
}

/// Parses the head into the context and applies the size limits.
pub(crate) fn parse_head(
    gateway: &Gateway,
    session: &mut Session,
    ctx: &mut RequestContext,
) -> Result<(), Failure> {
    remove_spoofed(session.req_header_mut(), gateway.config().http.underscore_headers)?;
    let bodiless =
        session.req_header().version == Version::HTTP_2 && session.downstream_session.is_body_empty();
    let head = session.req_header();
    ctx.head = ParsedHead::parse(head, bodiless)?;
    ctx.request_size = ctx.head.header_bytes + head.uri.path().len();
    if ctx.head.header_bytes > gateway.max_header_bytes || head.headers.len() > MAX_HEADERS {
        return Err(Failure::HeadersTooLarge);
    }
    if is_looping(&head.headers) {
        return Err(Failure::Loop);
    }
    Ok(())
}

/// Removes the headers that a client must not set: identity headers, aliases of the node's own headers, and the
/// destination. It also applies the policy for underscores.
fn remove_spoofed(head: &mut RequestHeader, policy: UnderscoreHeaders) -> Result<(), Failure> {
    let underscored = |name: &HeaderName| aliases::is_refused_underscore(name, policy);
    let spoofed = |name: &&HeaderName| {
        underscored(name)
            || is_identity_header(name)
            || aliases::imitates_node(name)
            || **name == headers::DESTINATION
    };
    if !head.headers.keys().any(|name| spoofed(&name)) {
        return Ok(());
    }
    if policy == UnderscoreHeaders::Reject && head.headers.keys().any(underscored) {
        return Err(Failure::UnderscoreHeader);
    }
    let names: Vec<HeaderName> = head.headers.keys().filter(spoofed).cloned().collect();
    for name in names {
        if underscored(&name) {
            aliases::log_underscore(&name);
        }
        if aliases::imitates_node(&name) {
            aliases::log_alias(&name);
        }
        head.remove_header(&name);
    }
    Ok(())
}
