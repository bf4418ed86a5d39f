//! The operations of admission. [`super::lifecycle`] has their order.

mod endpoints;
pub(super) mod head;
mod page;

use http::Method;
use piko_body::BodyStream;
use piko_policy::head::edit_headers;
use piko_policy::{
    AsSent, Evaluation, Failure, PolicyRequest, RequestHead, ResolvedEndpoint, Selector, Stop, authorize,
    name_token_holder, resolve,
};
use piko_tunnel::boxed::boxed;
use piko_wire::framing::Framing;
use piko_wire::header_log::{Author, Edit, Recipient};
use piko_wire::{Protocol, RouteId, grpc};
use pingora_proxy::Session;
use smol_str::ToSmolStr as _;

use super::admitted::{Admitted, Identified, Pending, Progress};
use super::context::RequestContext;
use super::filter::wasm::authenticate::Authenticators;
use super::filter::{affinity, wasm};
use super::gateway::Gateway;
use super::{agent_token, views};
use crate::config::ResponseTimeouts;
use crate::downstream::exchange;
use crate::downstream::raw::PublicEndpoint;
use crate::route::preference::AgentPreference;

/// One request on its way to [`Admitted`].
pub(super) struct Admission<'a> {
    gateway: &'a Gateway,
    session: &'a mut Session,
    ctx: &'a mut RequestContext,
    pending: Pending,
    /// The policies have seen the request as the client sent it.
    is_started: bool,
    has_plugins: bool,
}

impl<'a> Admission<'a> {
    /// Resolves the tenant and endpoint, and verifies the token. That is then removed, since a plugin or service could
    /// reuse it on this port.
    pub(super) async fn identify(
        gateway: &'a Gateway,
        session: &'a mut Session,
        ctx: &'a mut RequestContext,
    ) -> Result<Admission<'a>, Failure> {
        let head = session.req_header();
        let snapshot = &gateway.snapshot;
        let is_tcp = ctx.head.protocol() == Protocol::Tcp;
        let public = if is_tcp { head.extensions.get::<PublicEndpoint>() } else { None };
        let selector = match public {
            Some(public) => Selector::Public(&public.endpoint),
            None => ctx.head.selector(head),
        };
        let request = RequestHead { host: ctx.head.host(), headers: &head.headers, selector };
        let (resolution, claim) = {
            let hosts = snapshot.reservations.load();
            let resolution = resolve(&snapshot.policies.domains, &**hosts, request);
            if resolution.is_for_tls_host(&**hosts) && exchange::tls_of(head).is_some() {
                return Err(Failure::Misdirected);
            }
            let claim = match public.and_then(|public| public.port) {
                Some(port) => hosts.claimed_port(port),
                None => request.host.and_then(|host| hosts.claimed_host(host)),
            };
            (resolution, claim.map(Box::new))
        };
        let admitted = match resolution.exempt() {
            Some(exempt) => Ok(exempt),
            None => snapshot.guards.clients.admit(&head.headers, resolution.tenant.as_ref()).await,
        };
        let admitted = snapshot.policies.restrict(selector, admitted);
        // The share is taken before policies and plugins, which may keep the connection waiting.
        let tenant = admitted.as_ref().map_or(&resolution.tenant, |admitted| &admitted.tenant);
        if let Some(tenant) = gateway.router.tenancy.share_of(tenant)
            && let Some(connection) = exchange::share_of(head)
        {
            let share = connection.acquire(&gateway.router.tenancy.proxy_port, tenant, head.version);
            ctx.port_share = Some(share.ok_or(Failure::TooManyConnections)?);
        }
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
        let head = session.req_header();
        let as_sent = AsSent::new(
            ctx.client_info.address.clone(),
            is_secure,
            snapshot.policies.has_logins().then_some(head),
        );
        if let Some(name) = &token.admitted.consumed_header {
            session.req_header_mut().remove_header(name);
        }
        let head = session.req_header();
        if agent_token::is_handshake(head) {
            let tenant = destination.as_ref().and_then(|destination| destination.endpoint.tenant.as_ref());
            if boxed(|| agent_token::is_present(snapshot, head, tenant)).await {
                ctx.has_agent_token = true;
                return Err(Failure::MissingEndpoint);
            }
        }
        let requested = || destination.as_ref().map(|destination| destination.endpoint.clone());
        let mut port_owner = None;
        if let Some(port) = port {
            port_owner = requested();
            ctx.head.destination = Some(Box::new(port));
        }
        if let Some(addr) = &ctx.head.destination {
            edit_headers(session.req_header_mut(), |headers| addr.write(headers));
        }
        let dialed = if is_tcp { requested() } else { None };
        let pending = Pending {
            client: Identified { token, bearer, as_sent, dialed, port_owner, claim },
            destination,
            body: None,
        };
        Ok(Admission { gateway, session, ctx, pending, is_started: false, has_plugins: false })
    }

    /// Continues with a request that has been restored to a checkpoint.
    pub(super) fn resume(
        gateway: &'a Gateway,
        session: &'a mut Session,
        ctx: &'a mut RequestContext,
        pending: Pending,
    ) -> Admission<'a> {
        Admission { gateway, session, ctx, pending, is_started: true, has_plugins: true }
    }

    /// Applies the header edits to the request, whether or not it has been admitted.
    pub(super) fn finish(&mut self) {
        if self.ctx.current.edits.may_change_view(Recipient::Service) {
            views::apply_edits(self.gateway, self.session, self.ctx);
        }
    }

    /// The body of a request that was not admitted.
    pub(super) fn into_body(self) -> Option<Box<BodyStream>> {
        self.pending.body
    }

    /// Runs the policy steps and follows the routes.
    pub(super) async fn run_policy(&mut self) -> Result<(), Stop> {
        if self.gateway.snapshot.policies.has_policies() { boxed(|| self.evaluate()).await } else { Ok(()) }
    }

    /// Runs the next plugins' request hooks.
    pub(super) async fn run_plugins(&mut self) -> Result<Progress, Stop> {
        let start = || self.gateway.snapshot.plugins.current().map(|chain| chain.start());
        let Some(exchange) = self.ctx.current.plugins.take().map(|exchange| *exchange).or_else(start) else {
            return Ok(Progress::Done);
        };
        self.has_plugins = true;
        boxed(|| wasm::request::run(self.gateway, exchange, self.session, self.ctx, &mut self.pending)).await
    }

    /// Checks that the request, as it is now, has passed every guard of the endpoint that will serve it.
    pub(super) fn authorize(&mut self) -> Result<Admitted, Failure> {
        let destination = self.pending.destination.take().ok_or(Failure::MissingEndpoint)?;
        if self.has_plugins {
            wasm::request::check_name(&destination, self.ctx)?;
        }
        authorize(
            &self.pending.client.token,
            self.ctx.current.policy.as_deref(),
            &destination,
            self.session.req_header(),
        )?;
        if self.tunnels_past_guard(&destination) {
            return Err(Failure::NotTcp);
        }
        if self.ctx.current.checkpoints.follows_attempt() {
            self.prepare_later_attempt(&destination)?;
        }
        let Admission { gateway, session, ctx, pending: Pending { client, body, .. }, .. } = self;
        if client.port_owner.as_ref() != Some(&destination.endpoint) {
            ctx.head.forget_port();
        }
        if let Some(state) = &ctx.current.policy {
            client.as_sent.renew_sessions(state);
        }
        if client.token.admitted.claims.is_some() {
            ctx.current.token_holder =
                name_token_holder(&client.token, ctx.current.policy.as_deref(), &mut ctx.current.edits);
        }
        let mut password = None;
        if ctx.reroutes.is_some() {
            password = ctx.current.edits.password_for_listener(&session.req_header().headers).cloned();
        }
        let policies = &gateway.snapshot.policies;
        let listener = destination.listener();
        let policy = policies.policy(&destination.endpoint);
        if let Some(by) = policy.affinity() {
            affinity::assign(by, &session.req_header().headers, ctx);
        }
        let in_flight = if destination.is_under_wildcard() {
            policies.policy(&listener).in_flight()
        } else {
            policy.in_flight()
        };
        ctx.current.endpoint = Some(destination.endpoint);
        ctx.current.listener = Some(listener.clone());
        let claim = client.claim.as_deref().filter(|(holder, _)| *holder == listener);
        if ctx.current.chosen_agent.is_some() || ctx.reroutes.is_some() || claim.is_some() {
            let claim = claim.map(|(_, claim)| claim.clone());
            let avoided =
                ctx.reroutes.as_ref().map(|reroutes| reroutes.tried_agents(&listener)).unwrap_or_default();
            ctx.current.upstreams.preference =
                AgentPreference { chosen: ctx.current.chosen_agent, avoided, claim }.into_option();
        }
        // An empty body that was only read must not gain a length.
        body.take_if(|body| matches!(ctx.head.body, Framing::Absent) && !body.is_transformed());
        if let Some(body) = body {
            let declared = if let Framing::Length(length) = ctx.head.body { Some(length) } else { None };
            ctx.head.body = body.length(declared).map_or(Framing::Open, Framing::Length);
        }
        let token = &mut client.token.admitted;
        Ok(Admitted {
            route: RouteId::new(listener, ctx.head.protocol()),
            timeouts: ResponseTimeouts::new(gateway.config().timeout, policy.timeout(), ctx.head.protocol()),
            in_flight,
            body: body.take(),
            as_sent: std::mem::take(&mut client.as_sent),
            password,
            token: token.claims.take().map(|claims| (claims, token.tenant.take())),
        })
    }

    /// Applies the rules that only a retry or a fallback has.
    fn prepare_later_attempt(&mut self, destination: &ResolvedEndpoint) -> Result<(), Failure> {
        let ctx = &mut *self.ctx;
        if !ctx.current.checkpoints.may_reach(&destination.endpoint.to_smolstr()) {
            return Err(Failure::NotPermitted);
        }
        // The protocol is checked now, while the fallback can still be skipped.
        if ctx.current.checkpoints.is_fallback() && !ctx.head.is_udp_flow() {
            self.gateway.router.check_protocol(&RouteId::new(destination.listener(), ctx.head.protocol()))?;
        }
        // The client's deadline is for the whole call. A plugin or a policy may have set one for each attempt.
        if let Some(left) = grpc::time_left(&self.session.req_header().headers, ctx.started.elapsed())
            && !ctx.current.edits.has_edit_of(&grpc::TIMEOUT)
        {
            ctx.current.edits.record(Author::Node, Edit::Set(grpc::TIMEOUT, grpc::timeout_value(left)));
        }
        // Some servers respond to these with 411 if a retry has left them without a length.
        let expects_body =
            matches!(self.session.req_header().method, Method::POST | Method::PUT | Method::PATCH);
        if expects_body && matches!(ctx.head.body, Framing::Absent) {
            ctx.head.body = Framing::Length(0);
        }
        Ok(())
    }

    async fn evaluate(&mut self) -> Result<(), Stop> {
        // An auth service must not see another endpoint's credentials either.
        if let Some(exchange) = &mut self.ctx.current.plugins {
            wasm::request::withhold(exchange, &mut self.ctx.current.edits, self.session, &self.pending)?;
        }
        let ctx = &mut *self.ctx;
        let Pending { client, destination, body } = &mut self.pending;
        let tls = exchange::tls_of(self.session.req_header()).cloned();
        let declared = if let Framing::Length(length) = ctx.head.body { Some(length) } else { None };
        let mut request = PolicyRequest {
            host: ctx.head.host().unwrap_or_default(),
            is_secure: client.as_sent.is_secure(),
            client: client.as_sent.client(),
            protocol: ctx.head.protocol(),
            certificates: tls.as_ref().map_or(&[], |tls| &tls.chain),
            body_length: declared.or(body.as_ref().map(|body| body.received())),
            token: &client.token,
            endpoints: self.gateway,
            head: self.session.req_header_mut(),
        };
        // The access log names the endpoint even if the request is denied.
        ctx.current.endpoint = destination.as_ref().map(|destination| destination.endpoint.clone());
        let state = ctx.current.policy.get_or_insert_default();
        let mut plugins = Authenticators {
            chain: &self.gateway.snapshot.plugins,
            exchange: &mut ctx.current.plugins,
            objector: None,
            tls: tls.as_ref(),
            token: client.bearer.as_deref(),
            generation: ctx.generation,
        };
        let mut evaluation =
            Evaluation::new(&self.gateway.snapshot.policies, &mut request, state, &mut ctx.current.edits)
                .with_plugins(&mut plugins);
        let evaluated = if !self.is_started {
            self.is_started = true;
            evaluation.start(destination.take()).await
        } else if let Some(chosen) = destination.take() {
            Box::pin(evaluation.resume(chosen)).await.map(Some)
        } else {
            Ok(None)
        };
        if evaluated.is_err() {
            ctx.current.plugin = plugins.objector;
        }
        *destination = evaluated?;
        Ok(())
    }

    /// Whether a plugin has sent a TCP connection from an endpoint with HTTP guards to a Go agent that may serve HTTP. The
    /// client could send that service requests that no guard has seen.
    fn tunnels_past_guard(&self, to: &ResolvedEndpoint) -> bool {
        let snapshot = &self.gateway.snapshot;
        let served = |endpoint| snapshot.policies.protocols(endpoint, snapshot.plugins.hooks_for(endpoint));
        self.pending.client.dialed.as_ref().is_some_and(|dialed| {
            *dialed != to.endpoint
                && self.gateway.router.serves_tcp_as_http(&to.listener())
                && served(dialed).http_guard.is_some()
                && !served(&to.endpoint).is_chosen
        })
    }
}
