//! JSON views of an exchange: a summary for lists, and the full detail with decompressed bodies.

use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderName};
use piko_wire::failure::AgentFailure;
use serde_json::{Map, Value, json};

use super::{decompress, messages};
use crate::recording::exchange::{CapturedExchange, Recording};
use crate::recording::redact::Secrets;

/// Returns the summary of an exchange, for lists.
pub(super) fn line(exchange: &CapturedExchange, secrets: &Secrets) -> Value {
    let request_head = &exchange.request_head;
    let kind = exchange.kind();
    let started = exchange.started.duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut line = json!({
        "id": exchange.id,
        "endpoint": exchange.endpoint,
        "kind": kind,
        "method": request_head.method.as_str(),
        "host": request_head.host,
        "path": secrets.path(&request_head.path),
        "status": exchange.status().map(|status| status.as_u16()),
        "error": exchange.failure.get(),
        "started_ms": started.as_millis() as u64,
        "duration_ms": exchange.duration().map(|duration| (duration.as_secs_f64() * 1e5).round() / 100.0),
        "request_bytes": exchange.up.size.load(Relaxed),
        "response_bytes": exchange.down.size.load(Relaxed),
        "replay_of": exchange.replay_of,
    });
    if kind == "grpc" {
        // In gRPC over HTTP/2, the path is `/package.Service/Method`.
        line["grpc_method"] = request_head.path.path().trim_start_matches('/').into();
        line["grpc_status"] = exchange.grpc_status().into();
    }
    line
}

/// Returns the full view of an exchange, with headers and bodies.
pub(super) fn whole(exchange: &CapturedExchange, secrets: &Secrets) -> Value {
    let mut whole = line(exchange, secrets);
    if let Some(failure) = exchange.failure.get().and_then(|code| AgentFailure::of(code.as_bytes())) {
        whole["means"] = failure.row().message.into();
        whole["helps"] = exchange.hint.get().copied().unwrap_or(failure.row().hint).into();
    }
    whole["request"] = message(exchange, &exchange.request_head.headers, &exchange.up, secrets);
    if let Some(response_head) = exchange.response_head.get() {
        whole["response"] = message(exchange, &response_head.headers, &exchange.down, secrets);
    }
    if let Some(trailers) = exchange.trailers.get() {
        whole["response"]["trailers"] = json!(secrets.headers(trailers));
    }
    whole
}

fn message(exchange: &CapturedExchange, headers: &HeaderMap, body: &Recording, secrets: &Secrets) -> Value {
    let mut shown = Map::new();
    shown.insert("headers".into(), json!(secrets.headers(headers)));
    let kept = body.kept.lock().clone();
    shown.insert("size".into(), body.size.load(Relaxed).into());
    shown.insert("kept".into(), kept.len().into());
    shown.insert("cut".into(), body.truncated.load(Relaxed).into());
    shown.insert("incomplete".into(), body.is_incomplete().into());
    let opened = open(exchange, headers, &kept);
    shown.insert("unpacked".into(), opened.is_some().into());
    match opened.map_or_else(|| content(headers, &kept), |opened| plain(&opened)) {
        Content::Text(text) => shown.insert("text".into(), text.into()),
        Content::Bytes(base64) => shown.insert("base64".into(), base64.into()),
    };
    Value::Object(shown)
}

/// Decodes a body for display: decompresses it, or splits WebSocket data into messages. Returns `None` if it should be
/// shown as is.
pub(super) fn open(exchange: &CapturedExchange, headers: &HeaderMap, kept: &[u8]) -> Option<Vec<u8>> {
    match exchange.kind() == "websocket" {
        true => Some(messages::lines(kept).into_bytes()),
        false => decompress::open(headers, kept),
    }
}

/// A body in a form that JSON can hold: text or base64.
pub(super) enum Content {
    Text(String),
    Bytes(String),
}

/// Returns the body as text if it is UTF-8 and has no content encoding, else as base64.
pub(super) fn content(headers: &HeaderMap, kept: &[u8]) -> Content {
    if headers.contains_key(CONTENT_ENCODING) { Content::Bytes(STANDARD.encode(kept)) } else { plain(kept) }
}

pub(super) fn plain(kept: &[u8]) -> Content {
    match std::str::from_utf8(kept) {
        Ok(text) => Content::Text(text.to_owned()),
        // A body that was truncated in the middle of a character is still text.
        Err(e) if e.error_len().is_none() => {
            Content::Text(String::from_utf8_lossy(&kept[..e.valid_up_to()]).into_owned())
        }
        Err(_) => Content::Bytes(STANDARD.encode(kept)),
    }
}

/// Returns the value of a header as text.
pub(super) fn text(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
}

pub(super) fn content_type(headers: &HeaderMap) -> String {
    text(headers, &CONTENT_TYPE).unwrap_or_default()
}

/// Returns the URL that the client used. The scheme comes from the node's `x-forwarded-proto`.
pub(super) fn url(exchange: &CapturedExchange, secrets: &Secrets) -> String {
    let request_head = &exchange.request_head;
    let proto = text(&request_head.headers, &HeaderName::from_static("x-forwarded-proto"));
    let scheme = if proto.as_deref() == Some("https") { "https" } else { "http" };
    format!("{scheme}://{}{}", request_head.host, secrets.path(&request_head.path))
}
