//! The plugin state of one request.

use std::sync::Arc;
use std::time::Instant;

use http::HeaderMap;
use piko_body::BodyStream;
use piko_wire::header_log::HeaderLog;
use smol_str::SmolStr;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::observer::{self, Observer};
use super::plugin_set::PluginSet;
use super::retry::{Retries, Retry};
use super::target::TargetAdditions;
use super::transform::WrittenState;
use super::waivers::Waivers;
use super::way::Way;
use crate::chain::Chain;
use crate::contract::head::{Completion, RequestHead};
use crate::contract::hooks::Hook;
use crate::contract::overlay::Edit;
use crate::contract::request_state::RequestState;
use crate::contract::upstream::ChosenUpstream;
use crate::version::Version;

/// The plugins that saw a request, and their state. Dropping it runs their `on-complete`, so that happens exactly once.
pub struct Exchange {
    pub(super) chain: Arc<Chain>,
    /// The plugins that match an endpoint on the request's way.
    pub(super) matched: PluginSet,
    /// The plugins that have seen the request.
    pub(super) visited: PluginSet,
    /// The plugins whose `on-complete` is up to this exchange, rather than to that of another attempt.
    pub(super) incomplete: PluginSet,
    /// The position of the last plugin that saw the request.
    pub(super) last: usize,
    /// The request as the plugins left it. It is dropped after the request hooks, unless something needs it later.
    pub(super) head: Option<Arc<RequestHead>>,
    /// The request as `on-authenticate` last left it. It has the client's credentials, so no other plugin gets it.
    pub(super) authenticated: Option<Arc<RequestHead>>,
    pub(super) waivers: Waivers,
    pub(super) upstream: Option<Box<ChosenUpstream>>,
    pub(super) response_edits: Vec<Edit>,
    pub(super) observer: Option<Observer>,
    /// The time at which the first plugin with `on-complete` saw the request, if one has.
    pub(super) started: Option<Instant>,
    pub(super) completion: Option<Box<Completion>>,
    /// The position of the plugin that has responded.
    pub(super) responder: Option<usize>,
    /// The state that transforms have written, if a plugin transforms a body.
    pub(super) written: Option<WrittenState>,
    pub(super) wants_whole_body: bool,
    /// The tokens that delay the `on-unload` of the plugins that saw the request.
    pub(super) in_flight: Vec<TaskTrackerToken>,
    pub(super) way: Way,
    pub(super) additions: TargetAdditions,
    pub(super) own_log: Option<Box<OwnLog>>,
    /// The node's permission to retry, which the next run of the response hooks takes.
    pub(super) retries: Option<Box<dyn Retries>>,
    /// The retry that a plugin has requested.
    pub(super) retry: Option<Retry>,
}

/// The header edits of a request whose caller keeps no log, because it uses the methods in `compat`.
pub(super) struct OwnLog {
    pub(super) client_headers: Arc<HeaderMap>,
    pub(super) edits: HeaderLog,
}

impl Chain {
    /// Starts a request that no plugin has seen yet.
    pub fn start(self: Arc<Self>) -> Exchange {
        Exchange {
            chain: self,
            matched: PluginSet::default(),
            visited: PluginSet::default(),
            incomplete: PluginSet::default(),
            last: 0,
            head: None,
            authenticated: None,
            waivers: Waivers::default(),
            upstream: None,
            response_edits: Vec::new(),
            observer: None,
            started: None,
            completion: None,
            responder: None,
            written: None,
            wants_whole_body: false,
            in_flight: Vec::new(),
            way: Way::default(),
            additions: TargetAdditions::default(),
            own_log: None,
            retries: None,
            retry: None,
        }
    }
}

impl Exchange {
    /// Adds the request's endpoint to its way, with those whose routes have forwarded it. The plugins of each one run,
    /// so that no reroute can bypass a guard.
    pub fn enter(&mut self, endpoint: Option<&SmolStr>, via: &[SmolStr]) {
        for (position, plugin) in self.chain.plugins.iter().enumerate() {
            if !self.matched.contains(position) && plugin.matches_way(endpoint, via) {
                self.matched.insert(position);
            }
        }
        self.set_head_endpoint(endpoint);
        self.upstream.take_if(|chosen| !chosen.is_for(endpoint));
    }

    /// Sets the endpoint that later hooks see. The head is copied only if that changes it.
    pub(super) fn set_head_endpoint(&mut self, endpoint: Option<&SmolStr>) {
        if let Some(head) = &mut self.head
            && head.endpoint.as_ref() != endpoint
        {
            Arc::make_mut(head).endpoint = endpoint.cloned();
        }
    }

    /// Returns the agent that a plugin has chosen at the present endpoint.
    pub fn upstream(&self) -> Option<&ChosenUpstream> {
        self.upstream.as_deref()
    }

    /// Returns the position of the first plugin that matches the way and has not run.
    pub fn next_plugin(&self) -> Option<usize> {
        self.pending().first()
    }

    /// Whether a plugin that matches the way and has not run can transform the request body.
    pub fn may_transform(&self) -> bool {
        self.select(self.pending())
            .filter_map(|plugin| plugin.compiled())
            .any(|compiled| compiled.imports_transform)
    }

    /// Records that the plugin at this position sees the request, so that its later hooks run and its `on-unload`
    /// waits.
    pub(super) fn visit(&mut self, position: usize) {
        let plugin = &self.chain.plugins[position];
        self.visited.insert(position);
        self.incomplete.insert(position);
        if plugin.hooks.contains(Hook::Complete) {
            self.started.get_or_insert_with(Instant::now);
        }
        if plugin.hooks.contains(Hook::Unload) {
            self.in_flight.push(plugin.requests.token());
        }
    }

    /// Returns the name of the last plugin that saw the request. If the chain stopped early, this is the one that
    /// responded or failed.
    pub fn last(&self) -> Option<&str> {
        if self.visited.is_empty() {
            return None;
        }
        Some(self.chain.plugins[self.last].config.name.as_str())
    }

    /// Whether a plugin that could deny requests for `endpoint` has not seen this one.
    #[deprecated(note = "use `enter` and `next_plugin`, which run that plugin")]
    pub fn skips_guard_of(&self, endpoint: &str) -> bool {
        let guards = [Hook::Request, Hook::RequestBody, Hook::Connect];
        self.select(self.visited.complement()).any(|plugin| {
            guards.into_iter().any(|hook| plugin.hooks.contains(hook)) && plugin.matches(Some(endpoint))
        })
    }

    /// Whether the caller must keep the exchange until the request ends.
    pub fn is_needed(&self) -> bool {
        self.head.is_some()
            || !self.response_edits.is_empty()
            || self.wants_response()
            || !self.in_flight.is_empty()
    }

    /// Returns the request headers, if a later hook can read them.
    pub fn headers(&self) -> Option<&HeaderMap> {
        self.head.as_ref().map(|head| &*head.headers)
    }

    /// Replaces the request headers that later hooks read.
    pub fn set_headers(&mut self, headers: HeaderMap) {
        if let Some(head) = &mut self.head {
            Arc::make_mut(head).headers = Arc::new(headers);
        }
    }

    /// Whether any plugin that saw the request has a response hook.
    pub fn wants_response(&self) -> bool {
        self.visited().any(|plugin| plugin.hooks.sees_response())
    }

    /// Returns the header edits that request hooks have made for the response, whether it is proxied or local.
    pub fn response_edits(&self) -> &[Edit] {
        &self.response_edits
    }

    /// Returns the state that the request and response hooks have stored.
    pub fn state(&self) -> Option<&RequestState> {
        self.head.as_ref().or(self.authenticated.as_ref())?.state.as_deref()
    }

    /// Returns a shared reference to [`Exchange::state`], for the head that the next hook gets.
    pub(super) fn latest_state(&self) -> Option<Arc<RequestState>> {
        self.head.as_ref().or(self.authenticated.as_ref())?.state.clone()
    }

    /// Adds what the transforms have stored so far to [`Exchange::state`].
    pub fn collect_state(&mut self) {
        if let Some(written) = &self.written
            && let Some(head) = &mut self.head
        {
            observer::merge_state(head, written);
        }
    }

    /// Passes a chunk of the response body to the plugins that observe it. Never waits.
    pub fn observe(&self, chunk: &[u8], end: bool) {
        if let Some(observer) = &self.observer {
            observer.tap().send(chunk, end);
        }
    }

    /// Passes a whole response body to the plugins that observe it: at once if it is complete, or else as it streams.
    pub fn add_observer(&self, body: &mut BodyStream) {
        match &self.observer {
            Some(observer) if !body.is_complete() => body.add(observer.tap()),
            _ => self.observe(body.ready_bytes(), true),
        }
    }

    /// Whether the response hooks have failed because a plugin cannot work on a range. The caller may then request the
    /// whole body, and run them again.
    pub fn wants_whole_body(&self) -> bool {
        self.wants_whole_body
    }

    /// Returns how much of a transformed request body may be buffered, or `None` if its original `length` fits no
    /// plugin's `max_body`.
    pub fn buffer_limit(&self, length: u64) -> Option<usize> {
        self.visited()
            .filter(|plugin| length <= plugin.config.max_body.0)
            .map(|plugin| plugin.config.max_output())
            .max()
    }

    /// Whether a plugin that saw the request has `on-complete`.
    pub fn wants_completion(&self) -> bool {
        self.started.is_some()
    }

    /// Ends the request. Without this call, `on-complete` reports that it was canceled.
    pub fn complete(mut self, completion: Completion) {
        self.completion = Some(Box::new(completion));
    }

    /// Returns the plugins that match the way and have not run.
    fn pending(&self) -> PluginSet {
        self.matched.difference(self.visited)
    }

    fn visited(&self) -> impl DoubleEndedIterator<Item = &Arc<Version>> {
        self.select(self.visited)
    }

    fn select(&self, set: PluginSet) -> impl DoubleEndedIterator<Item = &Arc<Version>> {
        let plugins = self.chain.plugins.iter().enumerate();
        plugins.filter(move |(position, _)| set.contains(*position)).map(|(_, plugin)| plugin)
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let Some(started) = self.started else { return };
        // Without a head, no plugin has seen the request except in `on-authenticate`.
        let Some(head) = self.head.take().or_else(|| self.authenticated.take()) else { return };

        let completion = match self.completion.take() {
            Some(completion) => *completion,
            None => Completion {
                status: 0,
                error: Some("canceled".into()),
                bytes_in: 0,
                bytes_out: 0,
                duration_ms: started.elapsed().as_millis() as u64,
            },
        };
        let plugins =
            self.select(self.incomplete).rev().filter(|plugin| plugin.hooks.contains(Hook::Complete));
        let plugins = plugins.cloned().collect();
        let in_flight = std::mem::take(&mut self.in_flight);
        observer::complete(plugins, head, self.observer.take(), self.written.take(), completion, in_flight);
    }
}
