//! Export of exchanges as an HTTP Archive (HAR 1.2), for browsers and other tools.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{SystemTime, UNIX_EPOCH};

use http::{HeaderMap, header};
use serde_json::{Value, json};

use super::view;
use super::view::Content;
use crate::recording::exchange::{CapturedExchange, Recording};
use crate::recording::redact::Secrets;

/// The limit on decompressed bytes per archive. A thousand small bodies could expand to a gigabyte.
const MAX_DECOMPRESSED: usize = 16 << 20;

/// Builds an archive from exchanges, which must be oldest first. Those still in flight are skipped.
pub(super) fn archive<'a>(exchanges: impl Iterator<Item = &'a CapturedExchange>, secrets: &Secrets) -> Value {
    let mut budget = MAX_DECOMPRESSED;
    let entries = exchanges.filter_map(|exchange| entry(exchange, secrets, &mut budget));
    json!({"log": {
        "version": "1.2",
        "creator": {"name": "piko", "version": env!("CARGO_PKG_VERSION")},
        "entries": entries.collect::<Vec<_>>(),
    }})
}

fn entry(exchange: &CapturedExchange, secrets: &Secrets, budget: &mut usize) -> Option<Value> {
    let request_head = &exchange.request_head;
    let millis = exchange.duration()?.as_secs_f64() * 1e3;
    let response_head = exchange.response_head.get()?;
    let shown = secrets.path(&request_head.path);
    let query = shown.split_once('?').map_or("", |(_, query)| query);
    let query = form_urlencoded::parse(query.as_bytes()).map(|(name, value)| pair(&name, &value));
    let mut request = json!({
        "method": request_head.method.as_str(),
        "url": view::url(exchange, secrets),
        "httpVersion": "HTTP/1.1",
        "cookies": [],
        "headers": headers(&request_head.headers, secrets),
        "queryString": query.collect::<Vec<_>>(),
        "headersSize": -1,
        "bodySize": exchange.up.size.load(Relaxed),
    });
    if exchange.up.size.load(Relaxed) > 0 {
        // `params` is left out, because it excludes `text`, and readers that find both ignore the text.
        request["postData"] = json!({"mimeType": view::content_type(&request_head.headers)});
        add_body(&mut request["postData"], exchange, (&request_head.headers, &exchange.up), budget);
    }
    let mut content = json!({
        "size": exchange.down.size.load(Relaxed),
        "mimeType": view::content_type(&response_head.headers),
    });
    if let Some(decoded) = add_body(&mut content, exchange, (&response_head.headers, &exchange.down), budget)
    {
        // `size` is that of the decoded content. For a truncated body, only a lower bound is known.
        let decoded = decoded as u64;
        let received = exchange.down.size.load(Relaxed);
        let truncated = exchange.down.truncated.load(Relaxed);
        content["size"] = if truncated { decoded.max(received) } else { decoded }.into();
        if !truncated && response_head.headers.contains_key(header::CONTENT_ENCODING) {
            content["compression"] = decoded.saturating_sub(received).into();
        }
    }
    let location = response_head.headers.get(header::LOCATION);
    Some(json!({
        "startedDateTime": iso8601(exchange.started),
        "time": millis,
        "request": request,
        "response": {
            "status": response_head.status.as_u16(),
            "statusText": response_head.status.canonical_reason().unwrap_or_default(),
            "httpVersion": "HTTP/1.1",
            "cookies": [],
            "headers": headers(&response_head.headers, secrets),
            "content": content,
            "redirectURL": location.map(|url| secrets.field("location", url)).unwrap_or_default(),
            "headersSize": -1,
            "bodySize": exchange.down.size.load(Relaxed),
        },
        "cache": {},
        "timings": {"send": 0, "wait": millis, "receive": 0},
        "comment": exchange.failure.get().copied().unwrap_or_default(),
    }))
}

fn headers(headers: &HeaderMap, secrets: &Secrets) -> Vec<Value> {
    secrets.headers(headers).iter().map(|(name, value)| pair(name, value)).collect()
}

fn pair(name: &str, value: &str) -> Value {
    json!({"name": name, "value": value})
}

/// Adds a body's `text` and `encoding`. Readers expect it decoded, whatever `Content-Encoding` says. Returns the decoded
/// length if it had to be decoded.
fn add_body(
    into: &mut Value,
    exchange: &CapturedExchange,
    (headers, body): (&HeaderMap, &Recording),
    budget: &mut usize,
) -> Option<usize> {
    let kept = body.kept.lock().clone();
    let opened = view::open(exchange, headers, &kept).filter(|opened| opened.len() <= *budget);
    let decoded = opened.as_ref().map(Vec::len);
    *budget -= decoded.unwrap_or(0);
    match opened.map_or_else(|| view::content(headers, &kept), |opened| view::plain(&opened)) {
        Content::Text(text) => into["text"] = text.into(),
        Content::Bytes(base64) => {
            into["text"] = base64.into();
            into["encoding"] = "base64".into();
        }
    }
    if body.truncated.load(Relaxed) {
        let state = if body.is_incomplete() { "incomplete" } else { "truncated" };
        into["comment"] = format!("{state}: {} bytes captured", kept.len()).into();
    }
    decoded
}

/// Formats a time as `2026-11-26T18:55:00.000Z`, using Howard Hinnant's `civil_from_days`. `humantime` would add a
/// dependency to every program that embeds an agent.
fn iso8601(at: SystemTime) -> String {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let days = since.as_secs() / 86_400 + 719_468;
    let second = since.as_secs() % 86_400;
    let era = days / 146_097;
    let of_era = days % 146_097;
    let year = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    // Counting years from March puts the leap day last.
    let march = (5 * of_year + 2) / 153;
    let day = of_year - (153 * march + 2) / 5 + 1;
    let month = if march < 10 { march + 3 } else { march - 9 };
    let year = era * 400 + year + u64::from(month <= 2);
    let hour = second / 3600;
    let minute = second / 60 % 60;
    let second = second % 60;
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{:03}Z", since.subsec_millis())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use http::{Method, StatusCode};
    use piko_service::client::body::BodyTap as _;
    use piko_service::relay::Direction;

    use super::*;
    use crate::config::InspectConfig;
    use crate::recording::capture::RecordedRequest;
    use crate::recording::exchange::RequestHead;
    use crate::recording::ring::Ring;

    #[test]
    fn timestamps_handle_leap_years() {
        let at = |seconds: u64| iso8601(UNIX_EPOCH + Duration::from_millis(seconds * 1000 + 7));
        assert_eq!(at(0), "1970-01-01T00:00:00.007Z");
        assert_eq!(at(951_782_400), "2000-02-29T00:00:00.007Z");
        assert_eq!(at(1_709_251_199), "2024-02-29T23:59:59.007Z");
        assert_eq!(at(1_795_719_300), "2026-11-26T18:55:00.007Z");
    }

    #[test]
    fn unread_body_is_incomplete_rather_than_truncated() {
        let config = InspectConfig { max_body: piko_units::ByteSize(8), ..InspectConfig::default() };
        for (body, state) in [("half", "incomplete"), ("more than eight", "truncated")] {
            let ring = Arc::new(Ring::new(&config));
            let path = "/".parse().unwrap();
            let headers = HeaderMap::new();
            let head = RequestHead { method: Method::POST, path, host: "h".into(), headers, upgrade: None };
            let recorded = RecordedRequest::begin(&ring, "a", head, None).unwrap();
            recorded.tap(Direction::Up).on_data(body.as_bytes());
            recorded.body_unread();
            recorded.response_head(StatusCode::BAD_GATEWAY, &HeaderMap::new());
            drop(recorded);

            let exchange = ring.one(1).unwrap();
            let json = view::whole(&exchange, &ring.secrets);
            assert_eq!(json["request"]["incomplete"], state == "incomplete");
            let har = archive([&*exchange].into_iter(), &ring.secrets);
            let comment = har["log"]["entries"][0]["request"]["postData"]["comment"].as_str().unwrap();
            assert!(comment.starts_with(state), "{comment}");
        }
    }

    #[test]
    fn entries_have_the_required_fields_and_no_secrets() {
        let ring = Arc::new(Ring::new(&InspectConfig::default()));
        let mut headers = HeaderMap::new();
        headers.insert("cookie", "a=hidden".parse().unwrap());
        headers.insert("content-type", "text/plain".parse().unwrap());
        let path = "/a?b=c%20d&token=hidden".parse().unwrap();
        let request_head =
            RequestHead { method: Method::POST, path, host: "h".into(), headers, upgrade: None };
        let recorded = RecordedRequest::begin(&ring, "a", request_head, None).unwrap();
        recorded.tap(Direction::Up).on_data(b"text");
        recorded.tap(Direction::Down).on_data(b"\xff");
        let all = ring.all();
        assert_eq!(archive(all.iter().map(|e| &**e), &ring.secrets)["log"]["entries"], json!([]));
        let mut headers = HeaderMap::new();
        headers.insert("location", "/b?token=hidden".parse().unwrap());
        recorded.response_head(StatusCode::CREATED, &headers);
        drop(recorded);
        let archive = archive(all.iter().map(|e| &**e), &ring.secrets);
        assert!(!archive.to_string().contains("hidden"), "{archive}");
        let entry = &archive["log"]["entries"][0];
        for key in ["startedDateTime", "time", "request", "response", "cache", "timings"] {
            assert!(!entry[key].is_null(), "{key}");
        }
        for key in
            ["method", "url", "httpVersion", "cookies", "headers", "queryString", "headersSize", "bodySize"]
        {
            assert!(!entry["request"][key].is_null(), "{key}");
        }
        for key in ["status", "statusText", "httpVersion", "cookies", "headers", "content", "redirectURL"] {
            assert!(!entry["response"][key].is_null(), "{key}");
        }
        assert_eq!(entry["request"]["queryString"][0], json!({"name": "b", "value": "c d"}));
        assert_eq!(entry["request"]["postData"], json!({"mimeType": "text/plain", "text": "text"}));
        assert_eq!(entry["response"]["content"]["encoding"], "base64");
        assert_eq!(entry["response"]["content"]["text"], "/w==");
        assert_eq!(entry["response"]["statusText"], "Created");
    }

    /// HAR readers expect decoded text, whatever `Content-Encoding` says.
    #[cfg(feature = "unpack")]
    #[test]
    fn compressed_bodies_are_decoded() {
        let ring = Arc::new(Ring::new(&InspectConfig::default()));
        let path = "/".parse().unwrap();
        let host = String::new();
        let headers = HeaderMap::new();
        let request_head = RequestHead { method: Method::GET, path, host, headers, upgrade: None };
        let recorded = RecordedRequest::begin(&ring, "a", request_head, None).unwrap();
        recorded.response_head(
            StatusCode::OK,
            &HeaderMap::from_iter([(header::CONTENT_ENCODING, "br".parse().unwrap())]),
        );
        // `printf hello | brotli`.
        recorded.tap(Direction::Down).on_data(b"\x0b\x02\x80hello\x03");
        drop(recorded);
        let one = ring.one(1).unwrap();
        let content =
            |budget: &mut usize| entry(&one, &ring.secrets, budget).unwrap()["response"]["content"].clone();
        let mut budget = 7;
        assert_eq!(
            content(&mut budget),
            json!({"size": 5, "compression": 0, "mimeType": "", "text": "hello"})
        );
        assert_eq!(content(&mut budget)["encoding"], "base64", "the decompression budget is used up");
    }
}
