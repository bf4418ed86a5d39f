//! Checkpoints, to which a request returns for a retry or a fallback. The node restores the request itself; this is
//! the plugins' part.

use std::sync::Arc;

use http::StatusCode;
use piko_wire::header_log::Position;

use super::plugin_set::PluginSet;
use super::retry::{Retries, Retry};
use super::state::{Exchange, OwnLog};
use super::target::TargetAdditions;
use super::waivers::Waivers;
use super::way::{Owner, Way};
use crate::call::subject::{RetryRequest, Retryable, Subject};
use crate::contract::head::{Completion, RequestHead};
use crate::contract::upstream::ChosenUpstream;

/// The plugins' state at one point of admission.
pub struct Checkpoint {
    visited: PluginSet,
    matched: PluginSet,
    head: Option<Arc<RequestHead>>,
    /// The number of response edits that had been made.
    response_edits: usize,
    waivers: Waivers,
    upstream: Option<Box<ChosenUpstream>>,
    way: Way,
    additions: TargetAdditions,
    own_log: Position,
    pub(super) owner: Owner,
}

impl Exchange {
    /// Returns the position of the plugin that runs next, if it may retry and so needs a checkpoint first.
    pub fn next_retrier(&self) -> Option<usize> {
        self.next_plugin().filter(|position| self.chain.plugins[*position].may_retry)
    }

    /// Records the present state. The checkpoint is for the retries of the plugin at the position `retrier`, or with
    /// `None` for the fallbacks that the last plugin has named.
    pub fn checkpoint(&self, retrier: Option<usize>) -> Checkpoint {
        Checkpoint {
            visited: self.visited,
            matched: self.matched,
            head: self.head.clone(),
            response_edits: self.response_edits.len(),
            waivers: self.waivers,
            upstream: self.upstream.clone(),
            way: self.way.clone(),
            additions: self.additions.clone(),
            own_log: self.own_log.as_ref().map(|own| own.edits.position()).unwrap_or_default(),
            owner: retrier.map_or(Owner::Fallbacks(self.last), Owner::Retrier),
        }
    }

    /// Lets the next run of the response hooks, or of `on-local-response`, retry.
    pub fn allow_retries(&mut self, retries: Box<dyn Retries>) {
        self.retries = Some(retries);
    }

    /// Returns the retry that has ended the response hooks or `on-local-response` early, if there is one.
    pub fn retry(&self) -> Option<Retry> {
        self.retry
    }

    /// Starts another attempt from a checkpoint, after `tried` has failed. This exchange stays usable, in case the
    /// attempt is not admitted.
    pub fn fork(&mut self, checkpoint: &Checkpoint, tried: &str) -> Exchange {
        self.collect_state();
        let mut head = checkpoint.head.clone().or_else(|| self.head.clone());
        // The plugins' state is not rolled back.
        if let Some(head) = &mut head
            && let Some(latest) = &self.head
        {
            Arc::make_mut(head).state.clone_from(&latest.state);
        }

        let mut fork = self.chain.clone().start();
        fork.visited = checkpoint.visited;
        fork.matched = checkpoint.matched;
        fork.head = head;
        fork.authenticated.clone_from(&self.authenticated);
        fork.waivers = checkpoint.waivers;
        fork.upstream.clone_from(&checkpoint.upstream);
        fork.response_edits = self.response_edits.iter().take(checkpoint.response_edits).cloned().collect();
        fork.way = checkpoint.way.fork(checkpoint.owner, &self.way, tried);
        fork.additions = checkpoint.additions.fork(&self.additions);
        if let Some(own) = &self.own_log {
            let edits = own.edits.fork(checkpoint.own_log);
            fork.own_log = Some(Box::new(OwnLog { client_headers: own.client_headers.clone(), edits }));
        }
        fork.started = self.started;
        fork.written = self.written.clone();
        fork.last = self.last;
        fork
    }

    /// Takes the place of `abandoned`, from which this exchange was forked. The plugins after the checkpoint get their
    /// `on-complete` for the abandoned attempt.
    pub fn replace(&mut self, mut abandoned: Exchange, checkpoint: &Checkpoint, status: StatusCode) {
        let (Owner::Retrier(owner) | Owner::Fallbacks(owner)) = checkpoint.owner;
        let mut up_to_owner = checkpoint.visited;
        up_to_owner.insert(owner);
        let kept = abandoned.incomplete.intersection(up_to_owner);
        self.incomplete = self.incomplete.union(kept);
        abandoned.incomplete = abandoned.incomplete.difference(kept);
        self.in_flight.extend_from_slice(&abandoned.in_flight);
        abandoned.abandon(status);
    }

    /// Ends an attempt whose response the client does not get.
    pub fn abandon(self, status: StatusCode) {
        let duration_ms = self.started.map_or(0, |started| started.elapsed().as_millis() as u64);
        let error = Some("retried".into());
        self.complete(Completion { status: status.as_u16(), error, bytes_in: 0, bytes_out: 0, duration_ms });
    }

    /// Whether this attempt is a retry or a fallback.
    pub fn follows_attempt(&self) -> bool {
        self.way.follows_attempt()
    }

    /// Whether an earlier attempt has gone to this endpoint, or a router has chosen it for one.
    pub fn has_tried(&self, endpoint: &str) -> bool {
        self.way.has_tried(endpoint)
    }

    /// Whether the last plugin has run only for an earlier endpoint on the way than this one, and has not started the
    /// attempt.
    pub fn is_last_for_earlier_endpoint(&self, endpoint: Option<&str>) -> bool {
        self.way.owner != Some(Owner::Retrier(self.last)) && !self.chain.plugins[self.last].matches(endpoint)
    }

    /// Awaits a call of a response hook, between [`Retries::begin_call`] and [`Retries::end_call`]. `call` starts it,
    /// and receives how it may retry.
    pub(super) async fn retryable<F: Future>(
        retries: Option<&dyn Retries>,
        plugin: usize,
        call: impl FnOnce(Retryable) -> F,
    ) -> F::Output {
        let retryable = match retries {
            Some(retries) => retries.begin_call(plugin),
            None => Retryable::No,
        };
        let called = call(retryable).await;
        if let Some(retries) = retries {
            retries.end_call();
        }
        called
    }

    /// Records the retry that a call has requested, and returns whether there is one. Such a call keeps the state that
    /// it has written, but none of its other edits.
    pub(super) fn accept_retry(&mut self, plugin: usize, subject: &mut Subject, status: StatusCode) -> bool {
        let Some(RetryRequest { with_body }) = subject.retry() else { return false };
        if let Some(head) = &mut self.head {
            subject.commit_state(head);
        }
        self.chain.plugins[plugin].release(subject.take_instance());
        self.retry = Some(Retry { plugin, with_body, status });
        true
    }
}
