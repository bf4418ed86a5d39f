//! The driver that takes a request through a plugin's hooks as a node would, for one attempt after another.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::HeaderMap;
use piko_plugin_host::{
    Chain, Completion, Exchange, Hook, LocalResponse, Outcome, PluginError, ReadBody as _, RequestHead,
    ResponseHead, Retries, Retryable, Rewrite,
};

use super::chunks::Chunks;
use super::scenario::{Forwarded, Report, Request, Sent, ServiceResponse, Verdict, apply, error_code};

/// As on a node: the retries and fallbacks of one request, and the body that is kept unless a plugin buffers more.
const MAX_RETRIES: usize = 4;
const REPLAY_BUFFER: u64 = 64 << 10;

struct Allowed(Retryable);

impl Retries for Allowed {
    fn begin_call(&self, _: usize) -> Retryable {
        self.0
    }
}

impl Request {
    pub(super) async fn run(mut self, chain: Arc<Chain>) -> Report {
        let (started, bytes_in) = (Instant::now(), self.body.len());
        let is_connection = self.head.connection.is_some();
        let runs_on_connect = is_connection && chain.has(Hook::Connect);
        let (sees_local_responses, mut exchange) = (chain.sees_local_responses(), chain.start());
        let (code, mut attempts) =
            (self.rejected.as_ref().and_then(|response| response.error.clone()), Vec::new());
        let mut verdict = match self.rejected.take() {
            Some(_) if !sees_local_responses => Verdict::MissingHook("on-local-response"),
            Some(response) => Verdict::Responded(response.reject(&mut exchange, &self.head).await),
            None => self.attempts(&mut exchange, &mut attempts).await.unwrap_or_else(Verdict::Failed),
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
        exchange.collect_state();
        let state = exchange.state().cloned().unwrap_or_default();
        let response_edits = exchange.response_edits().to_vec();
        let has_refused_range = exchange.wants_whole_body();
        let duration_ms = started.elapsed().as_millis() as u64;
        exchange.complete(Completion { status, error, bytes_in, bytes_out, duration_ms });
        Report { verdict, attempts, response_edits, state, fetches: Vec::new(), has_refused_range }
    }

    /// Adds the request of each attempt to `attempts`.
    async fn attempts(
        mut self,
        exchange: &mut Exchange,
        attempts: &mut Vec<Sent>,
    ) -> Result<Verdict, PluginError> {
        let (checkpoint, mut with_body) = (exchange.checkpoint(Some(0)), true);
        loop {
            let mut body = if with_body { self.body.restart() } else { Chunks::new([], HeaderMap::new()) };
            let (edits, endpoint, rewrite) = match exchange.on_request(self.head.clone(), &mut body).await {
                Outcome::Next { edits, endpoint, rewrite } => (edits, endpoint, rewrite.map(|boxed| *boxed)),
                Outcome::Answer(mut reply) => {
                    apply(exchange.response_edits(), &mut reply.headers);
                    return Ok(Verdict::Responded(reply));
                }
                Outcome::Failed(error) => return Err(error),
            };
            let rewrite: Rewrite = rewrite.unwrap_or_default();
            let is_body_edited =
                rewrite.body.is_some() || body.stream().is_some_and(|stream| stream.is_edited());
            let is_kept = self.body.len() <= REPLAY_BUFFER || body.was_buffered();
            let mut headers = HeaderMap::clone(&self.head.headers);
            apply(&edits, &mut headers);
            let mut sent = Sent {
                endpoint: endpoint.as_deref().map(str::to_owned),
                method: rewrite.method.clone().unwrap_or_else(|| self.head.method.clone()),
                target: rewrite
                    .target
                    .as_ref()
                    .map_or(&*self.head.target, |target| target.as_str())
                    .to_owned(),
                headers,
                body: body.finish(rewrite.body.clone()).await?.0.concat().into(),
            };
            attempts.push(sent.clone());
            for fallback in rewrite.fallbacks.iter().flat_map(|fallbacks| &fallbacks.endpoints) {
                let any_method = rewrite.fallbacks.as_ref().is_some_and(|fallbacks| fallbacks.any_method);
                let falls_back = |failed: &ServiceResponse| {
                    failed.status.is_server_error()
                        && (any_method || sent.method.is_idempotent() || failed.error.is_some())
                };
                if self.responses.len() < 2
                    || attempts.len() > MAX_RETRIES
                    || !is_kept
                    || !falls_back(&self.responses[0])
                {
                    break;
                }
                self.responses.pop_front();
                sent.endpoint = Some(fallback.clone());
                attempts.push(sent.clone());
            }
            let (mut response, mut response_trailers) = (None, HeaderMap::new());
            if let Some(service) = self.responses.pop_front() {
                if attempts.len() <= MAX_RETRIES {
                    let retryable = if is_kept { Retryable::WithBody } else { Retryable::WithoutBody };
                    exchange.allow_retries(Box::new(Allowed(retryable)));
                }
                let (reply, trailers) = match service.error {
                    Some(_) => (service.reject(exchange, &self.head).await, HeaderMap::new()),
                    None => service.run(exchange, sent.endpoint.as_deref().unwrap_or_default()).await?,
                };
                (response, response_trailers) = (Some(reply), trailers);
            }
            if let Some(retry) = exchange.retry() {
                let fork = exchange.fork(&checkpoint, sent.endpoint.as_deref().unwrap_or_default());
                let abandoned = std::mem::replace(exchange, fork);
                exchange.replace(abandoned, &checkpoint, retry.status);
                with_body = retry.with_body;
                continue;
            }
            return Ok(Verdict::Forwarded(Box::new(Forwarded {
                rerouted: endpoint != self.head.endpoint,
                sent,
                is_body_edited,
                response_trailers,
                edits,
                rewrite,
                response,
                sees_response: exchange.wants_response()
                    || exchange.wants_completion()
                    || !exchange.response_edits().is_empty()
                    || attempts.len() > 1,
            })));
        }
    }
}

impl ServiceResponse {
    /// Returns the response and its trailers.
    async fn run(
        mut self,
        exchange: &mut Exchange,
        endpoint: &str,
    ) -> Result<(LocalResponse, HeaderMap), PluginError> {
        let head =
            ResponseHead { status: self.status, endpoint: endpoint.into(), headers: Arc::new(self.headers) };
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
            headers: Arc::new(self.headers),
        };
        let response = exchange.on_local_response(|| request.clone(), head, body.clone()).await;
        let mut headers = Arc::unwrap_or_clone(response.head.headers);
        apply(exchange.response_edits(), &mut headers);
        LocalResponse { status: response.head.status, headers, body: response.body.unwrap_or(body) }
    }
}
