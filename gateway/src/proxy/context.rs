//! Per-request state, from the request head to the access log line.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Extensions, HeaderValue};
use piko_auth::{AdmittedRequest, Denied};
use piko_plugin_host::Exchange;
use piko_telemetry::traces::Recording;
use piko_wire::{EndpointKey, RouteKey};
use pingora_http::RequestHeader;
use smol_str::SmolStr;

use super::body_buffer::BodyBuffer;
use super::forward::response_body::ResponseBody;
use crate::downstream::head::connection;
use crate::downstream::head::forwarded::ClientInfo;
use crate::downstream::head::parse::{self, ParsedHead};
use crate::error::Failure;
use crate::metrics::{EndpointRequest, GaugeGuard};
use crate::policy::limit::bandwidth::Throttle;
use crate::policy::state::PolicyState;
use crate::route::affinity::Key;
use crate::route::dispatch::Attempts;
use crate::route::limiter::Permit;
use crate::route::{Destination, InFlight};

/// The index of an endpoint's policy in the configuration snapshot that serves the request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PolicyId(pub(super) usize);

/// Endpoints to try after the current one fails.
pub(super) struct Fallbacks {
    pub(super) destinations: VecDeque<Destination>,
    /// A request that is not idempotent may be sent again.
    pub(super) any_method: bool,
}

/// A response body that filters may read or replace before it is sent.
pub(super) struct HeldResponse {
    pub(super) buffer: BodyBuffer,
    /// The part that follows `buffer`. `None` if the node or a filter generated the body.
    pub(super) rest: Option<ResponseBody>,
}

impl HeldResponse {
    pub(super) fn replace(&mut self, body: &[u8]) {
        *self = HeldResponse { buffer: BodyBuffer::complete(body), rest: None };
    }
}

/// Pingora's `CTX`. Fields are grouped by the phase that sets them.
pub(crate) struct RequestContext {
    pub(super) started: Instant,
    /// Counts the request as in flight, even if its task is aborted.
    pub(super) in_flight: Option<GaugeGuard>,
    pub(super) client_info: ClientInfo,
    pub(super) head: ParsedHead,
    /// The client waits for a 100 before it sends its body (RFC 9110, section 10.1.1).
    pub(super) expects_continue: bool,
    /// Path and headers, in bytes.
    pub(super) request_size: usize,
    pub(super) trace: Option<Box<Recording>>,

    /// The verified token. Present only during `request_filter`.
    pub(super) identity: Option<AdmittedRequest>,
    /// Why the token was not accepted, if a policy may still admit the request. `identity` is then anonymous.
    pub(super) token_error: Option<Denied>,
    /// The endpoint of the request's custom domain, until it is resolved.
    pub(super) claimed: Option<EndpointKey>,
    /// Set if any policy is configured.
    pub(super) state: Option<Box<PolicyState>>,
    /// The destination so far, which a filter may replace. Present only during `request_filter`.
    pub(super) destination: Option<Destination>,
    pub(super) policy: PolicyId,
    /// State that a filter carries from the request to the response, by type.
    pub(super) extensions: Extensions,
    /// The plugins that saw the request, if they have later hooks or state.
    pub(super) plugins: Option<Box<Exchange>>,
    /// The request body, if a filter has read it.
    pub(super) request_body: Option<Box<BodyBuffer>>,
    pub(super) fallbacks: Option<Box<Fallbacks>>,
    /// The plugin that responded or failed.
    pub(super) plugin: Option<SmolStr>,
    pub(super) endpoint: Option<EndpointKey>,
    /// Time to the response head. `None` is unlimited.
    pub(super) timeout: Option<Duration>,
    /// The listener that serves the endpoint, which may be a wildcard.
    pub(super) route: Option<RouteKey>,

    /// The client's HTTP/1 connection.
    pub(super) connection: Option<Arc<connection::Connection>>,
    pub(super) affinity_key: Option<Key>,
    pub(super) permit: Option<Permit>,

    /// The request is idempotent and has no body, so it may leave an upstream that could already have it.
    pub(super) repeatable: bool,
    /// The result of `upstream_peer`, until the attempt takes it.
    pub(super) upstream: Option<InFlight>,
    pub(super) attempts: Attempts,
    pub(super) attempt_started: Option<Instant>,
    pub(super) endpoint_metrics: Option<EndpointRequest>,
    /// Time spent waiting for a permit and for upstreams.
    pub(super) queued: Duration,
    /// Time spent in attempts that were retried.
    pub(super) retried: Duration,

    /// Present only during `response_filter`, and only if a plugin has a response hook.
    pub(super) response: Option<Box<HeldResponse>>,
    /// Time from the start of the request to the response head.
    pub(super) first_byte: Option<Duration>,
    /// The ID of the agent that responded, if it is connected to another node.
    pub(super) remote_agent: Option<HeaderValue>,
    pub(super) failure: Option<Failure>,
    /// For [`Failure::NoUpstream`]: the time since the endpoint lost its last upstream.
    pub(super) gone: Option<Duration>,
}

impl RequestContext {
    pub(super) fn new() -> RequestContext {
        RequestContext {
            started: Instant::now(),
            in_flight: None,
            client_info: ClientInfo::default(),
            head: ParsedHead::default(),
            expects_continue: false,
            request_size: 0,
            trace: None,
            identity: None,
            token_error: None,
            claimed: None,
            state: None,
            timeout: None,
            destination: None,
            policy: PolicyId::default(),
            extensions: Extensions::new(),
            plugins: None,
            request_body: None,
            fallbacks: None,
            plugin: None,
            endpoint: None,
            route: None,
            connection: None,
            affinity_key: None,
            permit: None,
            repeatable: false,
            upstream: None,
            attempts: Attempts::default(),
            attempt_started: None,
            endpoint_metrics: None,
            queued: Duration::ZERO,
            retried: Duration::ZERO,
            response: None,
            first_byte: None,
            remote_agent: None,
            failure: None,
            gone: None,
        }
    }

    /// Whether a route forwarded the request after the plugins ran.
    pub(super) fn is_routed_after_plugins(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.is_routed_after_plugins)
    }

    /// The bandwidth limits of the request.
    pub(super) fn throttles(&self) -> &[Throttle] {
        self.state.as_ref().map_or(&[], |state| &state.throttles)
    }

    /// The ID of the client's connection, once it has started NTLM or Negotiate authentication.
    pub(super) fn ntlm_connection(&self) -> Option<&HeaderValue> {
        self.connection.as_ref()?.name()
    }

    /// The consistent-hash key. NTLM takes precedence, because only one service knows the login.
    pub(super) fn hash_key(&self) -> Option<Key> {
        self.ntlm_connection().map(|id| Key::of(id.as_bytes())).or(self.affinity_key)
    }

    /// The host for logs and traces, which also show that of an invalid request.
    pub(super) fn logged_host<'a>(&'a self, head: &'a RequestHeader) -> Option<&'a str> {
        self.head.host().or_else(|| parse::authority(head).ok().flatten())
    }
}
