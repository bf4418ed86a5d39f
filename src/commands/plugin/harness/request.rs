//! A simulated request, from its first attempt to `on-complete`. The case gives the response to each attempt.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::HeaderMap;
use piko_plugin_host::{
    Chain, Completion, Exchange, Hook, LocalResponse, PluginError, RequestHead, ResponseHead,
};

use super::attempt::{Admitted, Attempt};
use super::authenticate::PLUGIN_NAME;
use super::chunks::Chunks;
use super::mocks::DEFAULT_UPSTREAM;
use super::scenario::{Forwarded, Report, Request, Sent, ServiceResponse, Verdict, apply, error_code};

/// The size of the body that a node keeps for another attempt, unless a plugin buffers more.
const REPLAY_BUFFER: u64 = 64 << 10;

impl Request {
    pub(super) async fn run(mut self, chain: Arc<Chain>) -> Report {
        let started = Instant::now();
        let bytes_in = self.body.len();
        let is_connection = self.head.connection.is_some();
        let runs_on_connect = is_connection && chain.has(Hook::Connect);
        let sees_local_responses = chain.sees_local_responses();
        let hooks = chain.hooks_of(PLUGIN_NAME).unwrap_or_default();
        if self.authenticate == Some(true) && !hooks.authenticates() {
            return Report::new(Verdict::MissingHook("on-authenticate"));
        }
        self.authenticate.get_or_insert(hooks.authenticates() && !hooks.authenticate_replaces_request());
        let code = self.rejected.as_ref().and_then(|response| response.error.clone());
        let mut attempt = Attempt::first(chain.start(), self.head.clone());
        let mut attempts = Vec::new();
        let mut verdict = match self.rejected.take() {
            Some(_) if !sees_local_responses => Verdict::MissingHook("on-local-response"),
            Some(response) => Verdict::Responded(response.reject(&mut attempt.exchange, &self.head).await),
            None => match self.forward(&mut attempt, &mut attempts).await {
                Ok(forwarded) => Verdict::Forwarded(Box::new(forwarded)),
                Err(verdict) => verdict,
            },
        };
        let sent = |response: &LocalResponse| (response.status.as_u16(), response.body.len() as u64);
        let (status, bytes_out) = match &verdict {
            Verdict::Forwarded(_) if is_connection => (101, 0),
            Verdict::Forwarded(forwarded) => forwarded.response.as_ref().map_or((200, 0), sent),
            Verdict::Responded(reply) => sent(reply),
            Verdict::Failed(PluginError::BodyTooLarge) => (413, 0),
            _ => (503, 0),
        };
        let error =
            if let Verdict::Failed(error) = &verdict { Some(error_code(*error).to_owned()) } else { code };
        if runs_on_connect && let Verdict::Responded(refusal) = &verdict {
            let json: serde_json::Value = serde_json::from_slice(&refusal.body).unwrap_or_default();
            verdict = Verdict::Denied(json["error"].as_str().unwrap_or_default().to_owned());
        }
        let mut exchange = attempt.exchange;
        exchange.collect_state();
        let state = exchange.state().cloned().unwrap_or_default();
        let response_edits = exchange.response_edits().to_vec();
        let has_refused_range = exchange.wants_whole_body();
        let duration_ms = started.elapsed().as_millis() as u64;
        exchange.complete(Completion { status, error, bytes_in, bytes_out, duration_ms });
        Report { verdict, attempts, response_edits, state, fetches: Vec::new(), has_refused_range }
    }

    /// Gives each attempt its response, and adds what it has sent to `attempts`. The error is any other end of the request.
    async fn forward(
        mut self,
        attempt: &mut Attempt,
        attempts: &mut Vec<Sent>,
    ) -> Result<Forwarded, Verdict> {
        if self.authenticate == Some(true) {
            attempt.authenticate().await?;
        }
        let mut admitted = attempt.admit(self.body.restart()).await?;
        loop {
            attempts.push(admitted.sent.clone());
            let is_body_kept = self.body.len() <= REPLAY_BUFFER || admitted.is_body_buffered;
            let Some(service) = self.responses.pop_front() else {
                return Ok(self.report(attempt, admitted));
            };
            // A case that has no further response asks what the client gets if this one stands.
            let may_fall_back =
                service.status.is_server_error() && is_body_kept && !self.responses.is_empty();
            let is_repeatable = admitted.sent.method.is_idempotent() || service.error.is_some();
            if may_fall_back && attempt.fall_back(service.status, is_repeatable) {
                let body = Chunks::new([admitted.sent.body.clone()], HeaderMap::new());
                admitted.sent = attempt.admit(body).await?.sent;
                continue;
            }
            attempt.allow_retries(is_body_kept);
            let (response, response_trailers) = match service.error {
                Some(_) => (service.reject(&mut attempt.exchange, &self.head).await, HeaderMap::new()),
                None => service.run(&mut attempt.exchange, &admitted.sent).await.map_err(Verdict::Failed)?,
            };
            let Some(retry) = attempt.retry() else {
                let report = self.report(attempt, admitted);
                let sees_response = report.sees_response || attempts.len() > 1;
                return Ok(Forwarded {
                    response: Some(response),
                    response_trailers,
                    sees_response,
                    ..report
                });
            };
            let body = if retry.with_body { self.body.restart() } else { Chunks::new([], HeaderMap::new()) };
            admitted = attempt.admit(body).await?;
        }
    }

    /// Describes the last attempt, without its response.
    fn report(&self, attempt: &Attempt, admitted: Admitted) -> Forwarded {
        let exchange = &attempt.exchange;
        Forwarded {
            rerouted: admitted.sent.endpoint.as_deref() != self.head.endpoint.as_deref(),
            sent: admitted.sent,
            claims: attempt.claims.clone(),
            is_body_edited: admitted.is_body_edited,
            edits: attempt.edits(),
            rewrite: admitted.rewrite,
            sees_response: exchange.wants_response()
                || exchange.wants_completion()
                || !exchange.response_edits().is_empty(),
            ..Forwarded::default()
        }
    }
}

impl ServiceResponse {
    /// Returns the response and its trailers.
    async fn run(
        mut self,
        exchange: &mut Exchange,
        sent: &Sent,
    ) -> Result<(LocalResponse, HeaderMap), PluginError> {
        let chosen = sent.upstream.as_ref().map(|chosen| chosen.id.as_str());
        let head = ResponseHead {
            status: self.status,
            endpoint: sent.endpoint.as_deref().unwrap_or_default().into(),
            upstream: Some(self.upstream.as_deref().or(chosen).unwrap_or(DEFAULT_UPSTREAM).into()),
            headers: Arc::new(self.headers),
        };
        let response = exchange.on_response(head, &mut self.body).await?;
        let (chunks, trailers) = self.body.finish(response.body).await?;
        for chunk in &chunks {
            exchange.observe(chunk, false);
            // Lets the chunk hook run, which would otherwise receive all chunks joined.
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
        exchange.observe(&[], true);
        let mut headers = HeaderMap::clone(&response.head.headers);
        apply(exchange.response_edits(), &mut headers);
        Ok((LocalResponse { status: response.head.status, headers, body: chunks.concat().into() }, trailers))
    }

    /// Passes the response to the plugin as one of the node.
    async fn reject(mut self, exchange: &mut Exchange, request: &RequestHead) -> LocalResponse {
        self.headers
            .extend(self.error.and_then(|code| Some((piko_wire::headers::ERROR, code.parse().ok()?))));
        let body = Bytes::from(self.body.finish(None).await.unwrap_or_default().0.concat());
        let head = ResponseHead {
            status: self.status,
            endpoint: Default::default(),
            upstream: None,
            headers: Arc::new(self.headers),
        };
        let response = exchange.on_local_response(|| request.clone(), head, body.clone()).await;
        let mut headers = Arc::unwrap_or_clone(response.head.headers);
        apply(exchange.response_edits(), &mut headers);
        LocalResponse { status: response.head.status, headers, body: response.body.unwrap_or(body) }
    }
}
