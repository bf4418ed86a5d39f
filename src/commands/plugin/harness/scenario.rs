//! The events that a plugin is tested with, and the report of what happened.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method};
use piko_plugin_host::{
    Chain, ChosenUpstream, Edit, Hook, ListenOutcome, Listener, LocalResponse, PluginError, RequestHead,
    RequestState, Rewrite,
};

use super::chunks::Chunks;
use super::input::Claims;
use super::mocks::Fetch;

/// An event that a plugin handles.
pub(crate) enum Scenario {
    /// An HTTP request or a TCP connection.
    Request(Box<Request>),
    Listen(Box<Listener>),
    Tick,
    Unload,
}

pub(crate) struct Request {
    pub(crate) head: RequestHead,
    pub(crate) body: Chunks,
    /// The response to each attempt. Without one, the response hooks do not run.
    pub(crate) responses: VecDeque<ServiceResponse>,
    /// The node's response, before any plugin has seen the request.
    pub(crate) rejected: Option<ServiceResponse>,
    /// Whether `any_of` asks the plugin. By default it does if the plugin has `on-authenticate`, unless its `on-request`
    /// makes the same check.
    pub(crate) authenticate: Option<bool>,
}

pub(crate) struct ServiceResponse {
    pub(crate) status: http::StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Chunks,
    /// The node generates the response with this error code.
    pub(crate) error: Option<String>,
    /// The ID of the agent that responds. By default it is the one that the plugin has chosen.
    pub(crate) upstream: Option<String>,
}

/// The result of a scenario.
pub(crate) struct Report {
    pub(crate) verdict: Verdict,
    /// The request of each attempt.
    pub(crate) attempts: Vec<Sent>,
    /// Edits that request hooks made for the response. Responses in `verdict` include them.
    pub(crate) response_edits: Vec<Edit>,
    pub(crate) state: RequestState,
    pub(crate) fetches: Vec<Fetch>,
    /// The plugin needs a whole body, and the response was a range. The host logs nothing for that, because a node
    /// repeats the request.
    pub(crate) has_refused_range: bool,
}

impl Report {
    /// A report of nothing but the verdict.
    pub(super) fn new(verdict: Verdict) -> Report {
        Report {
            verdict,
            attempts: Vec::new(),
            response_edits: Vec::new(),
            state: RequestState::default(),
            fetches: Vec::new(),
            has_refused_range: false,
        }
    }

    /// Why the verdict is [`Verdict::Failed`], or where to find that.
    pub(crate) fn failure_cause(&self) -> &'static str {
        if self.has_refused_range {
            "it needs the whole body, but the response is a 206. A node would repeat the request without `range`. \
             To get a range instead, the plugin must read `content-range`, and the response must have it"
        } else {
            "see the log above"
        }
    }
}

pub(crate) enum Verdict {
    Forwarded(Box<Forwarded>),
    Responded(LocalResponse),
    Allowed,
    Denied(String),
    Ticked,
    Failed(PluginError),
    MissingHook(&'static str),
}

/// A request as the service receives it.
#[derive(Clone, Default)]
pub(crate) struct Sent {
    pub(crate) endpoint: Option<String>,
    pub(crate) method: Method,
    pub(crate) target: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// The agent that the plugin has chosen.
    pub(crate) upstream: Option<ChosenUpstream>,
}

/// The last attempt.
#[derive(Default)]
pub(crate) struct Forwarded {
    pub(crate) sent: Sent,
    /// The claims with which `on-authenticate` has allowed the request.
    pub(crate) claims: Option<Claims>,
    /// The plugin changed the endpoint.
    pub(crate) rerouted: bool,
    pub(crate) edits: Vec<Edit>,
    pub(crate) rewrite: Rewrite,
    /// The service's response as the client receives it.
    pub(crate) response: Option<LocalResponse>,
    pub(crate) response_trailers: HeaderMap,
    /// The plugin has edited the body.
    pub(crate) is_body_edited: bool,
    /// The plugin can read or change the service's response.
    pub(crate) sees_response: bool,
}

impl Forwarded {
    pub(crate) fn fallbacks(&self) -> &[String] {
        self.rewrite.fallbacks.as_ref().map(|fallbacks| fallbacks.endpoints.as_slice()).unwrap_or_default()
    }
}

/// The error code that a node sends to the client.
pub(crate) fn error_code(error: PluginError) -> &'static str {
    match error {
        PluginError::Failed => "plugin_failed",
        PluginError::BackendFailed => "plugin_backend_failed",
        PluginError::BodyTooLarge => "body_too_large",
        PluginError::BodyUnreadable => "body_unreadable",
    }
}

pub(crate) fn apply(edits: &[Edit], headers: &mut HeaderMap) {
    for edit in edits {
        edit.clone().apply(headers);
    }
}

impl Scenario {
    /// Runs the hooks. The caller waits for those in the background, and adds the fetches.
    pub(super) async fn run(self, chain: Arc<Chain>) -> Report {
        let verdict = match self {
            Scenario::Request(request) => return request.run(chain).await,
            Scenario::Listen(listener) => match chain.on_listen(&listener).await {
                ListenOutcome::Unchecked => Verdict::MissingHook(Hook::Listen.name()),
                ListenOutcome::Allowed => Verdict::Allowed,
                ListenOutcome::Denied(reason) => Verdict::Denied(reason),
                ListenOutcome::Failed => Verdict::Failed(PluginError::Failed),
            },
            Scenario::Tick if !chain.has(Hook::Tick) => Verdict::MissingHook(Hook::Tick.name()),
            Scenario::Tick => chain.on_tick().await.map_or_else(Verdict::Failed, |()| Verdict::Ticked),
            Scenario::Unload => match chain.on_unload().await {
                Some(result) => result.map_or_else(Verdict::Failed, |()| Verdict::Ticked),
                None => Verdict::MissingHook("on-unload"),
            },
        };
        Report::new(verdict)
    }
}
