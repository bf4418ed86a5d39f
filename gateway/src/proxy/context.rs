//! What is known of one request, from its head to its line in the access log.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use http::HeaderValue;
use piko_plugin_host::ResponseChain;
use piko_telemetry::traces::Recording;
use piko_wire::EndpointKey;
use smol_str::SmolStr;

use super::filter::affinity::KnownClient;
use super::head::forwarded::ClientInfo;
use super::head::ntlm;
use super::head::parse::ParsedHead;
use super::limiter::Permit;
use crate::error::Failure;
use crate::metrics::{EndpointRequest, GaugeGuard};
use crate::route::affinity::Key;
use crate::route::{Exclusion, Target};

pub(crate) struct Request {
    pub(crate) started: Instant,
    pub(crate) incoming: ParsedHead,
    pub(crate) client_info: ClientInfo,
    /// The client waits for a 100 before it sends its body (RFC 9110, section 10.1.1).
    pub(crate) expects: bool,
    /// Path and headers, bytes.
    pub(crate) request_size: usize,
    /// The endpoint it asks for.
    pub(crate) endpoint: Option<EndpointKey>,
    /// The same, or the wildcard that takes it.
    pub(crate) listener: Option<EndpointKey>,
    /// The plugins that want its response.
    pub(crate) taken: Option<ResponseChain>,
    /// The plugin that answered it, or failed.
    pub(crate) plugin: Option<SmolStr>,
    pub(crate) target: Option<Arc<Target>>,
    /// The id of the agent that answered, where that is another node's.
    pub(crate) agent: OnceLock<HeaderValue>,
    /// The client's connection, if it is one of HTTP/1.
    pub(crate) connection: Option<Arc<ntlm::Connection>>,
    /// What the client is known again by, where the endpoint asks for that.
    pub(crate) known: KnownClient,
    /// Ways that are not taken again.
    pub(crate) tried: Vec<Exclusion>,
    pub(crate) tries: usize,
    pub(crate) failure: Option<Failure>,
    /// For how long its endpoint has had no upstream, where it failed for that.
    pub(crate) gone: Option<Duration>,
    /// Counts the request for its endpoint, once that has an upstream.
    pub(crate) to_endpoint: Option<EndpointRequest>,
    /// How long it waited for a place and for upstreams.
    pub(crate) queued: Duration,
    /// How long it was with upstreams that another try followed, where clients are told.
    pub(crate) given_up: Duration,
    /// When its answer began, counted from its start.
    pub(crate) first_byte: OnceLock<Duration>,
    /// Its span, where it is traced.
    pub(crate) trace: Option<Box<Recording>>,
    /// The places it holds at the limits on requests at work.
    pub(crate) place: Option<Permit>,
    /// Counts the request for as long as it is served, also when its task is cut.
    pub(crate) in_flight: Option<GaugeGuard>,
}

impl Request {
    /// One that has just begun.
    pub(crate) fn new() -> Request {
        Request {
            started: Instant::now(),
            incoming: ParsedHead::default(),
            client_info: ClientInfo::default(),
            expects: false,
            request_size: 0,
            endpoint: None,
            listener: None,
            taken: None,
            plugin: None,
            target: None,
            agent: OnceLock::new(),
            connection: None,
            known: KnownClient::default(),
            tried: Vec::new(),
            tries: 0,
            failure: None,
            gone: None,
            to_endpoint: None,
            queued: Duration::ZERO,
            given_up: Duration::ZERO,
            first_byte: OnceLock::new(),
            trace: None,
            place: None,
            in_flight: None,
        }
    }

    /// The name of the client's connection, where a login of that has begun.
    pub(crate) fn login(&self) -> Option<&HeaderValue> {
        self.connection.as_ref()?.name()
    }

    /// What decides to which agent all requests of the client go: a login is known to one service alone.
    pub(crate) fn key(&self) -> Option<Key> {
        self.login().map(|name| Key::of(name.as_bytes())).or(self.known.key)
    }
}
