//! Per-request state, from the request head to the access log line.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue};
use piko_body::BodyStream;
use piko_plugin_host::Exchange;
use piko_policy::config::CompressSettings;
use piko_policy::share::Share;
use piko_policy::{Body, PolicyState};
use piko_telemetry::traces::Recording;
use piko_wire::header_log::HeaderLog;
use piko_wire::{EndpointKey, Protocol};
use pingora_http::RequestHeader;
use smol_str::SmolStr;
use tokio::sync::watch;

use super::admitted::Admitted;
use super::forward::response_body::ResponseBody;
use super::reroutes::Reroutes;
use super::reroutes::checkpoint::SavedRequest;
use crate::downstream::client::Client;
use crate::downstream::head::connection;
use crate::downstream::head::forwarded::ClientInfo;
use crate::downstream::head::parse::{self, ParsedHead};
use crate::metrics::{EndpointRequest, GaugeGuard};
use crate::route::affinity::Key;
use crate::route::dispatch::Attempts;
use crate::route::limiter::Permit;
use crate::runtime::phase::Phase;
use piko_policy::Failure;

/// Pingora's `CTX`. Fields are grouped by the phase that sets them.
pub(crate) struct RequestContext {
    pub(super) started: Instant,
    /// Of the tenants in the request's snapshot.
    pub(super) generation: u64,
    /// Counts the request as in flight, even if its task is aborted.
    pub(super) in_flight: Option<GaugeGuard>,
    pub(super) client_info: ClientInfo,
    pub(super) head: ParsedHead,
    /// The client waits for a 100 before it sends its body (RFC 9110, section 10.1.1).
    pub(super) expects_continue: bool,
    /// Path and headers, in bytes.
    pub(super) request_size: usize,
    pub(super) trace: Option<Box<Recording>>,

    /// Set if any policy is configured.
    pub(super) policy: Option<Box<PolicyState>>,
    /// The plugins that saw the request, if they have later hooks or state.
    pub(super) plugins: Option<Box<Exchange>>,
    /// Set if a plugin can retry the request, or has set fallbacks.
    pub(super) reroutes: Option<Box<Reroutes>>,
    /// The client's `Accept-Encoding`, if a plugin has edited it.
    pub(super) accept_encoding: Option<Box<HeaderMap>>,
    /// The edits of the request headers, with their authors.
    pub(super) edits: HeaderLog,
    /// The subject of the token, if that alone has admitted the request.
    pub(super) token_holder: Option<SmolStr>,
    /// The plugin that responded or failed.
    pub(super) plugin: Option<SmolStr>,
    /// The endpoint and its listener, for logs and metrics.
    pub(super) endpoint: Option<EndpointKey>,
    pub(super) listener: Option<EndpointKey>,
    /// For plugins: the endpoint of a request that was rejected before it had one.
    pub(super) requested: Option<SmolStr>,
    /// The result of `request_filter`, until the next phase forwards it.
    pub(super) admitted: Option<Admitted>,

    /// The client's HTTP/1 connection.
    pub(super) connection: Option<Arc<connection::Connection>>,
    pub(super) affinity_key: Option<Key>,
    /// The `Set-Cookie` value for a client that had no affinity cookie.
    pub(super) affinity_cookie: Option<HeaderValue>,
    pub(super) permit: Option<Permit>,
    /// Counts its connection against its tenant's share of the port.
    pub(super) port_share: Option<Arc<Share>>,

    /// The request is idempotent and has no body, so it may leave an upstream that could already have it.
    pub(super) repeatable: bool,
    pub(super) attempts: Attempts,
    pub(super) attempt_started: Option<Instant>,
    pub(super) endpoint_metrics: Option<EndpointRequest>,
    /// Time spent waiting for a permit and for upstreams.
    pub(super) queued: Duration,
    /// Time spent in attempts that were retried.
    pub(super) retried: Duration,

    /// Present only during `response_filter`, and only if a plugin or `compress` may edit the body.
    pub(super) response: Option<Box<ResponseBody>>,
    /// Time from the start of the request to the response head.
    pub(super) first_byte: Option<Duration>,
    /// The ID of the agent that responded, if it is connected to another node.
    pub(super) remote_agent: Option<HeaderValue>,
    pub(super) failure: Option<Failure>,
    /// For [`Failure::NoUpstream`]: the time since the endpoint lost its last upstream.
    pub(super) gone: Option<Duration>,
}

impl RequestContext {
    pub(super) fn new(generation: u64) -> RequestContext {
        RequestContext {
            started: Instant::now(),
            generation,
            in_flight: None,
            client_info: ClientInfo::default(),
            head: ParsedHead::default(),
            expects_continue: false,
            request_size: 0,
            trace: None,
            policy: None,
            plugins: None,
            reroutes: None,
            accept_encoding: None,
            edits: HeaderLog::default(),
            token_holder: None,
            plugin: None,
            endpoint: None,
            listener: None,
            requested: None,
            admitted: None,
            connection: None,
            affinity_key: None,
            affinity_cookie: None,
            permit: None,
            port_share: None,
            repeatable: false,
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

    /// The endpoints that routes led away from.
    pub(super) fn via(&self) -> &[SmolStr] {
        self.policy.as_ref().map_or(&[], |state| state.via())
    }

    /// The request with this head, for a checkpoint.
    pub(super) fn save(&self, head: &RequestHeader) -> SavedRequest {
        SavedRequest {
            head: head.clone(),
            framing: self.head.body,
            port: self.head.destination.clone(),
            accept_encoding: None,
            edits: self.edits.clone(),
            token_holder: None,
            policy: self.policy.clone(),
            endpoint: None,
            listener: None,
            plugin: None,
        }
    }

    /// Makes `saved` the request, and saves the one that it replaces.
    pub(super) fn swap(&mut self, head: &mut RequestHeader, saved: &mut SavedRequest) {
        use std::mem::swap;
        swap(&mut saved.head, head);
        swap(&mut saved.framing, &mut self.head.body);
        swap(&mut saved.port, &mut self.head.destination);
        swap(&mut saved.accept_encoding, &mut self.accept_encoding);
        swap(&mut saved.edits, &mut self.edits);
        swap(&mut saved.token_holder, &mut self.token_holder);
        swap(&mut saved.policy, &mut self.policy);
        swap(&mut saved.endpoint, &mut self.endpoint);
        swap(&mut saved.listener, &mut self.listener);
        swap(&mut saved.plugin, &mut self.plugin);
    }

    /// Lets the hooks that run next call `request.retry`, if that is possible. It never is for a connection.
    pub(super) fn allow_retries(&mut self, client: &Client, phase: &watch::Receiver<Phase>) -> bool {
        let reroutes = self.reroutes.as_ref().filter(|_| self.head.protocol() == Protocol::Http);
        let allowed =
            reroutes.and_then(|reroutes| reroutes.allowance(client, phase)).zip(self.plugins.as_mut());
        allowed.map(|(allowance, exchange)| exchange.allow_retries(allowance)).is_some()
    }

    /// The number of upstreams that have been tried, at all endpoints.
    pub(super) fn tries(&self) -> usize {
        self.attempts.count + self.reroutes.as_ref().map_or(0, |reroutes| reroutes.tries)
    }

    /// A new chain of filters for one of the request's bodies, if it has any.
    pub(super) fn body_filters(&self, body: Body) -> Option<Box<BodyStream>> {
        self.policy.as_ref()?.body_filters(body)
    }

    /// The verified user.
    pub(super) fn user(&self) -> Option<&str> {
        self.policy.as_ref().and_then(|state| state.user()).or(self.token_holder.as_deref())
    }

    pub(super) fn compression(&self) -> Option<&CompressSettings> {
        self.policy.as_ref()?.compression()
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
