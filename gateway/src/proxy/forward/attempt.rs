//! One try of a request at one upstream: its body one way, the answer the other, and what the answer tells.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::{Duration, Instant};

use h2::client::ResponseFuture;
use http::{HeaderValue, Response};
use piko_tunnel::boxed::boxed;
use piko_tunnel::limits::MAX_INFORMATIONAL;
use piko_tunnel::liveness::suspicion::{PING_AFTER, Waiting};
use piko_tunnel::session::node::Opener;
use piko_tunnel::stream::classify::{FailureClass, timeout_reason};
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::receive::Receiver;
use piko_tunnel::stream::send::Sender;
use piko_tunnel::stream::timeout::ResponseTimeout;
use tokio::time::{sleep, timeout_at};

use super::error::AttemptError;
use super::request_body::RequestBody;
use crate::downstream::client::Client;
use crate::error::Failure;
use crate::proxy::context::Request;
use crate::proxy::gateway::Gateway;
use crate::route::InFlight;
use crate::route::outlier::{Fault, Outcome};
use crate::route::retry::FailurePoint;

/// One try: what it needs to know.
pub(crate) struct Attempt<'a, 's> {
    pub(crate) gateway: &'a Gateway,
    pub(crate) client: &'a Client<'s>,
    pub(crate) ctx: &'a Request,
    /// With the answer's head.
    pub(crate) patience: ResponseTimeout,
    /// Of the tunnel that is tried.
    pub(crate) opener: Opener,
    pub(crate) in_flight: InFlight,
    /// The upstream was set aside, and so long it may take to show that it works: then another one answers.
    pub(crate) hedge: Option<Duration>,
    /// Its service may do it twice, and all of it is at hand: it may leave a tunnel whose other end is doubted.
    pub(crate) repeatable: bool,
    /// Of this try's span, where the request is traced.
    pub(crate) traceparent: Option<HeaderValue>,
    /// When it began, where clients are told what took how long.
    pub(crate) since: Option<Instant>,
}

impl Attempt<'_, '_> {
    /// Moves the request's body one way and the answer the other, each at its own pace, until the answer
    /// is complete.
    pub(crate) async fn exchange(
        &self,
        response: (ResponseFuture, Waiting),
        mut stream: Sender,
        upload: &mut RequestBody,
        sent_whole: bool,
    ) -> Result<(), AttemptError> {
        let progress = Progress::default();
        let silence = self.gateway.timeouts.request_body;
        let done = {
            let up = pin!(upload.send(self.client, &mut stream, &progress, silence, sent_whole));
            let down = pin!(self.answer(response, &progress));
            tokio::select! {
                biased;
                response_head = down => response_head,
                broken = up => Err(broken),
            }
        };
        if matches!(done, Err(AttemptError::Upstream(_, Failure::Timeout))) && self.may_blame() {
            stream.reset(timeout_reason());
        }
        done
    }

    /// Does a late answer say something about the service? A call's own deadline does not: clients with short ones
    /// could have it set aside for all.
    fn may_blame(&self) -> bool {
        !matches!(self.patience, ResponseTimeout::Deadline(_))
    }

    /// The answer, from its head to its end.
    async fn answer(
        &self,
        response: (ResponseFuture, Waiting),
        progress: &Progress,
    ) -> Result<(), AttemptError> {
        let (parts, body) = self.answer_head(response, progress).await?.into_parts();
        self.pass(parts, body).await
    }

    /// The final head; informational ones go to the client as they come (RFC 9110, section 15.2).
    pub(crate) async fn answer_head(
        &self,
        (mut response, _waiting): (ResponseFuture, Waiting),
        progress: &Progress,
    ) -> Result<Response<Receiver>, AttemptError> {
        for _ in 0..=MAX_INFORMATIONAL {
            let next = poll_fn(|cx| {
                if let Poll::Ready(Some(Ok(interim))) = response.poll_informational(cx) {
                    return Poll::Ready(Ok(Err(interim)));
                }
                Pin::new(&mut response).poll(cx).map_ok(Ok)
            });
            match self.patiently(next, progress).await? {
                Ok(Ok(answer)) => {
                    return self.record(answer.map(|body| self.opener.windows().receive(body)));
                }
                Ok(Err(interim)) => self.interim(interim)?,
                Err(error) => return Err(AttemptError::stream(&error, false)),
            }
        }
        Err(AttemptError::last(Failure::BadResponse))
    }

    /// What comes next on the stream, unless that is late, or the other end of the tunnel is doubted and the request
    /// may leave it.
    async fn patiently<T>(
        &self,
        next: impl Future<Output = T>,
        progress: &Progress,
    ) -> Result<T, AttemptError> {
        let mut next = pin!(next);
        // Most answers come before any limit is near, and before there can be doubt: one timer is enough for them.
        let limits = [self.patience, self.hedge.map_or(ResponseTimeout::Unlimited, ResponseTimeout::Idle)];
        if let Ok(done) = timeout_at(progress.first_end(limits, PING_AFTER), &mut next).await {
            return Ok(done);
        }
        boxed(|| self.wait_long(next, progress)).await
    }

    /// The rest of [`Attempt::patiently`], with a timer for each limit.
    async fn wait_long<T>(
        &self,
        next: impl Future<Output = T>,
        progress: &Progress,
    ) -> Result<T, AttemptError> {
        // While an upload goes on, the answer is not late.
        let next = progress.with(self.patience, next);
        let next = async {
            match self.hedge {
                Some(hedge) => progress.within(Some(hedge), next).await.flatten(),
                None => next.await,
            }
        };
        tokio::select! {
            biased;
            done = next => done.ok_or_else(|| self.late()),
            () = self.leave() => Err(AttemptError::Upstream(FailurePoint::Suspect, Failure::Unreachable)),
            never = self.rest_in_time() => match never {},
        }
    }

    /// Gives the places of a call or an event stream back when it has waited for as long as other requests may. It may be
    /// open for days before the first word of its answer, and some thousand of them would keep everybody else out.
    async fn rest_in_time(&self) -> Infallible {
        let usual = self.ctx.endpoint.as_ref().and_then(|endpoint| self.gateway.endpoints.timeout(endpoint));
        if let Some(usual) = usual.filter(|_| !matches!(self.patience, ResponseTimeout::Idle(_))) {
            sleep(usual).await;
            self.release();
        }
        std::future::pending().await
    }

    /// Ready when the other end is doubted, if the request may go elsewhere then. One that may not be repeated stays,
    /// even if nothing of it has left this machine: h2 cannot take back a head that it has queued, so an end that comes
    /// back would still read it.
    async fn leave(&self) {
        self.opener.suspected().await;
        let route = self.ctx.listener.as_ref().map(|listener| listener.by(self.ctx.incoming.protocol()));
        let others = route.map(|route| self.gateway.router.alternatives(&route, &self.ctx.tried));
        if !self.repeatable || others.is_none_or(|others| !others.here && !others.away) {
            std::future::pending().await
        }
    }

    /// No answer in time.
    fn late(&self) -> AttemptError {
        if self.may_blame() {
            self.in_flight.record(Outcome::Bad(Fault::Timeout));
        }
        let happened =
            if self.hedge.is_some() { FailurePoint::ProbeFailed } else { FailurePoint::ResponseStarted };
        AttemptError::Upstream(happened, Failure::Timeout)
    }

    /// What the answer says about its service; and whether another upstream is to be asked.
    fn record(&self, answer: Response<Receiver>) -> Result<Response<Receiver>, AttemptError> {
        let blame = FailureClass::of_response(answer.headers());
        let verdict = Outcome::of(answer.status(), blame, &self.gateway.router.rules());
        self.in_flight.record(verdict);
        match (blame, verdict) {
            (Some(FailureClass::NotReached), _) => {
                Err(AttemptError::Declined(FailurePoint::NotReached, answer.into()))
            }
            (_, Outcome::Bad(_)) if self.hedge.is_some() => {
                Err(AttemptError::Declined(FailurePoint::ProbeFailed, answer.into()))
            }
            _ => Ok(answer),
        }
    }
}
