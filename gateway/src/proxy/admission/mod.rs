//! The operations of admission. [`super::lifecycle`] has their order.

pub(super) mod head;
mod underscores;

use piko_policy::head::edit_headers;
use piko_policy::{
    AsSent, Evaluation, Failure, PolicyRequest, RequestHead, ResolvedEndpoint, Selector, Stop, authorize,
    resolve,
};
use piko_tunnel::boxed::boxed;
use piko_wire::framing::Framing;
use piko_wire::{EndpointKey, Protocol};
use pingora_proxy::Session;
use smol_str::ToSmolStr as _;

use super::admitted::{Admitted, Fallbacks, Pending};
use super::context::RequestContext;
use super::filter::{affinity, wasm};
use super::gateway::Gateway;
use crate::downstream::exchange;
use crate::downstream::raw::PublicEndpoint;

/// One request on its way to [`Admitted`].
pub(super) struct Admission<'a> {
    gateway: &'a Gateway,
    session: &'a mut Session,
    ctx: &'a mut RequestContext,
    pending: Pending,
    as_sent: AsSent,
    /// How many routes had forwarded the request when plugins last saw it. `None` until they have.
    routes_seen: Option<usize>,
    /// The endpoint of a TCP connection before the plugins.
    dialed: Option<EndpointKey>,
    /// The endpoint in a host of the form `PORT--NAME`. The port means nothing at another one.
    port_owner: Option<EndpointKey>,
}

impl<'a> Admission<'a> {
    /// Resolves the tenant and endpoint, and verifies the token. That is then removed, since a plugin or service could
    /// reuse it on this port.
    pub(super) async fn identify(
        gateway: &'a Gateway,
        session: &'a mut Session,
        ctx: &'a mut RequestContext,
    ) -> Result<Admission<'a>, Failure> {
        let (head, snapshot) = (session.req_header(), &gateway.snapshot);
        let selector = match (ctx.head.protocol() == Protocol::Tcp).then(|| head.extensions.get()) {
            Some(Some(PublicEndpoint(endpoint))) => Selector::Public(endpoint),
            _ => ctx.head.selector(head),
        };
        let request = RequestHead { host: ctx.head.host(), headers: &head.headers, selector };
        let resolution = {
            let hosts = snapshot.reservations.load();
            let resolution = resolve(&snapshot.policies.domains, &**hosts, request);
            if resolution.is_for_tls_host(&**hosts) && exchange::tls_of(head).is_some() {
                return Err(Failure::Misdirected);
            }
            resolution
        };
        let admitted = match resolution.exempt() {
            Some(exempt) => Ok(exempt),
            None => snapshot.guards.clients.admit(&head.headers, resolution.tenant.as_ref()).await,
        };
        let admitted = snapshot.policies.restrict(selector, admitted);
        let bound = resolution.bind(admitted, snapshot.policies.has_policies(), &*gateway.router);
        if bound.is_err() && snapshot.plugins.current().is_some() {
            ctx.requested = resolution.requested(&*gateway.router).map(|endpoint| endpoint.to_smolstr());
        }
        let port = resolution.port;
        let (token, destination) = bound?;
        let is_secure = ctx.client_info.is_secure(&head.headers);
        let as_sent =
            AsSent::new(ctx.client_info.address(), is_secure, snapshot.policies.has_logins().then_some(head));
        if let Some(name) = &token.admitted.consumed_header {
            session.req_header_mut().remove_header(name);
        }
        let port_owner =
            port.as_ref().and(destination.as_ref()).map(|destination| destination.endpoint.clone());
        if let Some(port) = port {
            ctx.head.destination = Some(Box::new(port));
        }
        if let Some(addr) = &ctx.head.destination {
            edit_headers(session.req_header_mut(), |headers| addr.write(headers));
        }
        let pending = Pending { token, destination, body: None, fallbacks: Fallbacks::default() };
        Ok(Admission { gateway, session, ctx, pending, as_sent, routes_seen: None, dialed: None, port_owner })
    }

    /// Runs the policy steps and follows the routes.
    pub(super) async fn run_policy(&mut self) -> Result<(), Stop> {
        if self.gateway.snapshot.policies.has_policies() { boxed(|| self.evaluate()).await } else { Ok(()) }
    }

    /// Runs the request hooks of the plugins that have not seen the request. Returns whether they have changed anything
    /// that a policy depends on.
    pub(super) async fn run_plugins(&mut self) -> Result<bool, Stop> {
        let exchange = match self.routes_seen {
            None => self.gateway.snapshot.plugins.current().map(|chain| chain.start()),
            Some(seen) if seen < self.ctx.via().len() => self.ctx.plugins.take().map(|exchange| *exchange),
            Some(_) => None,
        };
        let Some(exchange) = exchange else { return Ok(false) };
        if self.ctx.head.protocol() == Protocol::Tcp && self.routes_seen.is_none() {
            self.dialed = self.pending.destination.as_ref().map(|destination| destination.endpoint.clone());
        }
        self.routes_seen = Some(self.ctx.via().len());
        boxed(|| wasm::request::run(self.gateway, exchange, self.session, self.ctx, &mut self.pending)).await
    }

    /// Checks that the request, as it is now, has passed every guard of the endpoint that will serve it.
    pub(super) fn authorize(mut self) -> Result<Admitted, Failure> {
        let destination = self.pending.destination.take().ok_or(Failure::MissingEndpoint)?;
        let Pending { token, fallbacks, .. } = &self.pending;
        let state = self.ctx.policy.as_deref();
        authorize(token, state, &destination, self.session.req_header())?;
        // With policies, the fallbacks that are not permitted are gone.
        let has_forbidden_fallback =
            state.is_none() && !fallbacks.destinations.iter().all(|next| token.permits(next));
        if has_forbidden_fallback || self.skips_plugin(&destination) {
            return Err(Failure::NotPermitted);
        }
        if self.port_owner.as_ref() != Some(&destination.endpoint) {
            self.ctx.head.forget_port();
        }
        if std::iter::once(&destination)
            .chain(&fallbacks.destinations)
            .any(|next| self.tunnels_past_guard(next))
        {
            return Err(Failure::NotTcp);
        }
        let Admission { gateway, session, ctx, pending, mut as_sent, .. } = self;
        ctx.policy.iter().for_each(|state| as_sent.renew_sessions(state));
        let (policies, listener) = (&gateway.snapshot.policies, destination.listener());
        let policy = policies.policy(&destination.endpoint);
        if let Some(by) = policy.affinity() {
            affinity::assign(by, &session.req_header().headers, ctx);
        }
        let in_flight = match destination.is_under_wildcard() {
            true => policies.policy(&listener).in_flight(),
            false => policy.in_flight(),
        };
        (ctx.endpoint, ctx.listener) = (Some(destination.endpoint), Some(listener.clone()));
        if let Some(body) = &pending.body {
            let declared = if let Framing::Length(length) = ctx.head.body { Some(length) } else { None };
            ctx.head.body = body.length(declared).map_or(Framing::Open, Framing::Length);
        }
        Ok(Admitted {
            route: piko_wire::RouteId::new(listener, ctx.head.protocol()),
            timeout: policy.timeout().unwrap_or(gateway.config().timeout).limit(),
            in_flight,
            body: pending.body,
            fallbacks: pending.fallbacks,
            as_sent,
            token: pending.token.admitted.claims.zip(Some(pending.token.admitted.tenant)),
        })
    }

    async fn evaluate(&mut self) -> Result<(), Stop> {
        let (ctx, Pending { token, destination, body, fallbacks }) = (&mut *self.ctx, &mut self.pending);
        let tls = exchange::tls_of(self.session.req_header()).cloned();
        let declared = if let Framing::Length(length) = ctx.head.body { Some(length) } else { None };
        let mut request = PolicyRequest {
            host: ctx.head.host().unwrap_or_default(),
            is_secure: self.as_sent.is_secure(),
            client: ctx.client_info.address(),
            protocol: ctx.head.protocol(),
            certificates: tls.as_ref().map_or(&[], |tls| &tls.chain),
            body_length: declared.or(body.as_ref().map(|body| body.received())),
            token,
            endpoints: &*self.gateway.router,
            head: self.session.req_header_mut(),
        };
        // For the access log of a request that is denied.
        ctx.endpoint = destination.as_ref().map(|destination| destination.endpoint.clone());
        let state = ctx.policy.get_or_insert_default();
        let mut evaluation = Evaluation::new(&self.gateway.snapshot.policies, &mut request, state);
        *destination = match destination.take() {
            Some(chosen) if self.routes_seen.is_some() => Some(Box::pin(evaluation.resume(chosen)).await?),
            requested => evaluation.start(requested).await?,
        };
        for fallback in std::mem::take(&mut fallbacks.destinations) {
            if Box::pin(evaluation.allows_fallback(&fallback)).await {
                fallbacks.destinations.push_back(fallback);
            }
        }
        Ok(())
    }

    /// Whether routes have taken the request, after the last round of plugins, to an endpoint that another plugin guards.
    fn skips_plugin(&self, destination: &ResolvedEndpoint) -> bool {
        let (Some(seen), Some(plugins)) = (self.routes_seen, &self.ctx.plugins) else { return false };
        let via = &self.ctx.via()[seen..];
        !via.is_empty()
            && via.iter().chain([&destination.endpoint.to_smolstr()]).any(|name| plugins.skips_guard_of(name))
    }

    /// Whether a plugin has sent a TCP connection from an endpoint with HTTP guards to a Go agent that may serve HTTP. The
    /// client could send that service requests that no guard has seen.
    fn tunnels_past_guard(&self, to: &ResolvedEndpoint) -> bool {
        let snapshot = &self.gateway.snapshot;
        let served = |endpoint| snapshot.policies.protocols(endpoint, snapshot.plugins.hooks_for(endpoint));
        self.dialed.as_ref().is_some_and(|dialed| {
            *dialed != to.endpoint
                && self.gateway.router.serves_tcp_as_http(&to.listener())
                && served(dialed).http_guard.is_some()
                && !served(&to.endpoint).is_chosen
        })
    }
}
