//! The retries and fallbacks of one request: where it can return to, what it has tried, and the limits on both.

pub(super) mod checkpoint;

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::{HeaderMap, HeaderValue, StatusCode, header};
use piko_body::BodyStream;
use piko_plugin_host::{Retries, Retryable};
use piko_policy::{Failure, Stop};
use piko_wire::{EndpointKey, headers, password};
use tokio::sync::watch;

use self::checkpoint::{Checkpoint, Purpose, Replay};
use crate::downstream::client::Client;
use crate::downstream::head::loops;
use crate::proxy::admitted::Identified;
use crate::proxy::local_reply::LocalReply;
use crate::runtime::phase::Phase;

/// Maximum retries and fallbacks of one request, together.
const MAX_RETRIES: usize = 4;

/// Exists once a request has passed a plugin that can retry, or that has set fallbacks.
pub(in crate::proxy) struct Reroutes {
    /// The request has passed a gateway before.
    may_loop: bool,
    pub(in crate::proxy) client: Identified,
    /// In the order of admission.
    pub(in crate::proxy) checkpoints: Vec<Checkpoint>,
    /// The later checkpoints of the last attempt, while a fallback is admitted. They return if it is skipped.
    pub(in crate::proxy) undone: Vec<Checkpoint>,
    pub(in crate::proxy) upload: Arc<Upload>,
    /// The endpoints of the abandoned attempts.
    pub(in crate::proxy) tried: Vec<EndpointKey>,
    /// The endpoint whose response a plugin has last retried.
    pub(in crate::proxy) retried: Option<EndpointKey>,
    /// The attempt is a fallback.
    pub(in crate::proxy) is_fallback: bool,
    /// The upstreams that the abandoned attempts have tried.
    pub(in crate::proxy) tries: usize,
    /// The login cookies in the attempt's response, which another node may have renewed.
    pub(in crate::proxy) cookies: Vec<HeaderValue>,
    /// Whether the attempt's response shows that its listener has accepted a password. `None` if it does not tell.
    pub(in crate::proxy) has_password: Option<bool>,
    /// The node's error response, if it has passed `on-local-response` without a retry.
    pub(in crate::proxy) reply: Option<LocalReply>,
    /// For the access log: the abandoned attempts, and the fallbacks that were skipped after the present one.
    history: String,
    skipped: String,
}

/// What the upload shares with the response hooks, which run beside it.
#[derive(Default)]
pub(in crate::proxy) struct Upload {
    /// The replay buffer lacks a part of what has been read.
    pub(in crate::proxy) has_overflowed: AtomicBool,
    /// A plugin decides on a retry, for which the buffer must stay as it is.
    pub(in crate::proxy) is_paused: AtomicBool,
}

impl Reroutes {
    pub(in crate::proxy) fn new(client: Identified, request: &HeaderMap) -> Reroutes {
        Reroutes {
            may_loop: loops::marks(request) > 0,
            client,
            checkpoints: Vec::new(),
            undone: Vec::new(),
            upload: Arc::default(),
            tried: Vec::new(),
            retried: None,
            is_fallback: false,
            tries: 0,
            cookies: Vec::new(),
            has_password: None,
            reply: None,
            history: String::new(),
            skipped: String::new(),
        }
    }

    /// The position of the checkpoint for this plugin's retries.
    pub(in crate::proxy) fn checkpoint_of(&self, retrier: usize) -> Option<usize> {
        let is_own =
            |at: &Checkpoint| matches!(at.purpose, Purpose::Retry { plugin, .. } if plugin == retrier);
        self.checkpoints.iter().position(is_own)
    }

    /// The checkpoint of the last plugin that has set fallbacks, if one of them is left, and its `any-method`.
    pub(in crate::proxy) fn fallbacks(&self) -> Option<(usize, bool)> {
        let mut all = self.checkpoints.iter().enumerate().rev();
        let (at, is_left, any_method) = all.find_map(|(at, checkpoint)| match &checkpoint.purpose {
            Purpose::Fallbacks { endpoints, any_method } => Some((at, !endpoints.is_empty(), *any_method)),
            Purpose::Retry { .. } => None,
        })?;
        (is_left && self.tried.len() < MAX_RETRIES).then_some((at, any_method))
    }

    /// Whether this response is a reason to try the next fallback: a 5xx, or a fallback's denial by its listener.
    pub(in crate::proxy) fn calls_for_fallback(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        status.is_server_error() && !self.ends_loop(status) || self.is_fallback && is_denial(status, headers)
    }

    /// Whether this response is final, because a reroute at each pass of a loop would multiply the request.
    pub(in crate::proxy) fn ends_loop(&self, status: StatusCode) -> bool {
        self.may_loop && status == StatusCode::LOOP_DETECTED
    }

    /// What `request.retry` may do. `None` if no plugin can call it, or the request has reached its limit.
    pub(in crate::proxy) fn allowance(
        &self,
        client: &Client,
        phase: &watch::Receiver<Phase>,
    ) -> Option<Box<dyn Retries>> {
        let retriers =
            Vec::from_iter(self.checkpoints.iter().filter_map(|checkpoint| match checkpoint.purpose {
                Purpose::Retry { plugin, .. } => Some((plugin, checkpoint.body.replay())),
                Purpose::Fallbacks { .. } => None,
            }));
        if retriers.is_empty() || self.tried.len() >= MAX_RETRIES {
            return None;
        }
        Some(Box::new(Allowance {
            retriers,
            upload: self.upload.clone(),
            client: client.clone(),
            phase: phase.clone(),
        }))
    }

    /// Saves what a response tells, in case it is discarded: a password check, and the sessions that another node has renewed.
    pub(in crate::proxy) fn note_response(&mut self, status: StatusCode, response: &HeaderMap) {
        self.has_password = if is_denial(status, response) {
            Some(false)
        } else {
            password::was_checked(response).then_some(true)
        };
        let cookies = response.get_all(header::SET_COOKIE).iter();
        self.cookies =
            cookies.filter(|cookie| piko_login::is_login_cookie(cookie.as_bytes())).cloned().collect();
    }

    /// Saves the body for the checkpoints that still share it. `read` bytes have been read from the client.
    pub(in crate::proxy) fn preserve_body(&mut self, body: Option<&BodyStream>, read: usize) {
        let all = self.checkpoints.iter_mut().chain(&mut self.undone);
        all.for_each(|checkpoint| checkpoint.body.preserve(body, read));
    }

    /// A service may have chosen the target of a retry, so that stays in its tenant, whatever the token permits.
    pub(in crate::proxy) fn check_tenant(&self, endpoint: &EndpointKey) -> Result<(), Failure> {
        let stays = self.retried.as_ref().is_none_or(|retried| retried.tenant == endpoint.tenant);
        if stays { Ok(()) } else { Err(Failure::NotPermitted) }
    }

    /// Records an attempt that is abandoned, after this many upstreams.
    pub(in crate::proxy) fn note_attempt(
        &mut self,
        endpoint: &EndpointKey,
        status: StatusCode,
        tries: usize,
    ) {
        let _ = write!(self.history, "{endpoint}={} {}", status.as_u16(), std::mem::take(&mut self.skipped));
        self.tries += tries;
        (self.undone, self.cookies, self.reply) = Default::default();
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

    /// Each endpoint in order, given the last one and its status.
    pub(in crate::proxy) fn summary(&self, endpoint: Option<&EndpointKey>, status: u16) -> String {
        let (history, skipped) = (&self.history, &self.skipped);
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

struct Allowance {
    retriers: Vec<(usize, Replay)>,
    upload: Arc<Upload>,
    client: Client,
    phase: watch::Receiver<Phase>,
}

impl Retries for Allowance {
    fn begin_call(&self, plugin: usize) -> Retryable {
        let replay = self.retriers.iter().find(|(retrier, _)| *retrier == plugin);
        let Some((_, replay)) = replay.filter(|_| !self.phase.borrow().is_draining()) else {
            return Retryable::No;
        };
        self.upload.is_paused.store(true, Relaxed);
        match replay.is_possible(!self.upload.has_overflowed.load(Relaxed), self.client.bytes_read()) {
            true => Retryable::WithBody,
            false => Retryable::WithoutBody,
        }
    }

    fn end_call(&self) {
        self.upload.is_paused.store(false, Relaxed);
    }
}
