//! Checkpoints, to which a request returns for a retry or a fallback. The node restores the request itself; this is
//! the plugins' part.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::additions::{Additions, ForeignSecret, Owner, Tried};
use super::retry::{Retries, Retry};
use super::state::Exchange;
use crate::call::subject::{Retryable, Subject};
use crate::contract::head::{Completion, RequestHead};

/// The plugins' state at one point of admission.
pub struct Checkpoint {
    visited: u64,
    matched: u64,
    head: Option<Arc<RequestHead>>,
    response_edits: usize,
    additions: Additions,
    owner: Owner,
}

impl Exchange {
    /// The position of the plugin that runs next, if it may retry and so needs a checkpoint first.
    pub fn next_retrier(&self) -> Option<usize> {
        self.next_plugin().filter(|at| self.chain.plugins[*at].may_retry)
    }

    /// Records the present state, for the retries of this plugin or else for fallbacks.
    pub fn checkpoint(&self, retrier: Option<usize>) -> Checkpoint {
        Checkpoint {
            visited: self.visited,
            matched: self.matched,
            head: self.head.clone(),
            response_edits: self.response_edits.len(),
            additions: self.additions.clone(),
            owner: retrier.map_or(Owner::Fallbacks(self.last), Owner::Retrier),
        }
    }

    /// Lets the next run of the response hooks, or of `on-local-response`, retry.
    pub fn allow_retries(&mut self, retries: Box<dyn Retries>) {
        self.retries = Some(retries);
    }

    /// The retry that has ended those hooks early.
    pub fn retry(&self) -> Option<Retry> {
        self.retry
    }

    /// Starts another attempt from a checkpoint, after `tried` has failed. This exchange stays usable, in case the
    /// attempt is not admitted.
    pub fn fork(&mut self, checkpoint: &Checkpoint, tried: &str) -> Exchange {
        self.collect_state();
        let mut head = checkpoint.head.clone().or_else(|| self.head.clone());
        if let Some((head, latest)) = head.as_mut().zip(self.head.as_ref()) {
            Arc::make_mut(head).state.clone_from(&latest.state);
        }
        let mut fork = self.chain.clone().start();
        (fork.visited, fork.matched, fork.head) = (checkpoint.visited, checkpoint.matched, head);
        fork.response_edits = self.response_edits.iter().take(checkpoint.response_edits).cloned().collect();
        fork.additions = checkpoint.additions.after(checkpoint.owner, &self.additions, tried);
        (fork.started, fork.written, fork.last) = (self.started, self.written.clone(), self.last);
        fork
    }

    /// Takes the place of the exchange that it was forked from. The plugins after the checkpoint get their
    /// `on-complete` for that attempt.
    pub fn replace(&mut self, mut abandoned: Exchange, checkpoint: &Checkpoint, status: StatusCode) {
        let (Owner::Retrier(owner) | Owner::Fallbacks(owner)) = checkpoint.owner;
        let kept = abandoned.incomplete & (checkpoint.visited | 1 << owner);
        self.incomplete |= kept;
        abandoned.incomplete &= !kept;
        self.in_flight.extend_from_slice(&abandoned.in_flight);
        abandoned.abandon(status);
    }

    /// Ends an attempt whose response the client does not get.
    pub fn abandon(self, status: StatusCode) {
        let duration_ms = self.started.map_or(0, |started| started.elapsed().as_millis() as u64);
        let error = Some("retried".into());
        self.complete(Completion { status: status.as_u16(), error, bytes_in: 0, bytes_out: 0, duration_ms });
    }

    /// Whether anything may have to be withheld.
    pub fn follows_attempt(&self) -> bool {
        !self.additions.tried.is_empty()
    }

    /// Whether an earlier attempt has gone to this endpoint, or a router has chosen it for one.
    pub fn has_tried(&self, endpoint: &str) -> bool {
        self.additions.tried.iter().flat_map(Tried::names).any(|tried| tried == endpoint)
    }

    /// Takes out of a request for `endpoint` what plugins have added for the endpoints that were tried before. Returns
    /// the new target, if that changes.
    ///
    /// # Errors
    /// If that is not possible, so that the request must not be sent.
    pub fn withhold(
        &mut self,
        endpoint: &str,
        headers: &mut HeaderMap,
        target: &str,
    ) -> Result<Option<String>, ForeignSecret> {
        self.additions.withhold(&self.chain, endpoint, headers, target)
    }

    /// Whether the last plugin has run only for an earlier endpoint on the way than this one, and has not started the
    /// attempt.
    pub fn is_last_for_earlier_endpoint(&self, endpoint: Option<&str>) -> bool {
        self.additions.owner != Some(Owner::Retrier(self.last))
            && !self.chain.plugins[self.last].matches(endpoint)
    }

    /// Remembers the headers that plugins have replaced or removed for a fallback that was then skipped.
    pub fn keep_replaced_by(&mut self, skipped: &Exchange) {
        self.additions.keep_replaced_by(&skipped.additions);
    }

    /// The headers that plugins have replaced or removed in other attempts, but not in this one.
    pub fn replaced_earlier(&self) -> impl Iterator<Item = &HeaderName> {
        self.additions.replaced_earlier()
    }

    /// Whether a plugin has set or appended this value, and it is not withheld.
    pub fn has_added(&self, name: &HeaderName, value: &HeaderValue) -> bool {
        self.additions.has_added(name, value)
    }

    /// Whether plugins have replaced this header, but only with values that are withheld.
    pub fn has_withheld(&self, name: &HeaderName) -> bool {
        self.additions.has_withheld(name)
    }

    /// Whether a plugin has replaced this header, with a value that is not withheld.
    pub fn has_set(&self, name: &HeaderName) -> bool {
        self.additions.has_set(name)
    }

    /// Awaits a call of a response hook, which `call` starts with what it may do.
    pub(super) async fn retryable<F: Future>(
        retries: Option<&dyn Retries>,
        plugin: usize,
        call: impl FnOnce(Retryable) -> F,
    ) -> F::Output {
        let called = call(retries.map_or(Retryable::No, |retries| retries.begin_call(plugin))).await;
        retries.inspect(|retries| retries.end_call());
        called
    }

    /// Records the retry that a call has asked for, if any. Only the call's state is kept then.
    pub(super) fn accept_retry(&mut self, plugin: usize, subject: &mut Subject, status: StatusCode) -> bool {
        let Some(with_body) = subject.retry() else { return false };
        self.head.iter_mut().for_each(|head| subject.commit_state(head));
        self.chain.plugins[plugin].release(subject.take_instance());
        self.retry = Some(Retry { plugin, with_body, status });
        true
    }
}
