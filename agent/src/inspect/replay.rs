//! Replay of a recorded request, optionally edited. It goes to the same service over the same connections, and only the
//! inspector sees the response. The original credentials are sent without being revealed to the user.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use piko_service::client::body::BodyTap as _;
use piko_service::client::connect;
use piko_service::client::error::{AgentFailure, NoResponse};
use piko_service::client::head::ResponseHead;
use piko_service::client::pool::Pool;
use piko_service::client::request::{ServiceRequest, expects_body};
use piko_service::client::response::{self, ResponseBody};
use piko_service::relay::Direction;
use piko_tunnel::stream::progress::Progress;
use piko_units::Secret;
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::recording::capture::RecordedRequest;
use crate::recording::exchange::CapturedExchange;
use crate::recording::redact;
use crate::recording::ring::Ring;
use crate::service::Service;
use crate::threads::ThreadSlot;

/// The maximum number of concurrent replays. A user normally runs one at a time.
const MAX_CONCURRENT: usize = 16;
/// The time limit for a replay, since an event stream never ends.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(60);

/// Edits to a request. Omitted fields keep their recorded values.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Edit {
    method: Option<String>,
    path: Option<String>,
    /// The headers that replace all recorded ones. A redacted value stands for the original one.
    headers: Option<Vec<(String, String)>>,
    text: Option<String>,
    base64: Option<String>,
}

/// The status and message for a rejected replay.
pub(super) type Rejection = (StatusCode, String);

/// The limit on the replays in flight.
pub(super) struct Replays(Arc<Semaphore>);

impl Replays {
    pub(super) fn new() -> Replays {
        Replays(Arc::new(Semaphore::new(MAX_CONCURRENT)))
    }

    /// Starts a replay on the given worker thread, using its connections. Returns the ID of the new exchange.
    pub(super) fn begin(
        &self,
        ring: &Arc<Ring>,
        service: Arc<Service>,
        (exchange, edit): (&CapturedExchange, Edit),
        slot: ThreadSlot,
    ) -> Result<u64, Rejection> {
        let busy = || (StatusCode::SERVICE_UNAVAILABLE, "too many replays in progress; try again".to_owned());
        let permit = self.0.clone().try_acquire_owned().map_err(|_| busy())?;
        let (service_request, body) = build_request(exchange, edit)?;
        let recorded =
            RecordedRequest::again(ring, service.endpoint.as_str(), &service_request, Some(exchange.id))
                .ok_or_else(busy)?;
        let id = recorded.id();
        let on = slot.handle().clone();
        on.spawn(async move {
            if let Some(pool) = service.target.pool(&service_request) {
                let failure = match timeout(
                    REPLAY_TIMEOUT,
                    send_request(&service, &pool, &recorded, (service_request, body)),
                )
                .await
                {
                    Ok(Err(NoResponse::Failed(failure))) => Some(failure),
                    Err(_) if !recorded.has_response() => Some(AgentFailure::Timeout),
                    Ok(_) | Err(_) => None,
                };
                if let Some(failure) = failure {
                    recorded.failed(failure.row().status, failure.row().code);
                }
            }
            drop((recorded, permit, slot));
        });
        Ok(id)
    }
}

/// Builds the request from the recording and the edits.
fn build_request(exchange: &CapturedExchange, edit: Edit) -> Result<(ServiceRequest, Bytes), Rejection> {
    let invalid = |what: &str| (StatusCode::BAD_REQUEST, format!("invalid request: cannot use {what}"));
    let request_head = &exchange.request_head;
    if request_head.upgrade.is_some() {
        return Err((StatusCode::CONFLICT, "an upgraded connection cannot be replayed".into()));
    }
    let method = edit.method.map(|method| Method::from_bytes(method.as_bytes())).transpose();
    let method = method.map_err(|_| invalid("this method"))?.unwrap_or_else(|| request_head.method.clone());
    if method == Method::CONNECT {
        return Err(invalid("CONNECT"));
    }
    let path = edit
        .path
        .map(|path| PathAndQuery::try_from(redact::restore_path(&path, &request_head.path)))
        .transpose();
    let path = path.map_err(|_| invalid("this path"))?.unwrap_or_else(|| request_head.path.clone());
    let headers = match edit.headers {
        Some(lines) => headers(&lines, &request_head.headers).ok_or_else(|| invalid("one of the headers"))?,
        None => request_head.headers.clone(),
    };
    let body = match (edit.text, edit.base64) {
        (Some(text), None) => Bytes::from(text),
        (None, Some(base64)) => STANDARD.decode(base64).map_err(|_| invalid("this base64 body"))?.into(),
        (Some(_), Some(_)) => return Err(invalid("both `text` and `base64`")),
        (None, None) if exchange.up.truncated.load(Relaxed) => {
            let kept = exchange.up.kept.lock().len();
            let message = if exchange.up.is_incomplete() {
                format!("the request ended after {kept} bytes of its body; provide a body")
            } else {
                format!("the body was truncated to {kept} bytes; raise inspect.max_body or provide a body")
            };
            return Err((StatusCode::CONFLICT, message));
        }
        (None, None) => Bytes::from(exchange.up.kept.lock().clone()),
    };
    let has_body = !body.is_empty() || expects_body(&method);
    let service_request = ServiceRequest::new(
        method,
        path,
        request_head.host.parse().ok(),
        headers,
        has_body.then_some(body.len() as u64),
    );
    Ok((service_request, body))
}

/// Builds the edited headers. Redacted values are restored from the original, matched by name and occurrence.
fn headers(lines: &[(String, String)], real: &HeaderMap) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, value) in lines {
        let known = HeaderName::try_from(name.as_str()).ok()?;
        let value = match value.contains(Secret::SHOWN) {
            true => redact::original_header(real, name, headers.get_all(&known).iter().count())?.clone(),
            false => HeaderValue::from_bytes(value.as_bytes()).ok()?,
        };
        headers.append(known, value);
    }
    Some(headers)
}

/// Sends the request to the service like a proxied one, and reads the whole response.
async fn send_request(
    service: &Service,
    pool: &Pool,
    recorded: &RecordedRequest,
    (mut service_request, body): (ServiceRequest, Bytes),
) -> Result<(), NoResponse> {
    recorded.tap(Direction::Up).on_data(&body);
    let ruled = service.backend(&service_request)?.map(|backend| &backend.service);
    let ruled_pool = ruled.and_then(|service| service.target.pool(&service_request));
    let (service, pool) = ruled.zip(ruled_pool.as_deref()).unwrap_or((service, pool));
    let route = service.route(&service_request)?;
    let pool = route.map_or(pool, |route| &route.pool);
    let response_rewrite = service.rewrite(&mut service_request, route, Some(pool))?;
    let method = service_request.method.clone();
    let timeout = service_request.response_timeout(service.timeout);
    let exchange = Box::pin(pool.send(&service_request, body.into(), &|_, _| {}));
    let responded =
        async { Progress::default().with(timeout, exchange).await.ok_or_else(connect::timed_out) };
    let (ResponseHead { mut parts, challenge }, mut conn) = connect::timed(responded).await??;
    if parts.status == StatusCode::SWITCHING_PROTOCOLS {
        return Err(AgentFailure::UnexpectedUpgrade.into());
    }
    if challenge.is_some() {
        conn.close_after();
    }
    if let Some(response_rewrite) = response_rewrite {
        response_rewrite.apply(&mut parts.headers);
    }
    recorded.response_head(parts.status, &parts.headers);
    if method != Method::HEAD && !conn.is_end_stream() {
        let body = ResponseBody::new(conn, Some(recorded.tap(Direction::Down)));
        body.drain().await.map_err(|_| AgentFailure::Closed)?;
        (conn, _) = body.into_parts();
    }
    response::finish(conn, pool).await;
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http_body_util::{Full, StreamBody};
    use piko_units::HumanDuration;

    use http_body_util::BodyExt as _;
    use piko_tunnel::stream::receive::ReceiveError;

    use super::*;
    use crate::config::{AgentConfig, InspectConfig};
    use crate::recording::capture::TappedBody;
    use crate::recording::exchange::RequestHead;
    use crate::threads::Threads;

    fn exchange(body: &[u8]) -> Arc<CapturedExchange> {
        let config = InspectConfig { max_body: piko_units::ByteSize(8), ..InspectConfig::default() };
        let ring = Arc::new(Ring::new(&config));
        let mut headers = HeaderMap::new();
        headers.insert("authorization", "Bearer real".parse().unwrap());
        headers.insert("x-a", "1".parse().unwrap());
        let path = "/a?token=real".parse().unwrap();
        let request_head =
            RequestHead { method: Method::POST, path, host: "h".into(), headers, upgrade: None };
        let recorded = RecordedRequest::begin(&ring, "a", request_head, None).unwrap();
        recorded.tap(Direction::Up).on_data(body);
        ring.one(1).unwrap()
    }

    #[test]
    fn body_that_the_service_never_read_is_replayed_or_reported() {
        fn replay(
            inner: impl http_body::Body<Data = Bytes, Error = ReceiveError> + Send + Sync + Unpin + 'static,
        ) -> Result<Bytes, String> {
            let ring = Arc::new(Ring::new(&InspectConfig::default()));
            let request =
                ServiceRequest::new(Method::POST, "/".parse().unwrap(), None, HeaderMap::new(), Some(4));
            let recorded = RecordedRequest::of(&ring, "a", &request).unwrap();
            drop(TappedBody::new(inner, recorded.tap(Direction::Up)));
            drop(recorded);
            build_request(&ring.one(1).unwrap(), Edit::default())
                .map(|(_, body)| body)
                .map_err(|(_, message)| message)
        }
        assert_eq!(replay(Full::new(Bytes::from("paid")).map_err(|never| match never {})).unwrap(), "paid");
        let late =
            StreamBody::new(futures_util::stream::pending::<Result<http_body::Frame<Bytes>, ReceiveError>>());
        assert!(replay(late).unwrap_err().contains("ended after 0 bytes"));
    }

    #[test]
    fn unedited_replay_keeps_credentials() {
        let (service_request, body) = build_request(&exchange(b"hello"), Edit::default()).unwrap();
        assert_eq!((service_request.path.as_str(), &body[..]), ("/a?token=real", &b"hello"[..]));
        assert_eq!(service_request.headers["authorization"], "Bearer real");
        assert_eq!(service_request.host(), Some("h"));
    }

    #[test]
    fn edits_apply_and_redacted_values_are_restored() {
        let edit = r#"{"method": "PUT", "path": "/b?token=********", "text": "",
            "headers": [["authorization", "Bearer ********"], ["x-b", "2"], ["connection", "x-b"]]}"#;
        let (service_request, body) =
            build_request(&exchange(b"hello"), serde_json::from_str(edit).unwrap()).unwrap();
        assert_eq!(
            (service_request.method.as_str(), service_request.path.as_str()),
            ("PUT", "/b?token=real")
        );
        assert_eq!(service_request.headers["authorization"], "Bearer real");
        assert!(
            !service_request.headers.contains_key("x-a")
                && !service_request.headers.contains_key("connection")
        );
        assert!(body.is_empty());
    }

    /// Without a status, `piko replay` would report success.
    #[tokio::test(start_paused = true)]
    async fn replay_without_a_response_fails() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = AgentConfig {
            endpoints: vec![format!("a/{}", silent.local_addr().unwrap())],
            timeout: HumanDuration::secs(300),
            ..AgentConfig::default()
        };
        let service = crate::tests::services(&config).remove(0);
        let ring = Arc::new(Ring::new(&InspectConfig::default()));
        let slot = Threads::start(None).unwrap().first();
        let edit = (&*exchange(b""), Edit::default());
        let id = Replays::new().begin(&ring, service, edit, slot).unwrap();
        let replayed = ring.one(id).unwrap();
        while replayed.duration().is_none() {
            ring.wait_for_change(ring.version()).await;
        }
        assert_eq!(replayed.status(), Some(StatusCode::GATEWAY_TIMEOUT));
        assert_eq!(replayed.failure.get(), Some(&"service_timeout"));
    }

    #[test]
    fn invalid_edits_are_rejected() {
        let refused =
            |edit: &str| build_request(&exchange(b""), serde_json::from_str(edit).unwrap()).unwrap_err().0;
        for edit in [
            r#"{"method": "A B"}"#,
            r#"{"method": "CONNECT"}"#,
            r#"{"path": "a b"}"#,
            r#"{"headers": [["x y", "1"]]}"#,
            r#"{"headers": [["x", "a\r\nb: c"]]}"#,
            r#"{"headers": [["x-none", "********"]]}"#,
            r#"{"base64": "?"}"#,
            r#"{"text": "a", "base64": "aaaa"}"#,
        ] {
            assert_eq!(refused(edit), StatusCode::BAD_REQUEST, "{edit}");
        }
        let refused = build_request(&exchange(b"more than eight"), Edit::default()).unwrap_err();
        assert!(refused.0 == StatusCode::CONFLICT && refused.1.contains("inspect.max_body"), "{refused:?}");
    }
}
