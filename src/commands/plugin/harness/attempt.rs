//! One attempt of a simulated request. The rules for its headers, retries and fallbacks are the node's own.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};
use piko_plugin_host::{
    Checkpoints, Edit, Exchange, LocalResponse, Outcome, ReadBody as _, RequestHead, RequestHooks, Restart,
    Retries, Retry, Retryable, Rewrite,
};
use piko_wire::header_log::{HeaderLog, Position, Recipient};

use super::authenticate;
use super::chunks::Chunks;
use super::input::Claims;
use super::scenario::{Sent, Verdict, apply};

/// The plugin's state in one attempt, and the request as it has left it.
pub(super) struct Attempt {
    pub(super) exchange: Exchange,
    edits: HeaderLog,
    checkpoints: Checkpoints<RequestHead>,
    /// It has the client's own headers.
    head: RequestHead,
    /// The claims with which `on-authenticate` has allowed the request.
    pub(super) claims: Option<Claims>,
}

/// A request that the plugin has let through.
pub(super) struct Admitted {
    pub(super) sent: Sent,
    pub(super) rewrite: Rewrite,
    pub(super) is_body_edited: bool,
    /// The plugin has read the whole body, so a node would keep it whatever its size.
    pub(super) is_body_buffered: bool,
}

/// The answer to `request.retry` for the plugins that have a checkpoint.
struct Allowance {
    retriers: Vec<usize>,
    retryable: Retryable,
}

impl Retries for Allowance {
    fn begin_call(&self, plugin: usize) -> Retryable {
        if self.retriers.contains(&plugin) { self.retryable } else { Retryable::No }
    }
}

impl Attempt {
    pub(super) fn first(exchange: Exchange, head: RequestHead) -> Attempt {
        Attempt {
            exchange,
            edits: HeaderLog::default(),
            checkpoints: Checkpoints::default(),
            head,
            claims: None,
        }
    }

    /// Asks the plugin as the only method of the endpoint's `any_of`. The error is the end of the request.
    pub(super) async fn authenticate(&mut self) -> Result<(), Verdict> {
        self.claims = Some(authenticate::run(&mut self.exchange, &mut self.edits, self.head.clone()).await?);
        Ok(())
    }

    /// Runs the request hooks. The error is the end of a request that is not forwarded.
    pub(super) async fn admit(&mut self, mut body: Chunks) -> Result<Admitted, Verdict> {
        let mut rewrite = Rewrite::default();
        while self.enter()? {
            if self.checkpoints.is_due(&self.exchange) {
                self.checkpoints.save_for_retries(&self.exchange, &self.edits, self.head.clone());
            }
            match RequestHooks::new(&mut self.exchange, &mut self.edits)
                .run(self.head.clone(), &mut body)
                .await
            {
                Outcome::Next { endpoint, rewrite: changes, .. } => {
                    rewrite = changes.map(|changes| *changes).unwrap_or_default();
                    self.follow(endpoint.as_deref(), &rewrite);
                }
                Outcome::Answer(mut reply) => {
                    apply(self.exchange.response_edits(), &mut reply.headers);
                    return Err(Verdict::Responded(reply));
                }
                Outcome::Failed(error) => return Err(Verdict::Failed(error)),
            }
        }
        let is_body_edited = rewrite.body.is_some() || body.stream().is_some_and(|stream| stream.is_edited());
        let is_body_buffered = body.was_buffered();
        let (chunks, _) = body.finish(rewrite.body.clone()).await.map_err(Verdict::Failed)?;
        let sent = self.send(chunks.concat().into());
        Ok(Admitted { sent, rewrite, is_body_edited, is_body_buffered })
    }

    /// The header edits that reach the service.
    pub(super) fn edits(&self) -> Vec<Edit> {
        let in_effect = self.edits.edits_since(Position::default()).filter(|(_, is_withheld)| !is_withheld);
        in_effect.map(|(edit, _)| edit.clone()).collect()
    }

    /// Lets the next response hooks retry.
    pub(super) fn allow_retries(&mut self, is_body_kept: bool) {
        let retriers = self.checkpoints.retriers().map(|(plugin, _)| plugin).collect();
        let retryable = if is_body_kept { Retryable::WithBody } else { Retryable::WithoutBody };
        self.exchange.allow_retries(Box::new(Allowance { retriers, retryable }));
    }

    /// Becomes the next fallback after a response with this status, if one is left. Returns whether it did.
    pub(super) fn fall_back(&mut self, status: StatusCode, is_repeatable: bool) -> bool {
        if self.checkpoints.next_fallback(is_repeatable).is_none() {
            return false;
        }
        let tried = self.head.endpoint.clone().unwrap_or_default();
        let Some((endpoint, restart)) = self.checkpoints.fall_back(&mut self.exchange, &self.edits, &tried)
        else {
            return false;
        };
        self.restart(restart, status);
        self.head.endpoint = Some(endpoint.into());
        true
    }

    /// Becomes the retry that the plugin has asked for, if any.
    pub(super) fn retry(&mut self) -> Option<Retry> {
        let tried = self.head.endpoint.clone().unwrap_or_default();
        let (retry, restart) = self.checkpoints.retry(&mut self.exchange, &self.edits, &tried)?;
        self.restart(restart, retry.status);
        Some(retry)
    }

    fn restart(&mut self, restart: Restart<RequestHead>, status: StatusCode) {
        let Restart { exchange, edits, checkpoints, saved, .. } = restart;
        let next =
            Attempt { exchange, edits, checkpoints, head: saved.request.clone(), claims: self.claims.take() };
        let failed = std::mem::replace(self, next);
        saved.hand_over(failed.exchange, status, &mut self.exchange);
    }

    /// Arrives at the request's endpoint. Returns whether a plugin is left to run there.
    fn enter(&mut self) -> Result<bool, Verdict> {
        let head = &mut self.head;
        let mut hooks = RequestHooks::new(&mut self.exchange, &mut self.edits);
        hooks.enter(head.endpoint.as_ref(), &head.via, true);
        if self.claims.is_some() {
            // The waiver needs an endpoint, which a case may leave out.
            let endpoint = head.endpoint.clone().unwrap_or_default();
            hooks.waive(Some(&endpoint), &[], |_, _| true);
        }
        if let Some(endpoint) = &head.endpoint {
            if !self.checkpoints.may_reach(endpoint) {
                return Err(not_permitted());
            }
            if let Some(target) = hooks.withhold(endpoint, &head.target).map_err(|_| not_permitted())? {
                head.target = target.into();
            }
        }
        Ok(self.exchange.next_plugin().is_some())
    }

    /// Takes over the changes of a plugin that has let the request through.
    fn follow(&mut self, endpoint: Option<&str>, rewrite: &Rewrite) {
        if let Some(to) = endpoint
            && self.checkpoints.accepts_choice(&self.exchange, self.head.endpoint.as_deref(), to)
        {
            self.head.endpoint = Some(to.into());
        }
        if let Some(method) = &rewrite.method {
            self.head.method = method.clone();
        }
        if let Some(target) = &rewrite.target {
            self.head.target = target.as_str().into();
        }
        if let Some(fallbacks) = rewrite.fallbacks.clone() {
            self.checkpoints.save_for_fallbacks(fallbacks, &self.exchange, &self.edits, self.head.clone());
        }
    }

    /// The request that the service gets. The later hooks get the same headers.
    fn send(&mut self, body: Bytes) -> Sent {
        let headers = self.edits.view(HeaderMap::clone(&self.head.headers), Recipient::Service);
        self.exchange.set_headers(headers.clone());
        Sent {
            endpoint: self.head.endpoint.as_deref().map(str::to_owned),
            method: self.head.method.clone(),
            target: self.head.target.to_string(),
            headers,
            body,
            upstream: self.exchange.upstream().cloned(),
        }
    }
}

/// A node's denial of an attempt that must not be sent.
fn not_permitted() -> Verdict {
    let code = HeaderValue::from_static("endpoint_not_permitted");
    let headers = HeaderMap::from_iter([(piko_wire::headers::ERROR, code)]);
    let body = Bytes::from_static(b"endpoint not permitted");
    Verdict::Responded(LocalResponse { status: StatusCode::FORBIDDEN, headers, body })
}
