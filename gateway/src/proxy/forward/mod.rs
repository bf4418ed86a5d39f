//! Forwarding: sends a client's request to an upstream and relays the response, retrying where that is safe.
//!
//! The request body and the response move independently, so neither direction waits for the other.

mod attempt;
mod copy;
mod early_data;
mod error;
#[cfg(any(test, fuzzing))]
pub(super) mod fuzz;
pub(super) mod headers;
mod last_hop;
mod request_body;
mod response;
pub(super) mod response_body;
mod select;
mod send;
mod upgrade;
mod ws_frames;

use http::header::RANGE;
use piko_telemetry::traces::Recording;
use piko_tunnel::stream::timeout;
use piko_wire::framing::Framing;
use pingora_error::{Error, Result};
use pingora_proxy::Session;

use super::admitted::{Admitted, Fallbacks};
use super::context::RequestContext;
use super::gateway::Gateway;
use super::trace;
use crate::downstream::client::Client;
use crate::metrics::ShedReason;
use crate::route::InFlight;
use crate::route::dispatch::{Attempts, Dispatch, Failed, dispatch};
use crate::route::retry::{self, FailurePoint, RetryFacts, may_retry};
use crate::route::transport::{RequestSender, StreamError, Transport};
use attempt::Attempt;
use error::AttemptError;
use piko_policy::Failure;
use piko_policy::head::edit_headers;
use request_body::RequestBody;
use select::{acquire_permit, select_upstream};

/// A client request in the retry loop.
struct Forward<'a> {
    gateway: &'a Gateway,
    session: &'a mut Session,
    ctx: &'a mut Box<RequestContext>,
    client: Client,
    admitted: &'a mut Admitted,
    body: RequestBody,
    idempotent: bool,
    /// Another node refused an attempt because its tunnels are full.
    saw_overload: bool,
    /// A service may have received the request.
    maybe_processed: bool,
}

/// Completes when the whole response has been sent.
pub(super) async fn forward(
    gateway: &Gateway,
    session: &mut Session,
    ctx: &mut Box<RequestContext>,
    admitted: &mut Admitted,
) -> Result<()> {
    acquire_permit(gateway, ctx, admitted).await.map_err(Failure::into_error)?;
    let mut request = Forward {
        gateway,
        client: Client::of(&session.downstream_session)?,
        body: match admitted.body.take() {
            Some(body) => {
                RequestBody::buffered(body, ctx.policy.as_ref().and_then(|state| state.max_length()))
            }
            None => RequestBody::new(matches!(ctx.head.body, Framing::Absent | Framing::Length(0))),
        },
        maybe_processed: false,
        idempotent: session.req_header().method.is_idempotent(),
        saw_overload: false,
        session,
        ctx,
        admitted,
    };
    while let Err(error) = dispatch(&mut request).await {
        if request.drop_range() || request.fall_back(&error) {
            continue;
        }
        if Failure::of(&error) == Failure::TunnelOverloaded {
            gateway.metrics.proxy.shed(ShedReason::TunnelsFull);
        }
        return Err(error);
    }
    if !request.client.body_ended() {
        Box::pin(request.client.drain_body()).await;
    }
    Ok(())
}

impl Dispatch for Forward<'_> {
    type Error = Box<Error>;

    const MAX_ATTEMPTS: usize = retry::MAX_ATTEMPTS;

    fn attempts(&mut self) -> &mut Attempts {
        &mut self.ctx.attempts
    }

    fn retry_facts(&self) -> RetryFacts {
        RetryFacts {
            idempotent: self.idempotent,
            replayable: self.body.is_replayable(),
            attempts: self.ctx.attempts.count,
        }
    }

    async fn select(&mut self) -> Result<InFlight> {
        self.ctx.repeatable = self.idempotent && self.body.is_empty();
        if self.ctx.head.is_udp_flow() {
            self.admitted.route = self.gateway.router.flow_route(&self.admitted.route.endpoint);
        }
        select_upstream(self.gateway, self.ctx, &self.admitted.route).await.map_err(|failure| match failure {
            Failure::Unreachable if self.saw_overload => Failure::TunnelOverloaded.into_error(),
            failure => failure.into_error(),
        })
    }

    async fn attempt(
        &mut self,
        upstream: InFlight,
        transport: Transport,
        sender: Result<RequestSender, StreamError>,
    ) -> Result<(), Failed<Box<Error>>> {
        let gateway = self.gateway;
        let mut span = trace::attempt(self.ctx, upstream.target());
        let result = {
            // Pinned first, or `select!` would move the future and reserve room for it twice.
            let attempt = std::pin::pin!(self.run(upstream, transport, sender, span.as_ref()));
            tokio::select! {
                biased;
                result = attempt => result,
                // The service may have acted on the request, so it is not retried.
                () = gateway.abort_requests.cancelled() => Err(AttemptError::fatal(Failure::Draining)),
            }
        };
        let result = result.map_err(|error| match error {
            AttemptError::Client(error) => Failed { point: FailurePoint::ResponseStarted, error },
            AttemptError::Declined(point, _) => Failed { point, error: Failure::Unreachable.into_error() },
            AttemptError::Upstream(point, failure) => {
                span.iter_mut().for_each(|span| span.fail(failure.reply().code));
                self.saw_overload |= failure == Failure::TunnelOverloaded;
                Failed { point, error: failure.into_error() }
            }
        });
        result.inspect_err(|failed| self.maybe_processed |= !failed.point.is_unprocessed())
    }
}

impl Forward<'_> {
    /// Prepares a request for the whole body, if a plugin has refused a part of it.
    fn drop_range(&mut self) -> bool {
        let is_refused = self.ctx.plugins.as_ref().is_some_and(|plugins| plugins.wants_whole_body());
        if !is_refused
            || !self.ctx.repeatable
            || self.session.req_header_mut().remove_header(&RANGE).is_none()
        {
            return false;
        }
        self.ctx.attempts.excluded.pop();
        true
    }

    /// Moves on to the next fallback endpoint, if there is one and that is safe.
    fn fall_back(&mut self, error: &Error) -> bool {
        let failure = Failure::of(error);
        let is_upstream_failure = failure.reply().status.is_server_error() && failure != Failure::Draining;
        let is_safe = may_fall_back(
            &self.admitted.fallbacks,
            self.ctx,
            &self.body,
            self.idempotent || !self.maybe_processed,
        );
        if !is_upstream_failure || !is_safe {
            return false;
        }
        let ctx = &mut **self.ctx;
        let Some(next) = self.admitted.fallbacks.destinations.pop_front() else { return false };
        if let Some(state) = &mut ctx.policy {
            edit_headers(self.session.req_header_mut(), |headers| state.enter_fallback(headers));
            if !state.allows_length(self.body.bytes_read()) {
                return false;
            }
        }
        ctx.head.forget_port();
        self.admitted.route.endpoint = next.listener();
        (ctx.listener, ctx.endpoint) = (Some(next.listener()), Some(next.endpoint));
        (ctx.attempts, ctx.endpoint_metrics, ctx.gone) = (Attempts::default(), None, None);
        true
    }

    /// Runs one attempt. An error response that no retry can improve on is relayed to the client.
    async fn run(
        &mut self,
        upstream: InFlight,
        transport: Transport,
        sender: Result<RequestSender, StreamError>,
        span: Option<&Recording>,
    ) -> Result<(), AttemptError> {
        let Forward { gateway, client, admitted, body, idempotent, .. } = self;
        if std::mem::take(&mut self.ctx.expects_continue) {
            Box::pin(client.send_continue(gateway.keep_alive, gateway.timeouts.write))
                .await
                .map_err(AttemptError::Client)?;
        }
        let timeout = timeout::with(&self.session.req_header().headers, admitted.timeout);
        let (session, ctx) = (&mut *self.session, &mut *self.ctx);
        let mut attempt = Attempt {
            gateway,
            session,
            ctx,
            client,
            admitted,
            upstream,
            transport,
            timeout,
            probe_timeout: None,
            early_bytes: 0.into(),
        };
        attempt.probe_timeout =
            attempt.upstream.probe().filter(|_| attempt.ctx.repeatable && attempt.has_alternative());
        let (point, declined) = match send::run(&mut attempt, sender, body, span).await {
            Err(AttemptError::Declined(point, response)) => (point, response),
            Err(error @ AttemptError::Upstream(point, _))
                if attempt.has_sent_early_data() && !point.is_unprocessed() =>
            {
                body.forbid_replay();
                return Err(error);
            }
            result => return result,
        };
        let facts = RetryFacts {
            idempotent: *idempotent,
            replayable: body.is_replayable(),
            attempts: attempt.ctx.attempts.count,
        };
        let falls_back = declined.status().is_server_error()
            && may_fall_back(
                &attempt.admitted.fallbacks,
                attempt.ctx,
                body,
                *idempotent || point.is_unprocessed(),
            );
        let retries = may_retry(point, facts)
            && (attempt.has_alternative() || attempt.readmit_relay(point, !body.is_empty()));
        if falls_back || retries {
            return Err(AttemptError::Declined(point, declined));
        }
        Box::pin(body.discard_during(client, response::relay(&mut attempt, *declined))).await
    }
}

/// `harmless` means that sending the request again cannot duplicate its effects.
fn may_fall_back(fallbacks: &Fallbacks, ctx: &RequestContext, body: &RequestBody, harmless: bool) -> bool {
    !fallbacks.destinations.is_empty()
        && (harmless || fallbacks.any_method)
        && body.is_replayable()
        && ctx.first_byte.is_none()
}
