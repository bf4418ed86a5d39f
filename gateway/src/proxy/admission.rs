//! Admission steps that apply to every request: head validation, authentication, endpoint resolution and authorization.

use http::{HeaderName, Version, header};
use piko_auth::AdmittedRequest;
use piko_wire::{RouteKey, TENANT_ID, headers};
use pingora_error::Result;
use pingora_http::RequestHeader;
use pingora_proxy::Session;

use super::context::RequestContext;
use super::gateway::Gateway;
use crate::config::UnderscoreHeaders;
use crate::downstream::client::Client;
use crate::downstream::head::parse::{ParsedHead, Upgrade};
use crate::downstream::raw::PublicEndpoint;
use crate::downstream::session::HeadFailure;
use crate::error::Failure;
use crate::policy::auth::request::is_identity_header;
use crate::route::{Destination, RequestedName};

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
    remove_spoofed(session.req_header_mut(), gateway.underscore_headers)?;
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

/// Removes identity headers, and applies the policy for underscores. CGI, WSGI and PHP map `X_Tenant` and `X-Tenant` to
/// one name, so a client could otherwise spoof a header that a plugin or this node sets.
fn remove_spoofed(head: &mut RequestHeader, policy: UnderscoreHeaders) -> Result<(), Failure> {
    let underscored = |name: &HeaderName| policy != UnderscoreHeaders::Pass && name.as_str().contains('_');
    let spoofed = |name: &&HeaderName| underscored(name) || is_identity_header(name);
    if !head.headers.keys().any(|name| spoofed(&name)) {
        return Ok(());
    }
    if policy == UnderscoreHeaders::Reject && head.headers.keys().any(underscored) {
        return Err(Failure::UnderscoreHeader);
    }
    let names: Vec<HeaderName> = head.headers.keys().filter(spoofed).cloned().collect();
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
    if let Some(Upgrade::Tcp(..)) = ctx.head.upgrade
        && let Some(PublicEndpoint(endpoint)) = head.extensions.get()
    {
        // The operator has opened it to clients without a token. Its policy still applies.
        ctx.identity =
            Some(AdmittedRequest { tenant: endpoint.tenant.clone(), claims: None, consumed_header: None });
        return Ok(());
    }
    let claimed =
        ctx.head.host().and_then(|host| Some(gateway.reservations.table().host(host)?.endpoint.clone()));
    let tenant = match &claimed {
        Some(endpoint) => endpoint.tenant.as_ref(),
        None => ctx.head.host().and_then(|host| gateway.domains.tenant(host)),
    };
    let identity = match gateway.auth.admit(&head.headers, tenant).await {
        Ok(identity) => identity,
        Err(denied) if gateway.policy_set.is_empty() => return Err(Failure::Denied(denied)),
        // Only a token can select a tenant. Going on would send the request to another tenant's endpoint.
        Err(denied)
            if head
                .headers
                .get(TENANT_ID)
                .is_some_and(|named| tenant.is_none_or(|own| named != own.as_str())) =>
        {
            return Err(Failure::Denied(denied));
        }
        // The endpoint's policy decides whether it needs a token.
        Err(denied) => {
            ctx.token_error = Some(denied);
            AdmittedRequest { tenant: tenant.cloned(), claims: None, consumed_header: None }
        }
    };
    if let Some(name) = &identity.consumed_header {
        head.remove_header(name);
    }
    ctx.claimed = claimed;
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
    let name = match (ctx.head.requested_name(session.req_header(), &gateway.domains), ctx.claimed.take()) {
        // A custom domain takes precedence over the name in the host, but not over an explicit one.
        (
            Ok(RequestedName::Subdomain(_) | RequestedName::Host(_)) | Err(Failure::MissingEndpoint),
            Some(claimed),
        ) => {
            // A token of another tenant must not redirect the host to that tenant's endpoint of the same name.
            if claimed.tenant != *tenant {
                return Err(Failure::NotPermitted);
            }
            Ok(RequestedName::Exact(claimed.endpoint))
        }
        (name, _) => name,
    };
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
pub(super) fn authorize(
    gateway: &Gateway,
    session: &Session,
    ctx: &mut RequestContext,
) -> Result<(), Failure> {
    let identity = ctx.identity.take().ok_or(Failure::Internal)?;
    let destination = ctx.destination.take().ok_or(Failure::MissingEndpoint)?;
    let is_permitted = match &ctx.state {
        // The policy filter has checked the token wherever it applies, and has dropped fallbacks that are not permitted.
        Some(state) => state.is_permitted && state.covers(&destination.endpoint, session.req_header()),
        None => {
            let permits =
                |destination: &Destination| destination.all_permitted(|endpoint| identity.permits(endpoint));
            let mut fallbacks = ctx.fallbacks.iter().flat_map(|fallbacks| &fallbacks.destinations);
            ctx.token_error.is_none() && permits(&destination) && fallbacks.all(permits)
        }
    };
    if !is_permitted {
        return Err(Failure::NotPermitted);
    }
    ctx.policy = gateway.policies.id(&destination.endpoint);
    ctx.timeout = gateway.policies.timeout(&destination.endpoint);
    ctx.route = Some(RouteKey { endpoint: destination.listener(), protocol: ctx.head.protocol() });
    ctx.endpoint = Some(destination.endpoint);
    Ok(())
}
