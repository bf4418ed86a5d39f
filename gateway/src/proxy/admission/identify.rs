//! The start of admission, which finds out who sends a request and which endpoint it names.

use std::sync::Arc;

use piko_policy::head::edit_headers;
use piko_policy::share::Share;
use piko_policy::{AsSent, Failure, RequestHead, Resolution, Selector, resolve};
use piko_tunnel::boxed::boxed;
use piko_wire::{EndpointKey, Protocol, TenantId};
use pingora_http::RequestHeader;
use pingora_proxy::Session;
use smol_str::ToSmolStr as _;

use super::{Admission, page};
use crate::downstream::exchange;
use crate::downstream::head::parse::ParsedHead;
use crate::downstream::raw::PublicEndpoint;
use crate::names::ClaimedName;
use crate::proxy::admitted::{Identified, Pending};
use crate::proxy::agent_token;
use crate::proxy::context::RequestContext;
use crate::proxy::gateway::Gateway;
use crate::snapshot::Snapshot;

/// What a request's host, headers or public port say about its endpoint, before its token is known.
struct Addressed<'h> {
    selector: Selector<'h>,
    resolution: Resolution<'h>,
    /// See [`Identified::claim`].
    claim: Option<Box<(EndpointKey, ClaimedName)>>,
}

impl<'a> Admission<'a> {
    /// Resolves the tenant and the endpoint, and verifies the token. The token is then removed, since a plugin or a
    /// service could reuse it on this port.
    pub(in crate::proxy) async fn identify(
        gateway: &'a Gateway,
        session: &'a mut Session,
        ctx: &'a mut RequestContext,
    ) -> Result<Admission<'a>, Failure> {
        let head = session.req_header();
        let snapshot = &gateway.snapshot;
        let Addressed { selector, resolution, claim } = resolve_address(snapshot, head, &ctx.head)?;
        let admitted = match resolution.exempt() {
            Some(exempt) => Ok(exempt),
            None => snapshot.guards.clients.admit(&head.headers, resolution.tenant.as_ref()).await,
        };
        let admitted = snapshot.policies.restrict(selector, admitted);

        // The share is taken before policies and plugins, which may keep the connection waiting.
        let tenant = admitted.as_ref().map_or(&resolution.tenant, |admitted| &admitted.tenant);
        ctx.port_share = acquire_port_share(gateway, head, tenant)?;

        let bound = resolution.bind(admitted, snapshot.policies.has_policies(), &*gateway.router);
        if bound.is_err() && snapshot.plugins.current().is_some() {
            ctx.current.requested =
                resolution.requested(&*gateway.router).map(|endpoint| endpoint.to_smolstr());
        }
        let (token, destination) = bound?;
        let mut bearer = None;
        if token.admitted.claims.is_some() && snapshot.plugins.reads_token() {
            bearer = piko_auth::bearer_token(&head.headers).map(|text| Box::new(text.to_owned().into()));
        }

        let is_secure = ctx.client_info.is_secure(&head.headers);
        let foreign_page =
            destination.as_ref().and_then(|to| page::find_foreign(gateway, &resolution, to, is_secure));
        let port = resolution.port;
        if let Some(foreign_page) = foreign_page {
            page::restrict(foreign_page, gateway, session, ctx)?;
        }

        let head_for_logins =
            if snapshot.policies.has_logins() { Some(&**session.req_header()) } else { None };
        let as_sent = AsSent::new(ctx.client_info.address.clone(), is_secure, head_for_logins);
        if let Some(name) = &token.admitted.consumed_header {
            session.req_header_mut().remove_header(name);
        }

        let requested = destination.as_ref().map(|destination| &destination.endpoint);
        if agent_token::is_handshake(session.req_header()) {
            let head = session.req_header();
            let tenant = requested.and_then(|endpoint| endpoint.tenant.as_ref());
            if boxed(|| agent_token::is_present(snapshot, head, tenant)).await {
                ctx.has_agent_token = true;
                return Err(Failure::MissingEndpoint);
            }
        }

        let mut port_owner = None;
        if let Some(port) = port {
            port_owner = requested.cloned();
            ctx.head.destination = Some(Box::new(port));
        }
        if let Some(addr) = &ctx.head.destination {
            edit_headers(session.req_header_mut(), |headers| addr.write(headers));
        }
        let dialed = if ctx.head.protocol() == Protocol::Tcp { requested.cloned() } else { None };

        let client = Identified { token, bearer, as_sent, dialed, port_owner, claim };
        let pending = Pending { client, destination, body: None };
        Ok(Admission { gateway, session, ctx, pending, is_started: false, has_plugins: false })
    }
}

/// Looks up the request's host or public port among the configured domains and the agents' claims.
///
/// # Errors
/// If the client has reused a TLS connection for a host that only a TLS server name selects.
fn resolve_address<'h>(
    snapshot: &Snapshot,
    head: &'h RequestHeader,
    parsed: &'h ParsedHead,
) -> Result<Addressed<'h>, Failure> {
    let is_tcp = parsed.protocol() == Protocol::Tcp;
    let public = if is_tcp { head.extensions.get::<PublicEndpoint>() } else { None };
    let selector = match public {
        Some(public) => Selector::Public(&public.endpoint),
        None => parsed.selector(head),
    };

    let request = RequestHead { host: parsed.host(), headers: &head.headers, selector };
    let hosts = snapshot.reservations.load();
    let resolution = resolve(&snapshot.policies.domains, &**hosts, request);
    if resolution.is_for_tls_host(&**hosts) && exchange::tls_of(head).is_some() {
        return Err(Failure::Misdirected);
    }

    let claim = match public.and_then(|public| public.port) {
        Some(port) => hosts.claimed_port(port),
        None => request.host.and_then(|host| hosts.claimed_host(host)),
    };
    Ok(Addressed { selector, resolution, claim: claim.map(Box::new) })
}

/// Counts the client's connection against the tenant's share of the proxy port. Returns `None` if no share applies.
fn acquire_port_share(
    gateway: &Gateway,
    head: &RequestHeader,
    tenant: &Option<TenantId>,
) -> Result<Option<Arc<Share>>, Failure> {
    let tenancy = &gateway.router.tenancy;
    let Some(tenant) = tenancy.share_of(tenant) else { return Ok(None) };
    let Some(connection) = exchange::share_of(head) else { return Ok(None) };
    let share = connection.acquire(&tenancy.proxy_port, tenant, head.version);
    Ok(Some(share.ok_or(Failure::TooManyConnections)?))
}
