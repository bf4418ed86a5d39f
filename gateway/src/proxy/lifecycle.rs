//! The request lifecycle: our implementation of Pingora's [`ProxyHttp`], in the order that its phases run.
//!
//! | Phase | Called by | Work |
//! |---|---|---|
//! | `early_request_filter` | Pingora | client address, request ID, head parsed once |
//! | `request_filter` | Pingora | [`admit`] |
//! | `proxy_upstream_filter` | Pingora | [`forward`], and [`admit`] again for each retry or fallback |
//! | `upstream_request_filter` | [`forward`], per upstream | `Forwarded`, `X-Forwarded-*`, `headers.request` |
//! | `response_filter` | [`forward`] | the node's headers, plugins, CORS, `headers.response`, affinity cookie |
//! | `fail_to_proxy` | Pingora | local error response |
//! | `logging` | Pingora | metrics, access log, trace, the plugins' `on-complete` |
//!
//! [`forward`] takes the place of Pingora's upstream loop: it selects the upstream and calls the middle phases. The
//! comment on `upstream_peer` gives the reasons, and docs/internals/request.md describes the whole path.

use std::pin::pin;

use async_trait::async_trait;
use http::{StatusCode, header};
use piko_policy::head::edit_headers;
use piko_policy::{Failure, Stop};
use piko_tunnel::boxed::boxed;
use piko_wire::failure::{AgentFailure, LOGIN_REQUIRED};
use piko_wire::{Protocol, TenantId, headers};
use pingora_core::upstreams::peer::HttpPeer;
use pingora_error::{Error, Result};
use pingora_http::{RequestHeader, ResponseHeader};
use pingora_proxy::{FailToProxy, ProxyHttp, Session};
use tracing::debug;

use super::admission::{Admission, head};
use super::admitted::{Admitted, Progress, VerifiedToken};
use super::context::RequestContext;
use super::filter::{request_id, server_timing, wasm};
use super::forward::Forward;
use super::gateway::Gateway;
use super::local_reply::LocalReply;
use super::readmission::Rerouted;
use super::telemetry::{access_log, trace};
use super::{distrust, grpc_error, reply};
use crate::downstream::client::Client;
use crate::downstream::head::connection;
use crate::downstream::head::forwarded::{self, ClientInfo};

/// The size limit of the forwarding future, which is allocated for every request. Rare paths box their own futures.
const MAX_FORWARD_FUTURE: usize = 7 << 10;

/// Decides whether a request is served, and by which endpoint. A retry or a fallback comes here again, from its
/// checkpoint. The policy steps are listed, in order, in crates/policy/src/steps/mod.rs.
async fn admit(request: &mut Admission<'_>) -> Result<Admitted, Stop> {
    loop {
        // The steps and routes are skipped if they have already allowed this endpoint, path and method.
        request.run_policy().await?;
        // A plugin runs once if it matches any endpoint that the request has been at. The plugins pause whenever one of
        // them makes a change that the policies must check. A retry or a fallback runs those after its checkpoint
        // again.
        if request.run_plugins().await? == Progress::Done {
            // No reroute follows, so the endpoint that is authorized is the endpoint that is served.
            return Ok(request.authorize()?);
        }
    }
}

/// Forwards an admitted request, and follows its retries and fallbacks. Completes when the whole response has been
/// sent.
async fn forward(
    gateway: &Gateway,
    session: &mut Session,
    ctx: &mut Box<RequestContext>,
    admitted: &mut Admitted,
    token: Option<&VerifiedToken>,
) -> Result<()> {
    let mut request = Forward::new(gateway, session, ctx, admitted)?;
    loop {
        let sent = if needs_withdrawal_watch(request.ctx, token) {
            boxed(|| send_while_authorized(&mut request, token)).await.map_err(Failure::into_error)?
        } else {
            request.send().await
        };
        let Err(error) = sent else { break };
        if request.ctx.reroutes.is_none() {
            return Err(error);
        }
        // A fallback or a plugin's retry restores a checkpoint, and is admitted from there.
        let rerouted = boxed(|| request.reroute(error, |restored| Box::pin(admit(restored)))).await?;
        if let Rerouted::Responded = rerouted {
            break;
        }
    }

    if !request.client.body_ended() {
        Box::pin(request.client.drain_body()).await;
    }
    Ok(())
}

/// Whether a password, a certificate or a second tenant has admitted the current attempt. A reload can withdraw those
/// while the client's token stays valid.
fn needs_withdrawal_watch(ctx: &RequestContext, token: Option<&VerifiedToken>) -> bool {
    token.is_some_and(|token| other_tenant(ctx, token).is_some())
        || ctx.current.policy.as_ref().is_some_and(|state| !state.file_credentials().is_empty())
}

/// Returns the tenant to which a route or a plugin has led, if the token permits it but was verified for another one.
/// That tenant can withdraw the token's access too.
fn other_tenant<'c>(ctx: &'c RequestContext, token: &VerifiedToken) -> Option<&'c TenantId> {
    let tenant = ctx.current.listener.as_ref()?.tenant.as_ref()?;
    if Some(tenant) == token.tenant.as_ref() || !token.claims.allows_tenant(Some(tenant)) {
        return None;
    }
    Some(tenant)
}

/// Sends an attempt that [`needs_withdrawal_watch`]. The outer error means that its access was withdrawn, so no
/// fallback may follow.
async fn send_while_authorized(
    request: &mut Forward<'_>,
    token: Option<&VerifiedToken>,
) -> Result<Result<()>, Failure> {
    let gateway = request.gateway;
    let tenant = token.and_then(|token| other_tenant(request.ctx, token)).cloned();
    let token = token.zip(tenant.as_ref());
    let token = token.map(|(token, tenant)| gateway.admitted_token(&token.claims, Some(tenant)));
    let policy_credentials = match &request.ctx.current.policy {
        Some(state) => state.file_credentials().to_vec(),
        None => Vec::new(),
    };
    gateway.while_authorized(token, &policy_credentials, request.send()).await
}

#[async_trait]
impl ProxyHttp for Gateway {
    // The context is boxed because Pingora's request future holds it twice, and is moved before it starts.
    type CTX = Box<RequestContext>;

    fn new_ctx(&self) -> Self::CTX {
        Box::new(RequestContext::new(self.snapshot.guards.tenants.generation))
    }

    /// Identifies the client, gives the request its ID and its span, and parses the head.
    async fn early_request_filter(&self, session: &mut Session, ctx: &mut Self::CTX) -> Result<()> {
        ctx.in_flight = Some(self.metrics.proxy.enter());
        let peer = forwarded::client(session);
        let scheme = forwarded::scheme(session);
        ctx.client_info =
            ClientInfo::from_request(session.req_header_mut(), peer, scheme, &self.snapshot.trusted_proxies);
        head::prepare_connection(self, session, ctx)?;

        // From here on, `Connection` cannot nominate a header that this node adds.
        head::strip_connection_options(session.req_header_mut())?;
        request_id::assign(self.config().request_id, session.req_header_mut())?;
        trace::start(&self.traces, session, ctx)?;
        head::parse_head(self, session, ctx).map_err(Failure::into_error)
    }

    /// Runs admission, including the plugins. Returns `true` if a policy or a plugin has responded.
    async fn request_filter(&self, session: &mut Session, ctx: &mut Self::CTX) -> Result<bool> {
        let client = Client::of(&session.downstream_session)?;
        let mut has_left = false;

        let mut request = Admission::identify(self, session, ctx).await.map_err(Failure::into_error)?;
        // Admission can wait out an outage of its auth service. It is not canceled when the client leaves, so that a
        // failed login still counts.
        let admitted = client.watch_during(pin!(admit(&mut request)), &mut has_left).await;
        request.finish();

        match admitted {
            Ok(_) if has_left => return Err(Failure::ClientClosed.into_error()),
            Ok(admitted) => ctx.admitted = Some(admitted),
            Err(Stop::Fail(failure)) => return Err(failure.into_error()),
            Err(Stop::Respond(response)) => {
                Box::pin(reply::send(self, session, ctx, LocalReply::framed(*response)?)).await?
            }
        }
        Ok(ctx.admitted.is_none())
    }

    /// Forwards the request and relays the response. Returns `false`, so that Pingora skips its own upstream loop.
    async fn proxy_upstream_filter(&self, session: &mut Session, ctx: &mut Self::CTX) -> Result<bool> {
        let mut admitted = ctx.admitted.take().ok_or_else(|| Failure::Internal.into_error())?;
        ctx.connection = connection::observe_request(session.req_header());
        let token = admitted.token.take();
        let is_udp_flow = ctx.head.is_udp_flow();

        let forwarding = boxed(|| forward(self, session, ctx, &mut admitted, token.as_ref()));
        debug_assert!(size_of_val(&*forwarding) <= MAX_FORWARD_FUTURE, "{}", size_of_val(&*forwarding));
        let forwarding = async {
            // Shutdown waits for tracked streams, but a UDP flow has no end to wait for.
            if is_udp_flow {
                return forwarding.await;
            }
            self.streams.track(forwarding).await.unwrap_or_else(|| Err(Failure::Draining.into_error()))
        };

        match &token {
            Some(token) => boxed(|| {
                let token = self.admitted_token(&token.claims, token.tenant.as_ref());
                self.while_authorized(Some(token), &[], forwarding)
            })
            .await
            .map_err(Failure::into_error)??,
            None => forwarding.await?,
        }
        Ok(false)
    }

    /// Pingora never calls this, because `proxy_upstream_filter` has already forwarded the request.
    ///
    /// A peer with its own transport could lead to a tunnel, but Pingora's upstream loop would drop request trailers.
    /// The supported transports would also lose response trailers, which gRPC needs, or upgrades and informational
    /// responses. A custom connector keeps those, but its API is unsupported, it stops relaying the response while an
    /// upload is blocked, and it took more CPU time per request when we measured it.
    ///
    /// See "Why Piko forwards requests itself" in docs/internals/request.md.
    async fn upstream_peer(&self, _: &mut Session, _: &mut Self::CTX) -> Result<Box<HttpPeer>> {
        Err(Failure::Internal.into_error())
    }

    /// Adds the forwarding headers and the policies' edits to the request that one upstream gets.
    async fn upstream_request_filter(
        &self,
        _: &mut Session,
        request: &mut RequestHeader,
        ctx: &mut Self::CTX,
    ) -> Result<()> {
        edit_headers(request, |headers| {
            ctx.client_info.set_forwarded_headers(headers, ctx.head.host(), ctx.connection.as_deref());
            if ctx.head.protocol() == Protocol::Tcp {
                ctx.client_info.set_real_ip(headers);
            }
            if let Some(state) = &ctx.current.policy {
                ctx.current.edits.apply_policy_edits(headers);
                state.restore_echoed_values(headers);
            }
        });
        Ok(())
    }

    /// Edits the head of an upstream's response, and runs the plugins' response hooks.
    async fn response_filter(
        &self,
        session: &mut Session,
        response: &mut ResponseHeader,
        ctx: &mut Self::CTX,
    ) -> Result<()> {
        let config = self.config();
        let request = session.req_header();
        if let Some(state) = &ctx.current.policy {
            state.restore_prefix(response, ctx.head.host().unwrap_or_default());
        }
        if config.server_timing {
            server_timing::report(response, ctx)?;
        }
        request_id::echo(config.request_id, request, response)?;
        match &ctx.current.plugins {
            Some(plugins) if plugins.wants_response() => boxed(|| wasm::response::run(response, ctx)).await?,
            Some(plugins) => wasm::response::apply(plugins.response_edits(), response)?,
            None => {}
        }
        if let Some(state) = &ctx.current.policy {
            state.edit_response(&request.headers, response)?;
        }

        // The cookie comes last, so that nothing can remove it.
        if let Some(cookie) = ctx.current.affinity_cookie.take() {
            response.append_header(header::SET_COOKIE, cookie)?;
        }
        Ok(())
    }

    /// Sends the node's error response, or aborts a response that has already started.
    async fn fail_to_proxy(&self, session: &mut Session, error: &Error, ctx: &mut Self::CTX) -> FailToProxy {
        let failure = Failure::of(error);
        debug!(error = %error, endpoint = ctx.current.endpoint.as_ref().map(tracing::field::display), "request failed");
        ctx.failure = Some(failure);
        let reply = failure.reply();
        self.metrics.proxy.errors.with_label_values(&[reply.code]).inc();

        let aborted = FailToProxy { error_code: 0, can_reuse_downstream: false };
        if response_head(session).is_some() {
            // A response that has started can only be aborted.
            match Client::of(&session.downstream_session) {
                Ok(client) => match failure {
                    Failure::Draining | Failure::Denied(_) | Failure::AccessDenied => client.cancel(),
                    _ => client.abort_response().await,
                },
                Err(_) => session.downstream_session.shutdown().await,
            }
            return aborted;
        }
        if failure.is_client_error() {
            return aborted;
        }

        if failure.ends_connection()
            && let Ok(client) = Client::of(&session.downstream_session)
        {
            client.set_keep_alive(false);
        }

        // If plugins were offered a retry of this error, their `on-local-response` has already edited the response.
        let edited = ctx.reroutes.as_mut().and_then(|reroutes| reroutes.last_response.reply.take());
        let Ok(response) = edited.map_or_else(|| reply::for_failure(self, failure, session, ctx), Ok) else {
            return aborted;
        };
        if reply::send(self, session, ctx, response).await.is_err() {
            return aborted;
        }
        FailToProxy { error_code: reply.status.as_u16(), can_reuse_downstream: true }
    }

    fn suppress_error_log(&self, _: &Session, _: &Self::CTX, _: &Error) -> bool {
        true // The access log has the error code.
    }

    /// Records the finished request, and releases what it holds.
    async fn logging(&self, session: &mut Session, _: Option<&Error>, ctx: &mut Self::CTX) {
        let status = response_head(session).map_or(0, |head| grpc_error::logged_status(head).as_u16());
        let elapsed = ctx.started.elapsed();
        let received = session.body_bytes_read();
        let sent = session.body_bytes_sent();
        self.metrics.proxy.observe(&session.req_header().method, status, elapsed, ctx.request_size, sent);

        let code = match ctx.failure {
            Some(failure) => Some(failure.reply().code),
            None => agent_error_code(session),
        };
        // `fail_to_proxy` has counted the node's own errors.
        if ctx.failure.is_none()
            && let Some(code) = code
        {
            self.metrics.proxy.errors.with_label_values(&[code]).inc();
        }
        let mut endpoint_metrics = ctx.current.endpoint_metrics.take();
        if endpoint_metrics.is_none()
            && let Some(listener) = &ctx.current.listener
        {
            endpoint_metrics = self.metrics.endpoints.enter_known(listener);
        }
        if let Some(endpoint) = endpoint_metrics {
            if let Some(code) = code {
                endpoint.record_error(code);
            }
            endpoint.done(status, elapsed, received, sent);
        }

        if let Some(plugins) = &mut ctx.current.plugins {
            plugins.collect_state();
        }
        distrust::log(ctx);
        access_log::log(&self.access_log, session, ctx, status, code, elapsed);
        trace::finish(session, ctx, status, code);
        wasm::complete(session, ctx, response_head(session), code);

        ctx.current.permit = None;
        ctx.in_flight = None;
    }
}

/// The final response head, once it has been sent.
fn response_head(session: &Session) -> Option<&ResponseHeader> {
    let written = session.downstream_session.response_written();
    written.filter(|head| !head.status.is_informational() || head.status == StatusCode::SWITCHING_PROTOCOLS)
}

/// The error code of a response that the agent generated in place of its service.
fn agent_error_code(session: &Session) -> Option<&'static str> {
    let code = response_head(session)?.headers.get(headers::ERROR)?;
    match AgentFailure::of(code.as_bytes()) {
        Some(failure) => Some(failure.row().code),
        None if code == LOGIN_REQUIRED.code => Some(LOGIN_REQUIRED.code),
        None => None,
    }
}
