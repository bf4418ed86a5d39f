//! The cluster's events as Server-Sent Events: `GET /status/events/stream`.
//!
//! The stream polls the logs of all nodes, and only when the client is ready for more, so nothing queues up for a slow
//! client. The SSE ID is a [`Cursor`], which any node can resume from.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use piko_auth::AdmittedRequest;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{Batch, bad_query, collect, parse_selection};
use crate::admin::message::response::{BoxedResponse, boxed, error};
use crate::admin::state::{MAX_SUBSCRIBERS, State};
use crate::events::{CAPACITY, Cursor, Selection};
use crate::runtime::recheck::Holder;
use crate::tenants::TenantVersion;
use crate::withdrawal::{AdmittedToken, Credentials};

pub(crate) const PATH: &str = "/status/events/stream";
const CONTENT_TYPE: &str = "text/event-stream";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Shorter than the idle timeouts of common load balancers.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// A stream ends after this time, so that the client's token is verified again.
const LIFETIME: Duration = Duration::from_secs(300);

struct Subscription {
    state: Arc<State>,
    selection: Selection,
    admitted: Arc<AdmittedRequest>,
    deadline: Instant,
    stop: CancellationToken,
    is_started: bool,
    _permit: OwnedSemaphorePermit,
}

/// Opens a stream, which ends at the latest with `stop`.
pub(crate) async fn open(
    request: &Request<Incoming>,
    state: &Arc<State>,
    stop: &CancellationToken,
) -> BoxedResponse {
    let selection = match resume_from(request) {
        Ok(selection) => selection,
        Err(message) => return boxed(bad_query(&message)),
    };
    let admitted = match state.auth().guards.operators.admit(request.headers(), None).await {
        Ok(admitted) => Arc::new(admitted),
        Err(denied) => return boxed(error(denied.status(), denied.code(), denied.message())),
    };
    let Some(permit) = state.subscribers.admit() else {
        let message = format!("this node already serves {MAX_SUBSCRIBERS} event streams");
        let mut response = error(StatusCode::SERVICE_UNAVAILABLE, "too_many_connections", &message);
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        return boxed(response);
    };
    let subscription = Subscription {
        state: state.clone(),
        selection,
        admitted,
        deadline: Instant::now() + LIFETIME,
        stop: stop.clone(),
        is_started: false,
        _permit: permit,
    };
    let frames = stream::unfold(subscription, |mut subscription| async move {
        let text = tokio::select! {
            biased;
            () = subscription.ended() => None,
            text = subscription.next_chunk() => text,
        }?;
        Some((Ok::<_, Infallible>(Frame::data(Bytes::from(text))), subscription))
    });
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // The connection is exempt from the idle timeout, so it must end with the stream.
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    // Otherwise NGINX buffers the events.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Whether a response is an event stream.
pub(crate) fn is_stream(response: &BoxedResponse) -> bool {
    response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == CONTENT_TYPE)
}

/// `Last-Event-ID` takes precedence over `?after=`, because a reconnecting client repeats its original URL.
fn resume_from(request: &Request<Incoming>) -> Result<Selection, String> {
    let Selection { after, types, .. } = parse_selection(request.uri().query())?;
    let cursor = match request.headers().get("last-event-id").filter(|id| !id.is_empty()) {
        Some(id) => id.to_str().unwrap_or_default().parse::<Cursor>().map_err(|e| e.to_string())?,
        None => after.unwrap_or_else(Cursor::now),
    };
    Ok(Selection { after: Some(cursor), types, limit: CAPACITY })
}

impl Subscription {
    /// Waits for the next events or keepalive. Returns `None` at the end of the stream.
    async fn next_chunk(&mut self) -> Option<String> {
        let keepalive = Instant::now() + KEEPALIVE_INTERVAL;
        while Instant::now() < self.deadline {
            if self.is_started {
                sleep(POLL_INTERVAL).await;
            }
            let batch = collect(&self.selection, &self.state).await;
            let is_due = !self.is_started || batch.missed > 0 || Instant::now() >= keepalive;
            let text = (is_due || !batch.events.is_empty()).then(|| encode(&batch));
            self.selection.after = Some(batch.cursor);
            self.is_started = true;
            if text.is_some() {
                return text;
            }
        }
        None
    }

    /// Completes when the stream is stopped, or its token's access is withdrawn.
    fn ended(&self) -> impl Future<Output = ()> + use<> {
        let state = self.state.clone();
        let admitted = self.admitted.clone();
        let stop = self.stop.clone();
        async move {
            let token = admitted.claims.as_deref().map(|claims| AdmittedToken {
                claims,
                tenant: admitted.tenant.as_ref(),
                tenant_version: TenantVersion::default(),
            });
            let credentials = Credentials::new(Holder::Operator, token, None);
            stop.run_until_cancelled(credentials.withdrawn(&state.snapshot, &state.revocations.local)).await;
        }
    }
}

/// The cursor follows the events in a block of its own, which sets the client's last ID without dispatching an event.
/// That block alone is the keepalive.
fn encode(batch: &Batch) -> String {
    let mut text = String::new();
    if batch.missed > 0 {
        let _ = writeln!(text, "event: missed\ndata: {{\"count\":{}}}\n", batch.missed);
    }
    for json in batch.events.iter().filter_map(|event| serde_json::to_string(event).ok()) {
        let _ = writeln!(text, "data: {json}\n");
    }
    let _ = writeln!(text, "id: {}\n", batch.cursor);
    text
}
