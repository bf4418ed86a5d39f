//! The driver that takes a plugin through its hooks as a node would, and reports what happened.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::{HeaderMap, Method};
use piko_plugin_host::{
    Chain, Completion, Edit, Exchange, Hook, ListenOutcome, Listener, LocalResponse, Outcome, PluginError,
    ReadBody as _, RequestHead, RequestState, ResponseHead, Rewrite,
};

use super::chunks::Chunks;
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
    /// The service's response. Without one, the response hooks do not run.
    pub(crate) response: Option<ServiceResponse>,
}

pub(crate) struct ServiceResponse {
    pub(crate) status: http::StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Chunks,
    /// The node generates the response with this error code, before any plugin has seen the request.
    pub(crate) error: Option<String>,
}

/// The result of a scenario.
pub(crate) struct Report {
    pub(crate) verdict: Verdict,
    /// Edits that request hooks made for the response. Responses in `verdict` include them.
    pub(crate) response_edits: Vec<Edit>,
    pub(crate) state: RequestState,
    pub(crate) fetches: Vec<Fetch>,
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
pub(crate) struct Forwarded {
    pub(crate) endpoint: Option<String>,
    /// The plugin changed the endpoint.
    pub(crate) rerouted: bool,
    pub(crate) method: Method,
    pub(crate) target: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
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
        Report { verdict, response_edits: Vec::new(), state: RequestState::default(), fetches: Vec::new() }
    }
}

impl Request {
    async fn run(mut self, chain: Arc<Chain>) -> Report {
        let (started, bytes_in) = (Instant::now(), self.body.len());
        let is_connection = self.head.connection.is_some();
        let runs_on_connect = is_connection && chain.has(Hook::Connect);
        let (sees_local_responses, mut exchange) = (chain.sees_local_responses(), chain.start());
        let rejection = self.response.take_if(|response| response.error.is_some());
        let code = rejection.as_ref().and_then(|response| response.error.clone());
        let outcome = match rejection {
            Some(response) => Outcome::Answer(response.reject(&mut exchange, &self.head).await),
            None => exchange.on_request(self.head.clone(), &mut self.body).await,
        };
        let mut verdict = match outcome {
            _ if code.is_some() && !sees_local_responses => Verdict::MissingHook("on-local-response"),
            Outcome::Next { edits, endpoint, rewrite } => {
                let rewrite = rewrite.map(|rewrite| *rewrite).unwrap_or_default();
                self.forward(&mut exchange, edits, endpoint.map(|name| name.to_string()), rewrite).await
            }
            Outcome::Answer(mut reply) => {
                apply(exchange.response_edits(), &mut reply.headers);
                Verdict::Responded(reply)
            }
            Outcome::Failed(error) => Verdict::Failed(error),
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
        let duration_ms = started.elapsed().as_millis() as u64;
        exchange.complete(Completion { status, error, bytes_in, bytes_out, duration_ms });
        Report { verdict, response_edits, state, fetches: Vec::new() }
    }

    async fn forward(
        self,
        exchange: &mut Exchange,
        edits: Vec<Edit>,
        endpoint: Option<String>,
        rewrite: Rewrite,
    ) -> Verdict {
        let (mut body, mut response, mut response_trailers) = (self.body, None, HeaderMap::new());
        let is_body_edited = rewrite.body.is_some() || body.stream().is_some_and(|stream| stream.is_edited());
        let body = match body.finish(rewrite.body.clone()).await {
            Ok((chunks, _)) => chunks.concat().into(),
            Err(error) => return Verdict::Failed(error),
        };
        if let Some(service) = self.response {
            match service.run(exchange, endpoint.as_deref().unwrap_or_default()).await {
                Ok((reply, trailers)) => (response, response_trailers) = (Some(reply), trailers),
                Err(error) => return Verdict::Failed(error),
            }
        }
        let head = self.head;
        let mut headers = HeaderMap::clone(&head.headers);
        apply(&edits, &mut headers);
        Verdict::Forwarded(Box::new(Forwarded {
            rerouted: endpoint.as_deref() != head.endpoint.as_deref(),
            endpoint,
            method: rewrite.method.clone().unwrap_or(head.method),
            target: rewrite.target.as_ref().map_or(head.target.as_str(), |target| target.as_str()).to_owned(),
            headers,
            body,
            is_body_edited,
            response_trailers,
            edits,
            rewrite,
            response,
            sees_response: exchange.wants_response()
                || exchange.wants_completion()
                || !exchange.response_edits().is_empty(),
        }))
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
        let headers = Arc::unwrap_or_clone(response.head.headers);
        LocalResponse { status: response.head.status, headers, body: response.body.unwrap_or(body) }
    }
}
