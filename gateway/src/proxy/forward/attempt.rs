//! One attempt at one upstream: the wait for its response head, and the outcome for outlier detection.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::FutureExt as _;
use http::{Response, StatusCode, Version};
use piko_policy::Failure;
use piko_tunnel::boxed::boxed;
use piko_tunnel::limits::MAX_INFORMATIONAL;
use piko_tunnel::liveness::lifecycle::PING_AFTER;
use piko_tunnel::shutdown::activity::unless_abandoned;
use piko_tunnel::stream::classify::FailureClass;
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::receive::Receiver;
use piko_tunnel::stream::timeout::ResponseTimeout;
use pingora_http::ResponseHeader;
use pingora_proxy::Session;
use tokio::time::{sleep, timeout_at};

use super::error::AttemptError;
use crate::downstream::client::Client;
use crate::proxy::admitted::Admitted;
use crate::proxy::context::RequestContext;
use crate::proxy::gateway::Gateway;
use crate::proxy::grpc_error;
use crate::route::outlier::{Fault, Outcome};
use crate::route::retry::{FailurePoint, missed_destination};
use crate::route::transport::{PendingResponse, ResponseHead, Transport};
use crate::route::{InFlight, fits_retry_buffer};

/// A request at one upstream, with everything that the steps of forwarding share.
pub(super) struct Attempt<'a> {
    pub(super) gateway: &'a Gateway,
    pub(super) session: &'a mut Session,
    pub(super) ctx: &'a mut Box<RequestContext>,
    pub(super) client: &'a Client,
    pub(super) admitted: &'a Admitted,
    pub(super) upstream: InFlight,
    pub(super) transport: Transport,
    pub(super) timeout: ResponseTimeout,
    /// The time after which another upstream gets the request, if this attempt is a half-open probe of an ejected
    /// upstream.
    pub(super) probe_timeout: Option<Duration>,
    /// The number of bytes that were sent as [`super::early_data`].
    pub(super) early_bytes: AtomicUsize,
}

impl Attempt<'_> {
    /// Waits for the final head. Informational responses go to the client as they arrive (RFC 9110, section 15.2).
    pub(super) async fn response_head(
        &self,
        mut response: PendingResponse,
        progress: &Progress,
    ) -> Result<Response<Receiver>, AttemptError> {
        let mut informational = 0;
        while informational <= MAX_INFORMATIONAL {
            match self.with_timeouts(self.transport.next_head(&mut response), progress).await?? {
                ResponseHead::Final(response) => return self.record_outcome(response),
                ResponseHead::Informational(head)
                    if self.upstream.target().kind().reports_progress(&head) =>
                {
                    progress.touch()
                }
                ResponseHead::Informational(head) => {
                    informational += 1;
                    self.relay_informational(head)?;
                }
            }
        }
        Err(AttemptError::fatal(Failure::BadResponse))
    }

    /// Whether the service may act on a TCP connection before its response arrives.
    pub(super) fn has_sent_early_data(&self) -> bool {
        self.early_bytes.load(Relaxed) > 0
    }

    /// Whether an untried, healthy upstream exists.
    pub(super) fn has_alternative(&self) -> bool {
        let alternatives =
            self.gateway.router.alternatives(&self.admitted.route, &self.ctx.current.upstreams);
        alternatives.local || alternatives.remote
    }

    /// Lets the relaying node be selected again if it has other agents. Returns whether it was readmitted and an
    /// alternative exists.
    pub(super) fn readmit_relay(&mut self, point: FailurePoint, has_body: bool) -> bool {
        let upstreams = self.gateway.router.remote_upstreams(
            &self.admitted.route,
            &self.ctx.current.upstreams,
            &self.upstream,
        );
        // The relaying node itself retries a byte stream to a destination.
        let has_body = has_body || self.ctx.head.upgrade.is_some() && self.ctx.head.destination.is_none();
        self.ctx.current.upstreams.readmit_relay(point, has_body, upstreams) && self.has_alternative()
    }

    /// Whether a timeout counts against the service. A gRPC deadline does not, because clients with short deadlines
    /// could get the service ejected. Nor does a timeout while the tunnel is suspended.
    pub(super) fn counts_timeouts(&self) -> bool {
        !matches!(self.timeout, ResponseTimeout::Deadline(_)) && !self.transport.line().is_suspended()
    }

    /// Releases the permits of a long-lived stream, which no longer counts as load.
    pub(super) fn release_permits(&self) {
        self.upstream.release();
        if let Some(permit) = &self.ctx.current.permit {
            permit.release();
        }
    }

    /// Waits for a response head, subject to the attempt's timeouts.
    async fn with_timeouts<T>(
        &self,
        head: impl Future<Output = T>,
        progress: &Progress,
    ) -> Result<T, AttemptError> {
        let mut head = pin!(head);
        // Most responses arrive before any timeout is near, and need only this one timer.
        let timeouts =
            [self.timeout, self.probe_timeout.map_or(ResponseTimeout::Unlimited, ResponseTimeout::Idle)];
        if let Ok(head) = timeout_at(progress.earliest_deadline(timeouts, PING_AFTER), &mut head).await {
            return Ok(head);
        }
        boxed(|| self.with_timeouts_slow(head, progress)).await
    }

    /// Continues a wait that has lasted long enough for a timeout, a failover or a shutdown to matter.
    async fn with_timeouts_slow<T>(
        &self,
        head: impl Future<Output = T>,
        progress: &Progress,
    ) -> Result<T, AttemptError> {
        // Upload progress restarts the timeouts.
        let head = progress.with(self.timeout, head);
        let head = pin!(async {
            match self.probe_timeout {
                Some(timeout) => progress.within(Some(timeout), head).await.flatten(),
                None => head.await,
            }
        });
        tokio::select! {
            biased;
            head = unless_abandoned(&self.session.req_header().method, head) => match head {
                Some(head) => head.ok_or_else(|| self.timed_out()),
                None => Err(AttemptError::fatal(Failure::Draining)),
            },
            () = self.fail_over() => Err(AttemptError::Upstream(FailurePoint::Suspect, Failure::Unreachable)),
            never = self.release_when_long_lived() => match never {},
            never = self.report_when_overdue(progress) => match never {},
        }
    }

    /// Releases the permits of a gRPC call or an event stream when an ordinary request would be overdue. Such a call
    /// may wait days for its head, and a few thousand of them would starve other requests.
    async fn release_when_long_lived(&self) -> Infallible {
        if let Some(overdue) = self.admitted.timeouts.overdue
            && !matches!(self.timeout, ResponseTimeout::Idle(_))
        {
            sleep(overdue).await;
            self.release_permits();
        }
        std::future::pending().await
    }

    /// Lets other requests avoid an upstream that may be hanging, while this one goes on waiting.
    async fn report_when_overdue(&self, progress: &Progress) -> Infallible {
        if let Some(overdue) = self.admitted.timeouts.overdue_before_limit()
            && matches!(self.timeout, ResponseTimeout::Idle(_))
        {
            progress.within(Some(overdue), std::future::pending::<()>()).await;
            if self.counts_timeouts() {
                self.upstream.record_overdue();
            }
        }
        std::future::pending().await
    }

    /// Completes when the tunnel is unresponsive and the request can move. A non-idempotent request stays even if none
    /// of it was sent yet: a queued head cannot be withdrawn, and the node cannot tell whether it has arrived. An agent
    /// discards canceled requests only from the backlog of an outage, and not one that its service has already begun.
    async fn fail_over(&self) {
        let request = self.session.req_header();
        let repeatable = self.ctx.repeatable;
        let may_retry = repeatable || request.method.is_idempotent() && fits_retry_buffer(&request.headers);
        let can_move = || may_retry && !self.has_sent_early_data() && self.has_alternative();
        tokio::select! {
            () = self.transport.unresponsive(repeatable, can_move) => {}
            () = self.stranded(), if self.ctx.head.is_udp_flow() => {}
        }
    }

    /// Completes when a UDP flow should leave its connection.
    pub(super) async fn stranded(&self) {
        boxed(|| self.transport.strands_flow(|| self.gateway.router.can_serve(&self.admitted.route))).await;
    }

    /// Records a response timeout, and returns its error.
    fn timed_out(&self) -> AttemptError {
        if self.counts_timeouts() {
            self.upstream.record(Outcome::Bad(Fault::Timeout));
        }
        let point =
            if self.probe_timeout.is_some() { FailurePoint::ProbeFailed } else { FailurePoint::Final };
        AttemptError::Upstream(point, Failure::Timeout)
    }

    /// Feeds outlier detection, and declines a response that another upstream might improve on.
    fn record_outcome(&self, mut response: Response<Receiver>) -> Result<Response<Receiver>, AttemptError> {
        let class = FailureClass::of_response(response.headers());
        if class.is_some() {
            grpc_error::restore(&mut response, &self.session.req_header().headers);
        }
        let outcome = Outcome::of(response.status(), class, &self.gateway.router.rules());
        self.upstream.record(outcome);
        let destination = self.ctx.head.destination.as_deref();
        match (class, outcome) {
            (Some(class), _)
                if class == FailureClass::NotReached
                    || missed_destination(response.headers(), destination) =>
            {
                Err(AttemptError::Declined(FailurePoint::NotReached, response.into()))
            }
            (_, Outcome::Bad(_)) if self.probe_timeout.is_some() => {
                Err(AttemptError::Declined(FailurePoint::ProbeFailed, response.into()))
            }
            _ if self.may_fall_back(&response) => {
                Err(AttemptError::Declined(FailurePoint::Final, response.into()))
            }
            _ => Ok(response),
        }
    }

    /// Whether this response calls for a fallback, and one is left.
    fn may_fall_back(&self, response: &Response<Receiver>) -> bool {
        if !self.ctx.calls_for_fallback(response.status(), response.headers()) {
            return false;
        }
        let is_idempotent = self.session.req_header().method.is_idempotent();
        self.ctx.current.checkpoints.next_fallback(is_idempotent).is_some()
    }

    /// Relays an informational response, unless the client speaks HTTP/1.0, which has none, or it is a 100 or a 101,
    /// which this node sends itself.
    ///
    /// This never waits for the client. Heads are not flow-controlled, so an agent's further heads would pile up
    /// meanwhile.
    fn relay_informational(&self, response: Response<()>) -> Result<(), AttemptError> {
        let (head, ()) = response.into_parts();
        let is_local = matches!(head.status, StatusCode::CONTINUE | StatusCode::SWITCHING_PROTOCOLS);
        if is_local || self.session.req_header().version < Version::HTTP_11 {
            return Ok(());
        }
        self.client.queue_head(ResponseHeader::from(head)).map_err(AttemptError::Client)?;
        self.client.flush(None).now_or_never().unwrap_or(Ok(())).map_err(AttemptError::Client)
    }
}
