//! The inspector's HTTP server: its routes and its web page. Read-only queries are in `query.rs`.
//!
//! | Route | Purpose |
//! |---|---|
//! | `GET /`, `/inspect.js`, `/message.js`, `/inspect.css`, `/base.js`, `/base.css` | the page |
//! | `GET /api/endpoints` | the listeners and their public URLs |
//! | `GET /api/requests?FILTER` | list exchanges, newest first |
//! | `GET /api/requests/ID` | one exchange in full |
//! | `GET /api/requests/ID/request`, `…/response` | the raw body, with its encoding if the client accepts it |
//! | `GET /api/requests/ID/curl` | export as a curl command |
//! | `GET /api/requests/ID/diff/OTHER` | compare two exchanges |
//! | `POST /api/requests/ID/replay` | replay, with the edits in the JSON body |
//! | `DELETE /api/requests` | delete all exchanges |
//! | `GET /api/har?FILTER` | export as an HTTP Archive |
//! | `GET /api/news?after=VERSION` | long poll for changes |
//! | `GET /api/token` | the token that writes require |

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use piko_telemetry::page;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::query;
use super::query::{ApiResult, json, typed_response};
use super::replay::{Edit, Replays};
use super::{guard, view};
use crate::local_server;
use crate::local_server::LocalServer;
use crate::recording::exchange::{CapturedExchange, Recording};
use crate::recording::ring::Ring;
use crate::registry::{Entry, Registry};
use crate::threads::Threads;

/// The page is static. Its script fetches the data and the token.
const PAGE: &str = include_str!("page/index.html");
const SCRIPT: &str = include_str!("page/inspect.js");
const MESSAGE: &str = include_str!("page/message.js");
const STYLE: &str = include_str!("page/inspect.css");
/// The number of following ports to try if the configured one is in use.
const FALLBACK_PORTS: u16 = 16;
/// The maximum size of a replay edit, in bytes.
const MAX_EDIT: usize = 4 << 20;
/// The time limit for receiving a replay edit.
const EDIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The long-poll timeout, which is shorter than that of any proxy in between.
const POLL_TIMEOUT: Duration = Duration::from_secs(25);
/// Content encodings that browsers can decode.
const ENCODINGS: [&str; 5] = ["gzip", "x-gzip", "deflate", "br", "zstd"];

/// State shared by the request handlers.
pub(crate) struct ApiState {
    ring: Arc<Ring>,
    registry: Registry,
    threads: Arc<Threads>,
    replays: Replays,
    token: String,
}

/// Binds the configured port, else one of the following ports, else any: a busy port must not stop the agent.
///
/// # Errors
/// Fails if the address is not local.
pub(crate) fn bind(wanted: SocketAddr) -> std::io::Result<TcpListener> {
    let next = (0..=FALLBACK_PORTS).map(|n| wanted.port().saturating_add(n)).chain([0]);
    let mut taken = None;
    for port in next {
        match TcpListener::bind((wanted.ip(), port)) {
            Err(e) if e.kind() == std::io::ErrorKind::AddrInUse => taken = Some(e),
            bound => return bound,
        }
    }
    Err(taken.unwrap_or_else(|| std::io::ErrorKind::AddrInUse.into()))
}

/// Serves the inspector until the returned handle is dropped.
pub(crate) fn serve(
    listener: TcpListener,
    ring: Arc<Ring>,
    registry: Registry,
    threads: Arc<Threads>,
) -> std::io::Result<LocalServer> {
    let token = format!("{:032x}", rand::random::<u128>());
    let state = Arc::new(ApiState { ring, registry, threads, replays: Replays::new(), token });
    local_server::serve(listener, "inspect", move |request| {
        let state = state.clone();
        async move { state.handle(request).await }
    })
}

impl ApiState {
    async fn handle(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let is_page = matches!(request.uri().path(), "/");
        let response_head = match guard::check(request.method(), request.headers(), is_page, &self.token) {
            Ok(()) => self.route(request).await,
            Err(guard::Rejection(status, message)) => Err((status, message.to_owned())),
        };
        let mut response = response_head.unwrap_or_else(query::error_response);
        page::harden(response.headers_mut());
        response
    }

    async fn route(&self, request: Request<Incoming>) -> ApiResult {
        let uri = request.uri().clone();
        let query = uri.query().unwrap_or_default();
        let path: Vec<&str> = uri.path().split('/').skip(1).collect();
        match (request.method(), &path[..]) {
            (&Method::GET, [""]) => Ok(typed_response(PAGE, "text/html; charset=utf-8")),
            (&Method::GET, ["inspect.js"]) => Ok(typed_response(SCRIPT, "text/javascript; charset=utf-8")),
            (&Method::GET, ["message.js"]) => Ok(typed_response(MESSAGE, "text/javascript; charset=utf-8")),
            (&Method::GET, ["inspect.css"]) => Ok(typed_response(STYLE, "text/css; charset=utf-8")),
            (&Method::GET, ["base.js"]) => Ok(typed_response(page::SCRIPT, "text/javascript; charset=utf-8")),
            (&Method::GET, ["base.css"]) => Ok(typed_response(page::STYLE, "text/css; charset=utf-8")),
            (&Method::GET, ["api", "token"]) => Ok(json(&json!({ "token": self.token }))),
            (&Method::GET, ["api", "endpoints"]) => {
                let endpoints: Vec<_> = self.registry.all().iter().map(|entry| endpoint(entry)).collect();
                Ok(json(&json!({ "endpoints": endpoints })))
            }
            (&Method::DELETE, ["api", "requests"]) => {
                self.ring.clear();
                Ok(json(&query::state(&self.ring)))
            }
            (&Method::GET, ["api", "requests", id, side @ ("request" | "response")]) => {
                let one = query::one(&self.ring, id)?;
                let accepted = request.headers().get(header::ACCEPT_ENCODING);
                let accepted = accepted.and_then(|value| value.to_str().ok()).unwrap_or_default();
                Ok(body(&one, *side == "request", accepted))
            }
            (&Method::POST, ["api", "requests", id, "replay"]) => {
                let one = query::one(&self.ring, id)?;
                let edit = edit(request.into_body()).await?;
                Ok(json(&json!({ "id": self.replay(&one, edit)? })))
            }
            (&Method::GET, ["api", path @ ..]) => {
                query::handle(&self.ring, &path.join("/"), query, POLL_TIMEOUT).await
            }
            _ => Err(query::not_found()),
        }
    }

    fn replay(&self, exchange: &CapturedExchange, edit: Edit) -> Result<u64, (StatusCode, String)> {
        let gone = || (StatusCode::NOT_FOUND, "the request's endpoint is no longer served".to_owned());
        let service = self.registry.get(&exchange.endpoint).ok_or_else(gone)?.service.current();
        // Run on the thread where tunnels start, to reuse its pooled connections.
        self.replays.begin(&self.ring, service, (exchange, edit), self.threads.first())
    }
}

/// Describes a listener, and where clients reach it according to the last report of a node.
fn endpoint(entry: &Entry) -> Value {
    let service = entry.service.current();
    let public = entry.status.borrow().public.clone();
    let url = public.url.as_ref().map(|url| service.client_url(url));
    let no_url = if public.has_address() { None } else { public.no_url };
    json!({
        "endpoint": service.endpoint.as_str(),
        "service": service.addr,
        "url": url,
        "address": public.address,
        "hosts": public.hosts,
        "no_url": no_url,
        "refused": public.refused,
    })
}

async fn edit(body: Incoming) -> Result<Edit, (StatusCode, String)> {
    let bad_request = |message: String| (StatusCode::BAD_REQUEST, message);
    let body = timeout(EDIT_TIMEOUT, Limited::new(body, MAX_EDIT).collect()).await;
    let body = body.map_err(|_| bad_request("timed out reading the request body".into()))?;
    let body = body.map_err(|e| bad_request(e.to_string()))?.to_bytes();
    if body.is_empty() {
        return Ok(Edit::default());
    }
    serde_json::from_slice(&body).map_err(|e| bad_request(e.to_string()))
}

/// Responds with a raw body, which the browser decompresses. It is served as a download, so it is never rendered or
/// executed.
fn body(exchange: &CapturedExchange, request: bool, accepted: &str) -> Response<Full<Bytes>> {
    let response_head = exchange.response_head.get().map(|response_head| &response_head.headers);
    let (headers, recording): (_, &Recording) = match request {
        true => (Some(&exchange.request_head.headers), &exchange.up),
        false => (response_head, &exchange.down),
    };
    let kept = recording.kept.lock().clone();
    let mut response = typed_response(kept, "application/octet-stream");
    let coding = headers.and_then(|headers| view::text(headers, &header::CONTENT_ENCODING));
    let known =
        coding.as_deref().and_then(|coding| ENCODINGS.into_iter().find(|known| known == &coding.trim()));
    if let Some(coding) = known
        && accepted.split(',').any(|one| one.split(';').next().unwrap_or_default().trim() == coding)
    {
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static(coding));
    }
    let name = HeaderValue::from_static("attachment; filename=body");
    response.headers_mut().insert(header::CONTENT_DISPOSITION, name);
    response
}
