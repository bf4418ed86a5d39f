//! The retry loop, shared by client requests and streams relayed for other nodes.
//!
//! It selects an upstream, opens a lane and runs one attempt, until one succeeds or [`super::retry`] forbids another.
//! It knows nothing about HTTP sessions, so it dispatches byte streams as well as requests.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::in_flight::{Exclusion, InFlight};
use super::preference::AgentPreference;
use super::retry::{FailurePoint, RetryFacts, may_retry};
use super::target::{Kind, Target};
use crate::names::ClaimedName;
use crate::route::transport::{RequestSender, StreamError, Transport};

/// A request or byte stream that needs an upstream.
pub(crate) trait Dispatch {
    type Error;

    /// The maximum number of attempts, including the first.
    const MAX_ATTEMPTS: usize;

    /// Returns the record of the attempts so far, which the loop updates.
    fn attempts(&mut self) -> &mut Attempts;

    /// Returns the properties that decide, after a failed attempt, whether another may follow.
    fn retry_facts(&self) -> RetryFacts;

    /// Selects an upstream that [`Attempts::excluded`] does not rule out.
    async fn select(&mut self) -> Result<InFlight, Self::Error>;

    /// Runs one attempt to its end. `sender` is an error if the upstream's connection has just closed.
    async fn attempt(
        &mut self,
        upstream: InFlight,
        transport: Transport,
        sender: Result<RequestSender, StreamError>,
    ) -> Result<(), Failed<Self::Error>>;
}

/// A failed attempt. `error` becomes the result unless a retry follows.
pub(crate) struct Failed<E> {
    pub(crate) point: FailurePoint,
    pub(crate) error: E,
}

/// The attempts of one request so far.
#[derive(Default)]
pub(crate) struct Attempts {
    pub(crate) count: usize,
    /// Candidates that must not be selected again.
    pub(crate) excluded: Vec<Exclusion>,
    /// The agents that all attempts prefer or avoid.
    pub(crate) preference: Option<Box<AgentPreference>>,
    /// The target of the latest attempt.
    pub(crate) last: Option<Arc<Target>>,
    /// The last target's count of registrations when the latest attempt began.
    registrations: u32,
}

/// Runs attempts until one succeeds or no retry is allowed. The error is that of the last selection or attempt.
pub(crate) async fn dispatch<D: Dispatch>(request: &mut D) -> Result<(), D::Error> {
    loop {
        let upstream = request.select().await?;
        request.attempts().begin(&upstream);
        let (lane, sender) = upstream.target().open().await;
        let Err(Failed { point, error }) = request.attempt(upstream, lane.transport, sender).await else {
            return Ok(());
        };

        let facts = request.retry_facts();
        if facts.attempts >= D::MAX_ATTEMPTS || !may_retry(point, facts) {
            return Err(error);
        }
        request.attempts().narrow_exclusion(point, lane.is_primary);
    }
}

impl Attempts {
    pub(crate) fn with_preference(preference: Option<Box<AgentPreference>>) -> Attempts {
        Attempts { preference, ..Attempts::default() }
    }

    /// Returns the claimed host or port that the request has arrived by.
    pub(crate) fn claim(&self) -> Option<&ClaimedName> {
        self.preference.as_ref()?.claim.as_ref()
    }

    /// Counts an attempt, and excludes its path from later ones.
    fn begin(&mut self, upstream: &InFlight) {
        self.count += 1;
        self.excluded.push(upstream.exclusion());
        self.registrations = upstream.target().registrations.load(Relaxed);
        self.last = Some(upstream.target().clone());
    }

    /// Readmits a relaying node that has `upstreams` agents, one of which could not reach its service. Returns whether
    /// the node was readmitted. That is needed only for a request with a body, since the relaying node retries the
    /// others itself.
    pub(crate) fn readmit_relay(&mut self, point: FailurePoint, has_body: bool, upstreams: u32) -> bool {
        let has_other_agent = point == FailurePoint::NotReached && has_body && upstreams > 1;
        if has_other_agent {
            self.readmit_last();
        }
        has_other_agent
    }

    /// Readmits a relaying node that refused the first attempt. Its agent may have just replaced the listener, and that
    /// node cannot replay a body itself.
    pub(crate) fn readmit_refusing_relay(&mut self) {
        let is_relay = |target: &Arc<Target>| matches!(target.kind(), Kind::Node { .. }) && target.accepts();
        if self.count == 1 && self.last.as_ref().is_some_and(is_relay) {
            self.readmit_last();
        }
    }

    /// Returns whether the last target has registered a listener since its attempt began. An agent refuses what was
    /// routed by a listener that it has replaced.
    pub(crate) fn has_new_listener(&self) -> bool {
        self.last.as_ref().is_some_and(|target| target.registrations.load(Relaxed) != self.registrations)
    }

    /// Lets the next attempt select the last target again.
    fn readmit_last(&mut self) {
        self.excluded.pop();
    }

    /// Readmits the last target if the failure hit only a part of it.
    fn narrow_exclusion(&mut self, point: FailurePoint, on_primary_lane: bool) {
        match point {
            FailurePoint::Refused if self.has_new_listener() => self.readmit_last(),
            // A suspect target stays excluded as a whole.
            _ if self.last.as_ref().is_some_and(|target| target.is_suspect()) => {}
            // The upstream may have lost only this lane.
            FailurePoint::TunnelLost | FailurePoint::Suspect if !on_primary_lane => self.readmit_last(),
            // The other node may have lost only one of its agents.
            FailurePoint::RemoteTunnelLost => {
                let exclusion = self.excluded.pop();
                self.excluded.extend(exclusion.and_then(Exclusion::after_remote_failure));
            }
            _ => {}
        }
    }
}
