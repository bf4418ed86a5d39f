//! The parts of a request that the JSON body of its error repeats, so that a client can tell its own typo from a load
//! balancer's fault.
//!
//! The body repeats only what has arrived with the request. A tenant, the endpoint behind a custom domain and the
//! target of a route or a plugin stay private.

use piko_policy::{CustomDomains as _, Failure};
use piko_wire::headers;
use pingora_http::RequestHeader;

use crate::downstream::head::parse::Upgrade;
use crate::proxy::context::RequestContext;
use crate::snapshot::Snapshot;

/// The length of the longest DNS name with a port (RFC 1035, section 2.3.4).
const MAX_HOST: usize = 260;

/// The host and the endpoint that an error response repeats.
#[derive(Default)]
pub(super) struct Echoed<'a> {
    pub(super) host: Option<&'a str>,
    pub(super) endpoint: Option<&'a str>,
}

/// Returns the host and the endpoint that the client named, if they may have caused the failure.
pub(super) fn echoed<'a>(
    failure: Failure,
    snapshot: &Snapshot,
    request: &RequestHeader,
    ctx: &'a RequestContext,
) -> Echoed<'a> {
    let is_about_address = matches!(
        failure,
        Failure::MissingEndpoint
            | Failure::InvalidEndpoint
            | Failure::EndpointUnknown
            | Failure::NoUpstream
            | Failure::NotHttp
            | Failure::NotTcp
            | Failure::Misdirected
    );
    if !is_about_address {
        return Echoed::default();
    }

    let host = ctx.head.host().filter(|host| host.len() <= MAX_HOST);
    let endpoint = ctx.current.endpoint.as_ref().map(|key| key.endpoint.as_str());
    Echoed { host, endpoint: endpoint.filter(|name| is_named_by_client(name, snapshot, request, ctx)) }
}

/// Whether the client has spelled out the endpoint `name`: as the one it dials, in `x-piko-endpoint` or in its host.
fn is_named_by_client(
    name: &str,
    snapshot: &Snapshot,
    request: &RequestHeader,
    ctx: &RequestContext,
) -> bool {
    if let Some(Upgrade::Tcp(dialed, _)) = &ctx.head.upgrade {
        return dialed.as_str() == name;
    }
    if let Some(named) = request.headers.get(headers::ENDPOINT) {
        return named == name && !ctx.current.edits.has_edit_of(&headers::ENDPOINT);
    }
    let host = ctx.head.host().unwrap_or_default();
    let Some((labels, rest)) = host.split_at_checked(name.len()) else { return false };
    labels.eq_ignore_ascii_case(name)
        && rest.starts_with('.')
        && snapshot.reservations.load().endpoint(host).is_none()
}
