//! The state that outlasts the attempts of a request that can be retried or has fallbacks.
//!
//! Start at [`Reroutes`], which records each attempt. A [`checkpoint`] is what the next attempt starts from, [`body`]
//! keeps the request body for it, and [`allowance`] tells a response hook whether it may retry.

pub(super) mod allowance;
pub(super) mod body;
pub(super) mod checkpoint;

use std::fmt::Write as _;
use std::sync::Arc;

use http::{HeaderMap, HeaderValue, StatusCode, header};
use piko_policy::Stop;
use piko_wire::{EndpointKey, headers, password};

use self::allowance::Upload;
use self::body::SavedBodies;
use crate::downstream::head::loops;
use crate::proxy::local_reply::LocalReply;

/// The state that all attempts of a request share.
#[derive(Default)]
pub(in crate::proxy) struct Reroutes {
    /// Whether the request has passed a gateway before.
    may_loop: bool,
    pub(in crate::proxy) bodies: SavedBodies,
    pub(in crate::proxy) upload: Arc<Upload>,
    /// The number of upstreams that the abandoned attempts have tried.
    pub(in crate::proxy) tries: usize,
    /// The keys of the agents that any attempt has gone to, each with its listener.
    agents: Vec<(EndpointKey, u32)>,
    pub(in crate::proxy) last_response: LastResponse,
    /// The abandoned attempts, as the access log lists them.
    history: String,
    /// The fallbacks that were skipped after the present attempt, in the same form.
    skipped: String,
}

/// What later attempts need to know of the current attempt's response, in case it is discarded.
#[derive(Default)]
pub(in crate::proxy) struct LastResponse {
    /// The response's login cookies, which another node may have renewed.
    pub(in crate::proxy) cookies: Vec<HeaderValue>,
    pub(in crate::proxy) password: PasswordCheck,
    /// The node's error response, if it has passed `on-local-response` without a retry.
    pub(in crate::proxy) reply: Option<LocalReply>,
}

/// What a response shows about its listener's check of the client's password.
#[derive(Default)]
pub(in crate::proxy) enum PasswordCheck {
    #[default]
    Unknown,
    Accepted,
    /// A guard has denied the request, so no password was accepted.
    Denied,
}

impl Reroutes {
    pub(in crate::proxy) fn new(request: &HeaderMap) -> Reroutes {
        Reroutes { may_loop: loops::marks(request) > 0, ..Reroutes::default() }
    }

    /// Whether this response is final, because a reroute at each pass of a loop would multiply the request.
    pub(in crate::proxy) fn ends_loop(&self, status: StatusCode) -> bool {
        self.may_loop && status == StatusCode::LOOP_DETECTED
    }

    /// Saves what later attempts need to know of an upstream's response.
    pub(in crate::proxy) fn note_response(&mut self, status: StatusCode, response: &HeaderMap) {
        self.last_response.password = if is_denial(status, response) {
            PasswordCheck::Denied
        } else if password::was_checked(response) {
            PasswordCheck::Accepted
        } else {
            PasswordCheck::Unknown
        };
        let cookies = response.get_all(header::SET_COOKIE).iter();
        self.last_response.cookies =
            cookies.filter(|cookie| piko_login::is_login_cookie(cookie.as_bytes())).cloned().collect();
    }

    /// Records that the request has gone to this agent, so that a later attempt at the listener can avoid it.
    pub(in crate::proxy) fn note_agent(&mut self, listener: &EndpointKey, key: u32) {
        if !self.agents.iter().any(|(known_listener, known)| known_listener == listener && *known == key) {
            self.agents.push((listener.clone(), key));
        }
    }

    pub(in crate::proxy) fn tried_agents(&self, listener: &EndpointKey) -> Vec<u32> {
        self.agents.iter().filter(|(tried, _)| tried == listener).map(|(_, key)| *key).collect()
    }

    /// Records an abandoned attempt, which has tried `tries` upstreams.
    pub(in crate::proxy) fn note_attempt(&mut self, endpoint: &str, status: StatusCode, tries: usize) {
        let skipped = std::mem::take(&mut self.skipped);
        let _ = write!(self.history, "{endpoint}={} {skipped}", status.as_u16());
        self.tries += tries;
        self.last_response = LastResponse::default();
    }

    /// Records a fallback that was not admitted.
    pub(in crate::proxy) fn note_skipped(&mut self, endpoint: &str, stop: &Stop) {
        let _ = match stop {
            Stop::Fail(failure) => write!(self.skipped, "{endpoint}=skipped:{} ", failure.reply().code),
            Stop::Respond(response) => {
                write!(self.skipped, "{endpoint}=skipped:{} ", response.status().as_u16())
            }
        };
    }

    /// Lists each attempt's endpoint and status for the access log, given those of the last attempt.
    pub(in crate::proxy) fn summary(&self, endpoint: Option<&EndpointKey>, status: u16) -> String {
        let Reroutes { history, skipped, .. } = self;
        let last = endpoint.map_or_else(|| "none".to_owned(), ToString::to_string);
        format!("{history}{last}={status} {skipped}").trim_end().to_owned()
    }

    pub(in crate::proxy) fn has_history(&self) -> bool {
        !self.history.is_empty() || !self.skipped.is_empty()
    }
}

/// Whether a guard at another node or at the agent has generated this response.
pub(in crate::proxy) fn is_denial(status: StatusCode, response: &HeaderMap) -> bool {
    response.contains_key(headers::ERROR) && !status.is_server_error()
}
