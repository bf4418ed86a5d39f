//! Per-request state, from the request head to the access log line.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, StatusCode};
use piko_body::BodyStream;
use piko_policy::config::CompressSettings;
use piko_policy::share::Share;
use piko_policy::{Body, Failure};
use piko_telemetry::traces::Recording;
use piko_wire::Protocol;
use pingora_http::RequestHeader;
use smol_str::SmolStr;
use tokio::sync::watch;

use super::admitted::Admitted;
use super::body::response::ResponseBody;
use super::endpoint_attempt::EndpointAttempt;
use super::reroutes::allowance::Allowance;
use super::reroutes::{Reroutes, is_denial};
use crate::downstream::client::Client;
use crate::downstream::head::connection;
use crate::downstream::head::forwarded::ClientInfo;
use crate::downstream::head::parse::{self, ParsedHead};
use crate::metrics::GaugeGuard;
use crate::route::affinity::Key;
use crate::runtime::phase::Phase;

/// Pingora's `CTX`. Fields are grouped by the phase that sets them.
pub(crate) struct RequestContext {
    pub(super) started: Instant,
    /// The tenants' generation when the request began.
    pub(super) generation: u64,
    /// The guard that counts the request as in flight, and stops doing so even if its task is aborted.
    pub(super) in_flight: Option<GaugeGuard>,
    pub(super) client_info: ClientInfo,
    pub(super) head: ParsedHead,
    /// Whether the client still waits for a 100 before it sends its body (RFC 9110, section 10.1.1).
    pub(super) expects_continue: bool,
    /// The size of the path and the headers, in bytes.
    pub(super) request_size: usize,
    pub(super) trace: Option<Box<Recording>>,

    /// Whether the request is an agent's handshake, which belongs on the upstream port.
    pub(super) has_agent_token: bool,
    /// The attempt that is being admitted or sent.
    pub(super) current: EndpointAttempt,
    /// The state that outlasts an attempt. It exists once a plugin can retry the request, or has set fallbacks.
    pub(super) reroutes: Option<Box<Reroutes>>,
    /// The result of `request_filter`, until the next phase forwards it.
    pub(super) admitted: Option<Admitted>,

    /// The client's HTTP/1 connection.
    pub(super) connection: Option<Arc<connection::Connection>>,
    /// The guard that counts the client's connection against the tenant's share of the port.
    pub(super) port_share: Option<Arc<Share>>,

    /// Whether the request is idempotent and has no body, so that it may leave an upstream that could already have it.
    pub(super) repeatable: bool,
    /// The time at which the latest selection of an upstream ended.
    pub(super) attempt_started: Option<Instant>,
    /// The time spent waiting for a permit and for upstreams.
    pub(super) queued: Duration,
    /// The time spent in attempts that were retried.
    pub(super) retried: Duration,

    /// The response body, which is here only during `response_filter`, and only if a plugin or `compress` may edit it.
    pub(super) response: Option<Box<ResponseBody>>,
    /// The failure that `fail_to_proxy` has handled.
    pub(super) failure: Option<Failure>,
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
            has_agent_token: false,
            current: EndpointAttempt::default(),
            reroutes: None,
            admitted: None,
            connection: None,
            port_share: None,
            repeatable: false,
            attempt_started: None,
            queued: Duration::ZERO,
            retried: Duration::ZERO,
            response: None,
            failure: None,
        }
    }

    /// The endpoints that routes led away from.
    pub(super) fn via(&self) -> &[SmolStr] {
        self.current.policy.as_ref().map_or(&[], |state| state.via())
    }

    /// Lets the hooks that run next call `request.retry`, and returns whether any can. A TCP connection is never
    /// retried this way.
    pub(super) fn allow_retries(&mut self, client: &Client, phase: &watch::Receiver<Phase>) -> bool {
        let Some(reroutes) = &self.reroutes else { return false };
        let Some(exchange) = &mut self.current.plugins else { return false };
        if self.head.protocol() != Protocol::Http {
            return false;
        }
        let Some(allowance) = Allowance::new(&self.current.checkpoints, &reroutes.upload, client, phase)
        else {
            return false;
        };
        exchange.allow_retries(Box::new(allowance));
        true
    }

    /// Whether this response is a reason to try the next fallback: a 5xx, or a fallback's denial by its listener.
    pub(super) fn calls_for_fallback(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        let Some(reroutes) = &self.reroutes else { return false };
        let has_failed = status.is_server_error() && !reroutes.ends_loop(status);
        has_failed || self.current.checkpoints.is_fallback() && is_denial(status, headers)
    }

    /// The number of upstreams that have been tried, at all endpoints.
    pub(super) fn tries(&self) -> usize {
        self.current.upstreams.count + self.reroutes.as_ref().map_or(0, |reroutes| reroutes.tries)
    }

    /// Returns a new chain of the policies' filters for one of the request's bodies, or `None` if it needs none.
    pub(super) fn body_filters(&self, body: Body) -> Option<Box<BodyStream>> {
        self.current.policy.as_ref()?.body_filters(body)
    }

    /// The user whom a policy has verified, or else the holder of the token.
    pub(super) fn user(&self) -> Option<&str> {
        let by_policy = self.current.policy.as_ref().and_then(|state| state.user());
        by_policy.or(self.current.token_holder.as_deref())
    }

    pub(super) fn compression(&self) -> Option<&CompressSettings> {
        self.current.policy.as_ref()?.compression()
    }

    /// The ID of the client's connection, once it has started NTLM or Negotiate authentication.
    pub(super) fn ntlm_connection(&self) -> Option<&HeaderValue> {
        self.connection.as_ref()?.name()
    }

    /// The consistent-hash key. NTLM takes precedence, because only one service knows the login.
    pub(super) fn hash_key(&self) -> Option<Key> {
        self.ntlm_connection().map(|id| Key::of(id.as_bytes())).or(self.current.affinity_key)
    }

    /// The host for logs and traces. It comes from the raw head if the request was too invalid to be parsed.
    pub(super) fn logged_host<'a>(&'a self, head: &'a RequestHeader) -> Option<&'a str> {
        self.head.host().or_else(|| parse::authority(head).ok().flatten())
    }
}
