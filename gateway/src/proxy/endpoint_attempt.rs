//! One attempt at one endpoint. A retry or a fallback replaces it as a whole.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, StatusCode};
use piko_plugin_host::{Checkpoints, Exchange};
use piko_policy::PolicyState;
use piko_wire::EndpointKey;
use piko_wire::header_log::HeaderLog;
use smol_str::{SmolStr, ToSmolStr as _};

use super::reroutes::checkpoint::SavedRequest;
use crate::metrics::EndpointRequest;
use crate::route::affinity::Key;
use crate::route::dispatch::Attempts;
use crate::route::limiter::Permit;
use crate::route::preference::ChosenAgent;
use crate::route::target::agent_key;

/// The state of an attempt, from its admission to its response. Fields are grouped by the phase that sets them.
#[derive(Default)]
pub(super) struct EndpointAttempt {
    /// The edits of the request headers, with their authors.
    pub(super) edits: HeaderLog,
    /// The state of the policies, if any is configured.
    pub(super) policy: Option<Box<PolicyState>>,
    /// The plugins that saw the request, if they have later hooks or state.
    pub(super) plugins: Option<Box<Exchange>>,
    /// The points in this attempt's admission from which a retry or a fallback can start.
    pub(super) checkpoints: Checkpoints<SavedRequest>,
    /// The plugin that responded or failed.
    pub(super) plugin: Option<SmolStr>,
    /// The endpoint that plugins are shown for a request that was rejected before it had one.
    pub(super) requested: Option<SmolStr>,
    /// The agent that a plugin has chosen.
    pub(super) chosen_agent: Option<ChosenAgent>,

    /// The endpoint that the request is at, for logs and metrics.
    pub(super) endpoint: Option<EndpointKey>,
    /// The listener that serves the endpoint, which may be a wildcard. It is set once the request is authorized.
    pub(super) listener: Option<EndpointKey>,
    /// The subject of the token, if that alone has admitted the request.
    pub(super) token_holder: Option<SmolStr>,
    /// The client's `Accept-Encoding` and `Content-Type`, if the service gets others.
    pub(super) negotiation: Option<Box<HeaderMap>>,
    pub(super) affinity_key: Option<Key>,
    /// The `Set-Cookie` value for a client that had no affinity cookie.
    pub(super) affinity_cookie: Option<HeaderValue>,

    /// The permit of the concurrency limits.
    pub(super) permit: Option<Permit>,
    /// The upstreams of the endpoint that have been tried.
    pub(super) upstreams: Attempts,
    pub(super) endpoint_metrics: Option<EndpointRequest>,
    /// The time since the endpoint lost its last upstream, if it has none.
    pub(super) gone: Option<Duration>,

    /// The time from the start of the request to the response head.
    pub(super) first_byte: Option<Duration>,
    /// The ID of the agent that responded, if it is connected to another node.
    pub(super) remote_agent: Option<HeaderValue>,
}

impl EndpointAttempt {
    /// The name of the attempt's endpoint, which is empty until it has one.
    pub(super) fn endpoint_name(&self) -> SmolStr {
        self.endpoint.as_ref().map(EndpointKey::to_smolstr).unwrap_or_default()
    }

    /// The key of the agent that has responded.
    pub(super) fn responder(&self) -> Option<u32> {
        if let Some(local) = self.upstreams.last.as_ref()?.kind().agent_key() {
            return Some(local);
        }
        let remote_id = str::from_utf8(self.remote_agent.as_ref()?.as_bytes()).ok()?;
        Some(agent_key(remote_id))
    }

    /// The headers that decide the form of the response, given those that the service gets.
    pub(super) fn negotiation_headers<'a>(&'a self, for_service: &'a HeaderMap) -> &'a HeaderMap {
        self.negotiation.as_deref().unwrap_or(for_service)
    }

    /// Ends a fallback that was denied with this status. This attempt takes over the lasting effects of the fallback's
    /// guards, such as renewed sessions and spent rate limits.
    pub(super) fn keep_effects_of(&mut self, skipped: EndpointAttempt, status: StatusCode) {
        self.edits.keep_effects_of(&skipped.edits);
        if let Some(own) = &mut self.policy
            && let Some(other) = &skipped.policy
        {
            own.keep_effects_of(other);
        }
        if let Some(exchange) = skipped.plugins {
            exchange.abandon(status);
        }
    }
}
