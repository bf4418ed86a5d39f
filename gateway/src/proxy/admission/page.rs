//! The admission of a request that the page of another endpoint has caused.

use piko_policy::{Distrust, Failure, ForeignPage, Resolution, ResolvedEndpoint, Sites};
use piko_wire::EndpointKey;
use pingora_proxy::Session;

use crate::config::warnings::may_route;
use crate::downstream::exchange;
use crate::proxy::context::RequestContext;
use crate::proxy::gateway::Gateway;

/// Returns the page of another endpoint that has caused this request to `destination`, if there is one.
pub(super) fn find_foreign(
    gateway: &Gateway,
    resolution: &Resolution<'_>,
    destination: &ResolvedEndpoint,
    is_secure: bool,
) -> Option<ForeignPage> {
    if !resolution.is_named_by_browser(destination) {
        return None;
    }
    let hosts = gateway.snapshot.reservations.load();
    let is_routed = |endpoint: Option<&EndpointKey>| {
        let name = endpoint.map(ToString::to_string).unwrap_or_default();
        gateway.snapshot.config.plugins.iter().any(|plugin| may_route(plugin, &name))
    };
    let sites = Sites {
        set: &gateway.snapshot.policies,
        hosts: &**hosts,
        endpoints: &*gateway.router,
        is_routed: &is_routed,
    };
    resolution.foreign_page(&sites, destination, is_secure)
}

/// Withholds the visitor's own access from the request.
///
/// # Errors
/// If the port requires a client certificate, which has let the request in already.
pub(super) fn restrict(
    page: ForeignPage,
    gateway: &Gateway,
    session: &mut Session,
    ctx: &mut RequestContext,
) -> Result<(), Failure> {
    // The connection counts too, since the port keeps its TLS settings if a reload removes them from the file.
    if let Some(tls) = exchange::tls_of(session.req_header())
        && (tls.certificate.is_some() || gateway.config().tls.client_cas.is_some())
    {
        ctx.current.policy.get_or_insert_default().deny_by_port(Distrust::ForeignPage);
        return Err(Failure::AccessDenied);
    }
    page.withhold(session.req_header_mut(), &mut ctx.client_info.address);
    Ok(())
}
