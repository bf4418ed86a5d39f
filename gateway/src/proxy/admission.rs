//! Admission steps that apply to every request: head validation, authentication, endpoint resolution and authorization.

use http::{HeaderName, Version, header};
use piko_wire::{RouteKey, headers};
use pingora_error::Result;
use pingora_http::RequestHeader;
use pingora_proxy::Session;

use super::context::RequestContext;
use super::gateway::Gateway;
use super::head::parse::ParsedHead;
use crate::config::UnderscoreHeaders;
use crate::downstream::client::Client;
use crate::downstream::session::HeadFailure;
use crate::error::Failure;
use crate::route::Destination;

/// Most headers in one request. Each costs about 300 bytes of memory but as little as one byte of HPACK, so thousands per
/// request could exhaust the node. Browsers send up to about 200, nearly all of them cookies.
const MAX_HEADERS: usize = 500;

/// Decides whether the connection is kept alive, and fails a request whose head the codec refused.
pub(super) fn prepare_connection(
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
pub(super) fn strip_connection_options(head: &mut RequestHeader) -> Result<()> {
    head.remove_header(&header::EXPECT);
    let Some((names, connection)) = headers::normalize_connection(&head.headers) else { return Ok(()) };
    for name in names {
        head.remove_header(&name);
    }
    match connection {
        Some(value) => {
            head.insert_header(header::CONNECTION, value).map_err(|_| Failure::BadRequest.into_error())?
        }
        None => drop(head.remove_header(&header::CONNECTION)),
    }
    Ok(())
}

/// Parses the head into the context and applies the size limits.
pub(super) fn parse_head(
    gateway: &Gateway,
    session: &mut Session,
    ctx: &mut RequestContext,
) -> Result<(), Failure> {
    filter_underscores(session.req_header_mut(), gateway.underscore_headers)?;
    let bodiless =
        session.req_header().version == Version::HTTP_2 && session.downstream_session.is_body_empty();
    let head = session.req_header();
    ctx.head = ParsedHead::parse(head, bodiless)?;
    ctx.request_size = ctx.head.header_bytes + head.uri.path().len();
    if ctx.head.header_bytes > gateway.max_header_bytes || head.headers.len() > MAX_HEADERS {
        return Err(Failure::HeadersTooLarge);
    }
    Ok(())
}

/// CGI, WSGI and PHP map `X_Tenant` and `X-Tenant` to one name, so a client could spoof a header that a plugin or this
/// node sets.
fn filter_underscores(head: &mut RequestHeader, policy: UnderscoreHeaders) -> Result<(), Failure> {
    let underscored = |name: &&HeaderName| name.as_str().contains('_');
    if policy == UnderscoreHeaders::Pass || !head.headers.keys().any(|name| underscored(&name)) {
        return Ok(());
    }
    if policy == UnderscoreHeaders::Reject {
        return Err(Failure::UnderscoreHeader);
    }
    let names: Vec<HeaderName> = head.headers.keys().filter(underscored).cloned().collect();
    for name in names {
        head.remove_header(&name);
    }
    Ok(())
}

/// Verifies the token and removes it, since a plugin or service could otherwise reuse it on this port.
pub(super) async fn authenticate(
    gateway: &Gateway,
    session: &mut Session,
    ctx: &mut RequestContext,
) -> Result<(), Failure> {
    let head = session.req_header_mut();
    let tenant = ctx.head.host().and_then(|host| gateway.domains.tenant(host));
    let identity = gateway.auth.admit(&head.headers, tenant).await.map_err(Failure::Denied)?;
    if let Some(name) = &identity.consumed_header {
        head.remove_header(name);
    }
    ctx.identity = Some(identity);
    Ok(())
}

/// Resolves the requested endpoint and selects its policy. A request without one may still get it from a plugin.
pub(super) fn resolve_endpoint(
    gateway: &Gateway,
    session: &Session,
    ctx: &mut RequestContext,
) -> Result<(), Failure> {
    let tenant = &ctx.identity.as_ref().ok_or(Failure::Internal)?.tenant;
    let name = ctx.head.requested_name(session.req_header(), &gateway.domains);
    match name.and_then(|name| gateway.router.resolve(tenant, &name)) {
        Ok(destination) => {
            ctx.policy = gateway.policies.id(&destination.endpoint);
            ctx.destination = Some(destination);
            Ok(())
        }
        Err(Failure::MissingEndpoint) => Ok(()),
        Err(failure) => Err(failure),
    }
}

/// Checks the token against the final destination, which fixes the route and the policy.
pub(super) fn authorize(gateway: &Gateway, ctx: &mut RequestContext) -> Result<(), Failure> {
    let identity = ctx.identity.take().ok_or(Failure::Internal)?;
    let destination = ctx.destination.take().ok_or(Failure::MissingEndpoint)?;
    let is_permitted =
        |destination: &Destination| destination.all_permitted(|endpoint| identity.permits(endpoint));
    let fallbacks_permitted =
        ctx.fallbacks.as_ref().is_none_or(|all| all.destinations.iter().all(is_permitted));
    if !is_permitted(&destination) || !fallbacks_permitted {
        return Err(Failure::NotPermitted);
    }
    ctx.policy = gateway.policies.id(&destination.endpoint);
    ctx.route = Some(RouteKey { endpoint: destination.listener(), protocol: ctx.head.protocol() });
    ctx.endpoint = Some(destination.endpoint);
    Ok(())
}
