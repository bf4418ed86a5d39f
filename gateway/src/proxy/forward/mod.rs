//! Forwarding: sends a client's request to an upstream and relays the response, retrying where that is safe.
//!
//! The request body and the response move independently, so neither direction waits for the other.
//!
//! Most broken connections are never seen here, because the tunnel resumes on a new one and its streams continue. Only
//! idempotent requests move to another upstream meanwhile. Any other attempt fails only if the tunnel's session closes.
//!
//! Start at [`Forward::send`], which runs the retry loop of [`crate::route::dispatch`]. Each iteration takes these
//! steps:
//!
//! 1. [`select`] waits for an upstream.
//! 2. [`send`] builds the head with [`headers`], applies the listener's policy in [`last_hop`], and opens the stream.
//! 3. [`request_body`] uploads the body, while [`attempt`] waits for the response head. [`duplex`] drives both.
//! 4. [`response`] filters the head and [`copy`] relays the body. An accepted [`upgrade`] is copied in both directions.

mod attempt;
mod copy;
mod duplex;
mod early_data;
mod error;
#[cfg(any(test, fuzzing))]
pub(super) mod fuzz;
pub(super) mod headers;
mod last_hop;
mod password;
pub(super) mod request_body;
mod response;
mod select;
mod send;
mod upgrade;
mod ws_frames;

use std::pin::pin;

use http::Response;
use http::header::RANGE;
use piko_policy::Failure;
use piko_telemetry::traces::Recording;
use piko_tunnel::boxed::boxed;
use piko_tunnel::stream::receive::Receiver;
use piko_tunnel::stream::timeout;
use pingora_error::{Error, Result};
use pingora_proxy::Session;

use super::admitted::Admitted;
use super::context::RequestContext;
use super::gateway::Gateway;
use super::telemetry::trace;
use crate::downstream::client::Client;
use crate::metrics::ShedReason;
use crate::route::InFlight;
use crate::route::dispatch::{Attempts, Dispatch, Failed, dispatch};
use crate::route::retry::{self, FailurePoint, RetryFacts, may_retry};
use crate::route::transport::{RequestSender, StreamError, Transport};
use attempt::Attempt;
use error::AttemptError;
use request_body::RequestBody;
use select::{acquire_permit, select_upstream};

/// A client request in the retry loop.
pub(super) struct Forward<'a> {
    pub(super) gateway: &'a Gateway,
    pub(super) session: &'a mut Session,
    pub(super) ctx: &'a mut Box<RequestContext>,
    pub(super) client: Client,
    pub(super) admitted: &'a mut Admitted,
    pub(super) body: RequestBody,
    /// Whether the request's method is idempotent.
    idempotent: bool,
    /// Whether another node has refused an attempt because its tunnels are full.
    saw_overload: bool,
    /// Whether a service may have received the request.
    maybe_processed: bool,
    /// Whether the client disconnected while a retry or a fallback was being decided or admitted.
    pub(super) has_client_left: bool,
    pub(super) held: Option<Box<Held>>,
}

/// An error response, which the client gets unless a fallback is admitted.
pub(super) struct Held {
    upstream: InFlight,
    transport: Transport,
    pub(super) response: Response<Receiver>,
}

impl<'a> Forward<'a> {
    pub(super) fn new(
        gateway: &'a Gateway,
        session: &'a mut Session,
        ctx: &'a mut Box<RequestContext>,
        admitted: &'a mut Admitted,
    ) -> Result<Forward<'a>> {
        Ok(Forward {
            gateway,
            client: Client::of(&session.downstream_session)?,
            body: RequestBody::of(admitted.body.take(), ctx),
            maybe_processed: false,
            idempotent: session.req_header().method.is_idempotent(),
            saw_overload: false,
            has_client_left: false,
            held: None,
            session,
            ctx,
            admitted,
        })
    }

    /// Tries the upstreams of the admitted endpoint. Succeeds when the whole response has been sent.
    pub(super) async fn send(&mut self) -> Result<()> {
        if self.has_client_left {
            return Err(Failure::ClientClosed.into_error());
        }
        acquire_permit(self.gateway, self.ctx, &self.client, self.admitted)
            .await
            .map_err(Failure::into_error)?;

        while let Err(error) = dispatch(self).await {
            if self.drop_range() {
                continue;
            }
            if matches!(Failure::of(&error), Failure::TunnelOverloaded | Failure::LinkOverloaded) {
                self.gateway.metrics.proxy.shed(ShedReason::TunnelsFull);
            }
            return Err(error);
        }
        Ok(())
    }
}

impl Dispatch for Forward<'_> {
    type Error = Box<Error>;

    const MAX_ATTEMPTS: usize = retry::MAX_ATTEMPTS;

    fn attempts(&mut self) -> &mut Attempts {
        &mut self.ctx.current.upstreams
    }

    fn retry_facts(&self) -> RetryFacts {
        RetryFacts {
            idempotent: self.idempotent,
            replayable: self.body.is_replayable(),
            attempts: self.ctx.current.upstreams.count,
        }
    }

    async fn select(&mut self) -> Result<InFlight> {
        self.ctx.repeatable = self.idempotent && self.body.is_empty();
        if self.ctx.head.is_udp_flow() {
            self.admitted.route = self.gateway.router.flow_route(&self.admitted.route.endpoint);
        }
        select_upstream(self.gateway, self.ctx, &self.client, &self.admitted.route).await.map_err(|failure| {
            match failure {
                Failure::Unreachable if self.saw_overload => Failure::TunnelOverloaded.into_error(),
                failure => failure.into_error(),
            }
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
            // The future is pinned first, or `select!` would move it and reserve room for it twice.
            let attempt = pin!(self.run(upstream, transport, sender, span.as_ref()));
            tokio::select! {
                biased;
                result = attempt => result,
                // The service may have acted on the request, so it is not retried.
                () = gateway.abort_requests.cancelled() => Err(AttemptError::fatal(Failure::Draining)),
            }
        };
        result.map_err(|error| self.failed(error, span.as_mut()))
    }
}

impl Forward<'_> {
    /// Records a failed attempt, and tells the retry loop how far the request got.
    fn failed(&mut self, error: AttemptError, span: Option<&mut Recording>) -> Failed<Box<Error>> {
        let failed = match error {
            AttemptError::Client(error) => Failed { point: FailurePoint::Final, error },
            AttemptError::Declined(point, _) => Failed { point, error: Failure::Unreachable.into_error() },
            // `Final` ends the loop over this endpoint's upstreams. The error is a placeholder, because the request goes
            // on with a fallback or a plugin's retry.
            AttemptError::Rerouted => {
                return Failed { point: FailurePoint::Final, error: Failure::Internal.into_error() };
            }
            AttemptError::Upstream(point, failure) => {
                if let Some(span) = span {
                    span.fail(failure.reply().code);
                }
                self.saw_overload |= failure == Failure::TunnelOverloaded;
                Failed { point, error: failure.into_error() }
            }
        };
        self.maybe_processed |= !failed.point.is_unprocessed();
        failed
    }

    /// Starts over, with a request that has been admitted again.
    pub(super) fn start(&mut self, mut admitted: Admitted) {
        self.body = RequestBody::of(admitted.body.take(), self.ctx);
        *self.admitted = admitted;
        self.idempotent = self.session.req_header().method.is_idempotent();
        self.saw_overload = false;
        self.maybe_processed = false;
    }

    /// Whether a fallback is left, and it is safe to go there.
    pub(super) fn can_fall_back(&self) -> bool {
        let is_safe_to_resend = self.idempotent || !self.maybe_processed;
        let Some(saved) = self.ctx.current.checkpoints.next_fallback(is_safe_to_resend) else { return false };
        saved.body.replay().is_possible(self.body.is_replayable(), self.client.read_position())
    }

    /// Removes `Range` if a plugin has refused a partial response, and lets the same upstream be tried again. Returns
    /// whether the request should be repeated.
    fn drop_range(&mut self) -> bool {
        let is_refused = self.ctx.current.plugins.as_ref().is_some_and(|plugins| plugins.wants_whole_body());
        if !is_refused || !self.ctx.repeatable {
            return false;
        }
        let range = self.session.req_header_mut().remove_header(&RANGE);
        if range.is_none() {
            return false;
        }
        self.ctx.current.upstreams.excluded.pop();
        true
    }

    /// Lends this request to an attempt. The body is lent separately, so that both directions can run at once.
    fn attempt_at(&mut self, upstream: InFlight, transport: Transport) -> (Attempt<'_>, &mut RequestBody) {
        let Forward { gateway, session, ctx, client, admitted, body, .. } = self;
        let timeout = timeout::with(&session.req_header().headers, admitted.timeouts.limit);
        let attempt = Attempt {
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
        (attempt, body)
    }

    /// Runs one attempt. An error response that no retry can improve on is relayed to the client.
    async fn run(
        &mut self,
        upstream: InFlight,
        transport: Transport,
        sender: Result<RequestSender, StreamError>,
        span: Option<&Recording>,
    ) -> Result<(), AttemptError> {
        if std::mem::take(&mut self.ctx.expects_continue) {
            Box::pin(self.client.send_continue(self.gateway.keep_alive, self.gateway.timeouts.write))
                .await
                .map_err(AttemptError::Client)?;
        }

        let idempotent = self.idempotent;
        let (mut attempt, body) = self.attempt_at(upstream, transport);
        if let Some(timeout) = attempt.upstream.probe()
            && attempt.ctx.repeatable
            && attempt.has_alternative()
        {
            attempt.probe_timeout = Some(timeout);
        }

        let (point, declined) = match send::run(&mut attempt, sender, body, span).await {
            Err(AttemptError::Declined(point, response)) => (point, response),
            Err(error @ AttemptError::Upstream(point, _))
                if attempt.has_sent_early_data() && !point.is_unprocessed() =>
            {
                // The service may have acted on the early data.
                body.forbid_replay();
                return Err(error);
            }
            Err(error @ AttemptError::Upstream(FailurePoint::Refused, Failure::Unreachable)) => {
                // A relaying node refuses a non-idempotent request whose listener was just replaced, so that node gets
                // another try. It reports the same event as a lost tunnel if the request is idempotent.
                if !idempotent && !attempt.has_alternative() {
                    attempt.ctx.current.upstreams.readmit_refusing_relay();
                }
                return Err(error);
            }
            result => return result,
        };

        // The upstream has responded with an error. Another upstream is preferred, and after that a fallback.
        let facts = RetryFacts {
            idempotent,
            replayable: body.is_replayable(),
            attempts: attempt.ctx.current.upstreams.count,
        };
        if may_retry(point, facts)
            && (attempt.has_alternative() || attempt.readmit_relay(point, !body.is_empty()))
        {
            return Err(AttemptError::Declined(point, declined));
        }

        let Attempt { upstream, transport, .. } = attempt;
        let held = Box::new(Held { upstream, transport, response: *declined });
        self.maybe_processed |= !point.is_unprocessed();
        let response = &held.response;
        if self.ctx.calls_for_fallback(response.status(), response.headers()) && self.can_fall_back() {
            self.held = Some(held);
            return Err(AttemptError::Rerouted);
        }
        boxed(|| self.relay_declined(held)).await
    }

    /// Relays the response of an attempt whose upstream reads no more of the request body.
    async fn relay_declined(&mut self, held: Box<Held>) -> Result<(), AttemptError> {
        let (mut attempt, body) = self.attempt_at(held.upstream, held.transport);
        let client = attempt.client;
        let shared = body.shared.clone();
        let upload = pin!(body.drain_until_disconnect(client));
        let download = pin!(response::relay(&mut attempt, held.response));
        duplex::run(client, shared, upload, download).await
    }

    /// Sends a response that was held for fallbacks, none of which has been admitted.
    pub(super) async fn relay(&mut self, held: Box<Held>) -> Result<()> {
        let relayed = self.gateway.abort_requests.run_until_cancelled(self.relay_declined(held)).await;
        let relayed = relayed.unwrap_or(Err(AttemptError::fatal(Failure::Draining)));
        relayed.map_err(|error| self.failed(error, None).error)
    }
}
