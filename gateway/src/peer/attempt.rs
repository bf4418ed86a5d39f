//! One attempt of a relayed stream at a local agent: the wait for its response head, and the outcome.

use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use h2::Reason;
use http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use piko_tunnel::liveness::lifecycle::PING_AFTER;
use piko_tunnel::stream::classify::{FailureClass, overload_reason, tunnel_lost_reason};
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::{DestinationAddr, RouteId, headers};
use tokio::time::{sleep, timeout};

use crate::route::dispatch::Attempts;
use crate::route::outlier::{Fault, Outcome};
use crate::route::retry::missed_destination;
use crate::route::transport::{PendingResponse, ResponseHead, StreamError, StreamErrorKind, Transport};
use crate::route::{InFlight, Kind, Router};

/// The maximum number of attempts at local agents before the stream is refused.
pub(super) const MAX_ATTEMPTS: usize = 3;

/// Why a stream was not relayed to its end.
pub(super) enum Stop {
    /// The other node's stream is reset with this code, from which it decides whether to retry.
    Reset(Reason),
    /// The response had started. Dropping the stream resets it after the data that was sent: see `Sender::body`.
    Truncated,
    /// The service did not get the request, or may get it twice, so another upstream should have it.
    Elsewhere,
}

impl From<Reason> for Stop {
    fn from(reason: Reason) -> Stop {
        Stop::Reset(reason)
    }
}

impl From<StreamError> for Stop {
    fn from(error: StreamError) -> Stop {
        Stop::Reset(match error.kind() {
            StreamErrorKind::Refused => Reason::REFUSED_STREAM,
            StreamErrorKind::Overloaded => overload_reason(),
            StreamErrorKind::TunnelLost | StreamErrorKind::RemoteTunnelLost => tunnel_lost_reason(),
            StreamErrorKind::Reset => Reason::INTERNAL_ERROR,
        })
    }
}

/// One attempt to deliver a relayed stream, to a local agent or to the next node of a detour.
pub(super) struct RelayAttempt<'a> {
    pub(super) router: &'a Router,
    pub(super) route: &'a RouteId,
    pub(super) attempts: &'a Attempts,
    /// The headers to add to the response, which are renewed login cookies.
    pub(super) response_headers: Vec<(HeaderName, HeaderValue)>,
    pub(super) upstream: InFlight,
    pub(super) transport: Transport,
    pub(super) destination: Option<&'a DestinationAddr>,
    /// The request has no body, or its data is held back until the response, so this node can replay it.
    pub(super) bodiless: bool,
    /// The request is idempotent and has no body.
    pub(super) repeatable: bool,
    /// The sending node could retry the request after the loss of a tunnel.
    pub(super) may_retry: bool,
    /// How long to wait for a response, if this is a half-open probe that another upstream could take over.
    pub(super) probe_timeout: Option<Duration>,
    /// After this time without progress, the request counts against the agent's health, and goes on waiting.
    pub(super) overdue_after: Option<Duration>,
    /// The progress of the request body, once that is being sent.
    pub(super) upload: OnceLock<Arc<Progress>>,
}

impl RelayAttempt<'_> {
    /// Returns whether another agent of this node could take the request.
    pub(super) fn can_retry_locally(&self) -> bool {
        self.bodiless
            && self.attempts.count < MAX_ATTEMPTS
            && self.router.alternatives(self.route, self.attempts).local
    }

    /// Returns whether any other agent could take the request, on this node or on another.
    pub(super) fn has_alternative(&self) -> bool {
        self.can_retry_locally() || self.router.alternatives(self.route, self.attempts).remote
    }

    /// Adds this node's headers to the final response.
    pub(super) fn add_response_headers(&self, response: &mut HeaderMap) {
        self.name_agent(response);
        for (name, value) in &self.response_headers {
            response.append(name, value.clone());
            // A shared cache must not hand one user's session to another.
            response.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
    }

    /// Names the responding agent for the other node's access log, and reports whether it checks a password. On a
    /// detour, the final node has already done both.
    fn name_agent(&self, response: &mut HeaderMap) {
        let Kind::Agent { agent_id, .. } = self.upstream.target().kind() else { return };
        response.remove(headers::FORWARD);
        if let Ok(id) = HeaderValue::from_str(agent_id) {
            response.insert(headers::FORWARD, id);
        }
        if self.upstream.checks_password() {
            piko_wire::password::report_check(response);
        }
    }

    /// Waits for the next response head. Fails if the stream does, or if the request should move to another upstream.
    pub(super) async fn next_head(&self, response: &mut PendingResponse) -> Result<ResponseHead, Stop> {
        let head = async {
            let mut head = std::pin::pin!(self.transport.next_head(response));
            // A tunnel cannot become suspect sooner, and most responses arrive before then.
            if let Ok(head) = timeout(PING_AFTER, &mut head).await {
                return Ok(head?);
            }
            tokio::select! {
                biased;
                head = head => Ok(head?),
                stop = Box::pin(self.fail_over()) => Err(stop),
                never = Box::pin(self.report_when_overdue()) => match never {},
            }
        };
        let head = match self.probe_timeout {
            Some(limit) => match timeout(limit, head).await {
                Ok(head) => head?,
                Err(_) => {
                    self.upstream.record(Outcome::Bad(Fault::Timeout));
                    return Err(Stop::Elsewhere);
                }
            },
            None => head.await?,
        };

        if let ResponseHead::Final(response) = &head {
            self.check_response(response)?;
        }
        Ok(head)
    }

    /// Records the outcome of a final response. Fails if another upstream should get the request instead.
    fn check_response(&self, response: &Response<Receiver>) -> Result<(), Stop> {
        let class = FailureClass::of_response(response.headers());
        let outcome = Outcome::of(response.status(), class, &self.router.rules());
        self.upstream.record(outcome);

        let not_reached = class.is_some_and(|class| {
            class == FailureClass::NotReached || missed_destination(response.headers(), self.destination)
        });
        if not_reached && self.can_retry_locally() {
            return Err(Stop::Elsewhere);
        }
        if self.probe_timeout.is_some() && matches!(outcome, Outcome::Bad(_)) {
            return Err(Stop::Elsewhere);
        }
        Ok(())
    }

    /// Counts the request against the agent's health once it is overdue, unless the tunnel is suspended. The caller has
    /// already waited for [`PING_AFTER`]. Never returns.
    async fn report_when_overdue(&self) -> Infallible {
        if let Some(overdue) = self.overdue_after {
            sleep(overdue.saturating_sub(PING_AFTER)).await;
            if let Some(progress) = self.upload.get() {
                progress.within(Some(overdue), pending::<()>()).await;
            }
            if !self.transport.line().is_suspended() {
                self.upstream.record_overdue();
            }
        }
        pending().await
    }

    /// Completes when the tunnel is unresponsive and the request can move.
    async fn fail_over(&self) -> Stop {
        let can_move = || {
            let alternatives = self.router.alternatives(self.route, self.attempts);
            self.may_retry && (alternatives.local || alternatives.remote)
        };
        self.transport.unresponsive(self.repeatable, can_move).await;
        if self.repeatable && self.has_alternative() {
            Stop::Elsewhere
        } else {
            Stop::Reset(tunnel_lost_reason())
        }
    }
}
