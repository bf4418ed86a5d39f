//! The plugin state of one request.

use std::sync::Arc;
use std::time::Instant;

use piko_body::BodyStream;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::observer::{self, Observer};
use super::transform::WrittenState;
use crate::chain::Chain;
use crate::contract::head::{Completion, RequestHead};
use crate::contract::hooks::Hook;
use crate::contract::overlay::Edit;
use crate::contract::request_state::RequestState;
use crate::version::Version;

/// The plugins that saw a request, and their state. Dropping it runs their `on-complete`, so that happens exactly once.
pub struct Exchange {
    pub(super) chain: Arc<Chain>,
    /// Bit set of the plugins that saw the request.
    pub(super) visited: u64,
    /// The index of the last of them.
    pub(super) last: usize,
    /// The request as the plugins left it. Dropped after the request hooks unless something needs it later.
    pub(super) head: Option<Arc<RequestHead>>,
    pub(super) response_edits: Vec<Edit>,
    pub(super) observer: Option<Observer>,
    /// Set if a plugin has `on-complete`.
    pub(super) started: Option<Instant>,
    pub(super) completion: Option<Box<Completion>>,
    /// The index of the plugin that has responded.
    pub(super) responder: Option<usize>,
    /// Set if a plugin transforms a body.
    pub(super) written: Option<WrittenState>,
    pub(super) wants_whole_body: bool,
    /// Delays the `on-unload` of the plugins that saw the request.
    pub(super) in_flight: Vec<TaskTrackerToken>,
}

/// Prepares the hooks that follow a request, for a plugin that sees it.
pub(super) fn track(plugin: &Version, started: &mut Option<Instant>, in_flight: &mut Vec<TaskTrackerToken>) {
    if plugin.hooks.contains(Hook::Complete) {
        started.get_or_insert_with(Instant::now);
    }
    if plugin.hooks.contains(Hook::Unload) {
        in_flight.push(plugin.requests.token());
    }
}

impl Exchange {
    /// The last plugin that saw the request. If the chain stopped early, this is the one that responded or failed.
    pub fn last(&self) -> Option<&str> {
        (self.visited != 0).then(|| self.chain.plugins[self.last].config.name.as_str())
    }

    /// Whether a plugin that could deny requests for `endpoint` has not seen this one.
    pub fn skips_guard_of(&self, endpoint: &str) -> bool {
        self.chain.plugins.iter().enumerate().any(|(i, plugin)| {
            self.visited & (1 << i) == 0
                && [Hook::Request, Hook::RequestBody, Hook::Connect]
                    .into_iter()
                    .any(|hook| plugin.hooks.contains(hook))
                && plugin.matches(Some(endpoint))
        })
    }

    /// Whether the caller must keep this until the request ends.
    pub fn is_needed(&self) -> bool {
        self.head.is_some()
            || !self.response_edits.is_empty()
            || self.wants_response()
            || !self.in_flight.is_empty()
    }

    /// Whether any plugin that saw the request has a response hook.
    pub fn wants_response(&self) -> bool {
        self.visited().any(|plugin| plugin.hooks.sees_response())
    }

    /// Header edits that request hooks made for the response, proxied or local.
    pub fn response_edits(&self) -> &[Edit] {
        &self.response_edits
    }

    /// The state that the request and response hooks stored.
    pub fn state(&self) -> Option<&RequestState> {
        self.head.as_ref()?.state.as_deref()
    }

    /// Adds what the transforms have stored so far to [`Exchange::state`].
    pub fn collect_state(&mut self) {
        if let Some((written, head)) = self.written.as_ref().zip(self.head.as_mut()) {
            observer::merge_state(head, written);
        }
    }

    /// Passes a chunk of the response body to the plugins that observe it. Never waits.
    pub fn observe(&self, chunk: &[u8], end: bool) {
        if let Some(observer) = &self.observer {
            observer.tap().send(chunk, end);
        }
    }

    /// Does that for all of a body.
    pub fn add_observer(&self, body: &mut BodyStream) {
        match &self.observer {
            Some(observer) if !body.is_complete() => body.add(observer.tap()),
            _ => self.observe(body.ready_bytes(), true),
        }
    }

    /// Whether the response hooks have failed because a plugin cannot work on a range. They may run again.
    pub fn wants_whole_body(&self) -> bool {
        self.wants_whole_body
    }

    /// How much of a transformed request body of this length may be buffered, if it fits a plugin's `max_body`.
    pub fn buffer_limit(&self, length: u64) -> Option<usize> {
        self.visited()
            .filter(|plugin| length <= plugin.config.max_body.0)
            .map(|plugin| plugin.config.max_output())
            .max()
    }

    /// Whether a plugin has `on-complete`.
    pub fn wants_completion(&self) -> bool {
        self.started.is_some()
    }

    /// Ends the request. Without this call, `on-complete` reports that it was canceled.
    pub fn complete(mut self, completion: Completion) {
        self.completion = Some(Box::new(completion));
    }

    fn visited(&self) -> impl DoubleEndedIterator<Item = &Arc<Version>> {
        let plugins = self.chain.plugins.iter().enumerate();
        plugins.filter(|(i, _)| self.visited & (1 << i) != 0).map(|(_, plugin)| plugin)
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let (Some(started), Some(head)) = (self.started, self.head.take()) else { return };
        let canceled = || Completion {
            status: 0,
            error: Some("canceled".into()),
            bytes_in: 0,
            bytes_out: 0,
            duration_ms: started.elapsed().as_millis() as u64,
        };
        let completion = self.completion.take().map_or_else(canceled, |completion| *completion);
        let plugins = self.visited().rev().filter(|plugin| plugin.hooks.contains(Hook::Complete));
        let (plugins, in_flight) = (plugins.cloned().collect(), std::mem::take(&mut self.in_flight));
        observer::complete(plugins, head, (self.observer.take(), self.written.take()), completion, in_flight);
    }
}
