//! Judges the answer of an agent, and says whether another one is asked.

use std::future::{Future as _, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use h2::client::ResponseFuture;
use h2::{Reason, RecvStream};
use http::{HeaderMap, HeaderValue, Response};
use piko_tunnel::liveness::suspicion::PING_AFTER;
use piko_tunnel::session::node::Opener;
use piko_tunnel::stream::classify;
use piko_tunnel::stream::classify::FailureClass;
use piko_wire::{RouteKey, headers};
use tokio::time::timeout;

use crate::route::outlier::{Fault, Outcome};
use crate::route::{Exclusion, InFlight, Kind, Router};

/// Agents of this node that are asked before the stream is refused.
pub(super) const MAX_TRIES: usize = 3;

/// Why a stream is not, or not wholly, passed on.
pub(super) enum Stop {
    Reset(Reason),
    /// The answer had begun. Its stream is reset as it is dropped, behind what was sent: see `Sender::body`.
    Truncated,
    /// This agent's service has nothing of the request, or may get it twice: another one's is asked.
    Elsewhere,
}

impl From<Reason> for Stop {
    fn from(reason: Reason) -> Stop {
        Stop::Reset(reason)
    }
}

/// Judges the answer of one agent.
pub(super) struct RelayAttempt<'a> {
    pub(super) router: &'a Router,
    pub(super) route: &'a RouteKey,
    pub(super) tried: &'a [Exclusion],
    pub(super) in_flight: InFlight,
    /// All of the request is in its head.
    pub(super) whole: bool,
    /// And its service may do it twice.
    pub(super) repeatable: bool,
    /// The agent was set aside, and so long it may take to show that its service works.
    pub(super) hedge: Option<Duration>,
}

impl RelayAttempt<'_> {
    /// May another agent of this node have the request?
    pub(super) fn may_go_here(&self) -> bool {
        self.whole && self.tried.len() < MAX_TRIES && self.router.alternatives(self.route, self.tried).here
    }

    /// Or one of another node?
    pub(super) fn may_go_elsewhere(&self) -> bool {
        self.may_go_here() || self.router.alternatives(self.route, self.tried).away
    }

    /// Tells the other node, for its access log, which agent answered. A node further on has told it already.
    pub(super) fn name_agent(&self, answer: &mut HeaderMap) {
        let Kind::Agent { agent_id, .. } = self.in_flight.target().kind() else { return };
        answer.remove(headers::FORWARD);
        if let Ok(id) = HeaderValue::from_str(agent_id) {
            answer.insert(headers::FORWARD, id);
        }
    }

    /// Ready when the agent's tunnel is doubted, if the request may go elsewhere then.
    async fn leave(&self, opener: &Opener) {
        opener.suspected().await;
        if !self.repeatable || !self.may_go_elsewhere() {
            std::future::pending::<()>().await;
        }
    }

    /// The answer's head, or what is to happen instead of passing it on.
    pub(super) async fn head(&self, response: &mut ResponseFuture, opener: &Opener) -> Result<Head, Stop> {
        let head = async {
            let mut head = std::pin::pin!(next_head(response));
            // No tunnel is doubted sooner than that, and most answers come sooner: nothing else is watched yet.
            if let Ok(head) = timeout(PING_AFTER, &mut head).await {
                return head.map_err(|e| reason(&e).into());
            }
            tokio::select! {
                // An answer that has come counts, doubt or not.
                biased;
                head = head => head.map_err(|e| reason(&e).into()),
                () = self.leave(opener) => Err(Stop::Elsewhere),
            }
        };
        let head = match self.hedge {
            Some(limit) => timeout(limit, head).await.map_err(|_| {
                self.in_flight.record(Outcome::Bad(Fault::Timeout));
                Stop::Elsewhere
            })?,
            None => head.await,
        };
        let head = head?;
        if let Head::Final(answer) = &head {
            let blame = FailureClass::of_response(answer.headers());
            let verdict = Outcome::of(answer.status(), blame, &self.router.rules());
            self.in_flight.record(verdict);
            let unreached = blame == Some(FailureClass::NotReached) && self.may_go_here();
            if unreached || self.hedge.is_some() && matches!(verdict, Outcome::Bad(_)) {
                return Err(Stop::Elsewhere);
            }
        }
        Ok(head)
    }
}

pub(super) enum Head {
    Informational(Response<()>),
    Final(Response<RecvStream>),
}

async fn next_head(response: &mut ResponseFuture) -> Result<Head, h2::Error> {
    poll_fn(|cx| match response.poll_informational(cx) {
        Poll::Ready(Some(head)) => Poll::Ready(head.map(Head::Informational)),
        // There is none, or there will be none any more.
        Poll::Ready(None) | Poll::Pending => Pin::new(&mut *response).poll(cx).map_ok(Head::Final),
    })
    .await
}

/// The reason to pass on of a stream that broke before its answer: the other node decides by it whether to retry.
fn reason(error: &h2::Error) -> Reason {
    let drained = error.is_go_away() && error.is_remote() && error.reason() == Some(Reason::NO_ERROR);
    let by = |reason| error.is_reset() && error.reason() == Some(reason);
    match () {
        () if drained || by(Reason::REFUSED_STREAM) => Reason::REFUSED_STREAM,
        () if by(classify::overload_reason()) => classify::overload_reason(),
        () if by(classify::tunnel_lost_reason()) || !(error.is_remote() && error.is_reset()) => {
            classify::tunnel_lost_reason()
        }
        () => Reason::INTERNAL_ERROR,
    }
}
