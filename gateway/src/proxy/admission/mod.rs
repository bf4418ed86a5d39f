//! The operations of admission. [`super::lifecycle`] has their order.
//!
//! [`head`] checks the request head first. [`identify`] then finds the tenant, the endpoint and the token, and [`page`]
//! restricts a request that another endpoint's page has caused. The methods of [`Admission`] here run the policies and
//! the plugins, and authorize the result. [`endpoints`] lets the policies query the cluster.

mod endpoints;
pub(super) mod head;
mod identify;
mod page;

use http::Method;
use piko_body::BodyStream;
use piko_policy::{Evaluation, Failure, PolicyRequest, ResolvedEndpoint, Stop, authorize, name_token_holder};
use piko_tunnel::boxed::boxed;
use piko_wire::framing::Framing;
use piko_wire::header_log::{Author, Edit, Recipient};
use piko_wire::{EndpointKey, RouteId, grpc};
use pingora_proxy::Session;
use smol_str::ToSmolStr as _;

use super::admitted::{Admitted, Identified, Pending, Progress, VerifiedToken};
use super::context::RequestContext;
use super::filter::wasm::authenticate::Authenticators;
use super::filter::{affinity, wasm};
use super::gateway::Gateway;
use super::views;
use crate::config::ResponseTimeouts;
use crate::downstream::exchange;
use crate::route::preference::AgentPreference;

/// One request on its way to [`Admitted`].
pub(super) struct Admission<'a> {
    gateway: &'a Gateway,
    session: &'a mut Session,
    ctx: &'a mut RequestContext,
    pending: Pending,
    /// Whether the policies have seen the request as the client sent it.
    is_started: bool,
    /// Whether a chain of plugins has handled the request.
    has_plugins: bool,
}

impl<'a> Admission<'a> {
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
        if !self.gateway.snapshot.policies.has_policies() {
            return Ok(());
        }
        boxed(|| self.evaluate()).await
    }

    /// Runs the next plugins' request hooks.
    pub(super) async fn run_plugins(&mut self) -> Result<Progress, Stop> {
        let exchange = match self.ctx.current.plugins.take() {
            Some(exchange) => *exchange,
            None => match self.gateway.snapshot.plugins.current() {
                Some(chain) => chain.start(),
                None => return Ok(Progress::Done),
            },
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
        Ok(self.prepare_forwarding(destination))
    }

    /// Gathers what forwarding needs to send an authorized request to `destination`.
    fn prepare_forwarding(&mut self, destination: ResolvedEndpoint) -> Admitted {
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
        set_agent_preference(client, &listener, ctx);
        reframe_body(body, &mut ctx.head.body);

        let token = &mut client.token.admitted;
        Admitted {
            route: RouteId::new(listener, ctx.head.protocol()),
            timeouts: ResponseTimeouts::new(gateway.config().timeout, policy.timeout(), ctx.head.protocol()),
            in_flight,
            body: body.take(),
            as_sent: std::mem::take(&mut client.as_sent),
            password,
            token: token.claims.take().map(|claims| VerifiedToken { claims, tenant: token.tenant.take() }),
        }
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

    /// Evaluates the policies from the start, or from the endpoint at which the plugins have left the request.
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

    /// Whether a plugin has sent a TCP connection from an endpoint with HTTP guards to a Go agent that may serve HTTP.
    /// The client could send that service requests that no guard has seen.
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

/// Steers the selection among the listener's agents, if a plugin has chosen one, an earlier attempt has tried some, or
/// the request came to a host or port that an agent has claimed.
fn set_agent_preference(client: &Identified, listener: &EndpointKey, ctx: &mut RequestContext) {
    let claim = match client.claim.as_deref() {
        Some((holder, claim)) if holder == listener => Some(claim.clone()),
        _ => None,
    };
    let chosen = ctx.current.chosen_agent;
    if chosen.is_none() && ctx.reroutes.is_none() && claim.is_none() {
        return;
    }
    let avoided = ctx.reroutes.as_ref().map(|reroutes| reroutes.tried_agents(listener)).unwrap_or_default();
    ctx.current.upstreams.preference = AgentPreference { chosen, avoided, claim }.into_option();
}

/// Makes the request's framing match a body that plugins have read or edited.
fn reframe_body(body: &mut Option<Box<BodyStream>>, framing: &mut Framing) {
    let Some(stream) = body else { return };
    // An empty body that was only read must not gain a length.
    if matches!(framing, Framing::Absent) && !stream.is_transformed() {
        *body = None;
        return;
    }
    let declared = if let Framing::Length(length) = *framing { Some(length) } else { None };
    *framing = stream.length(declared).map_or(Framing::Open, Framing::Length);
}
