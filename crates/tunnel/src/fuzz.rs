//! Fuzz targets for untrusted input: names, header rules, handshakes and control lines. The tests below run them, and
//! so does `make fuzz` (tests/fuzz).

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request};
use piko_wire::{EndpointId, framing, headers};

use crate::control::{Lines, Message};
use crate::handshake::{self, Upgrade};
pub use crate::io::fuzz::websocket_fragments;
pub use crate::resume::simulation::{resume_cuts, resume_records};

/// An endpoint name parses, unchanged, if and only if it is at most 128 bytes of unreserved characters with an optional
/// `*.` prefix.
pub fn endpoint_name(input: &[u8]) {
    let Ok(name) = std::str::from_utf8(input) else { return };
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._~-".contains(&byte);
    let itself = name.strip_prefix("*.").unwrap_or(name);
    let valid = name.len() <= 128 && !itself.is_empty() && itself.bytes().all(allowed);
    match name.parse::<EndpointId>() {
        Ok(id) => assert!(valid && id.as_str() == name, "{name:?} was wrongly accepted"),
        Err(_) => assert!(!valid, "{name:?} was wrongly rejected"),
    }
    let json = serde_json::to_string(name).expect("a string serializes");
    assert_eq!(serde_json::from_str::<EndpointId>(&json).is_ok(), valid, "JSON parsing agrees");
}

/// The header rules remove every hop-by-hop header and are idempotent.
pub fn header_rules(input: &[u8]) {
    let fields = fields(input);
    let mut clean = fields.clone();
    headers::strip(&mut clean);
    headers::join_cookies(&mut clean);
    let stripped = [header::CONNECTION, header::TRANSFER_ENCODING, header::UPGRADE, header::CONTENT_LENGTH];
    for name in stripped.iter().chain(&headers::PRIVATE) {
        assert!(!clean.contains_key(name), "{name} was not removed");
    }
    assert!(clean.get_all(header::TE).iter().all(|value| value == "trailers"));
    assert!(clean.get_all(header::COOKIE).iter().count() <= 1);
    let mut again = clean.clone();
    headers::strip(&mut again);
    headers::join_cookies(&mut again);
    assert_eq!(clean, again);
    if let Some((names, connection)) = headers::normalize_connection(&fields) {
        assert!(!names.contains(&header::HOST) && !names.contains(&header::AUTHORIZATION), "{names:?}");
        assert!(connection.is_none_or(|value| value == "upgrade"));
    }
    if let Ok(Some(length)) = framing::content_length(&fields) {
        let tokens =
            fields.get_all(header::CONTENT_LENGTH).iter().flat_map(|v| v.as_bytes().split(|b| *b == b','));
        for token in tokens {
            let token = std::str::from_utf8(token.trim_ascii()).expect("digits are text");
            assert!(token.trim_start_matches('0') == length.to_string().trim_start_matches('0'), "{token}");
        }
    }
    if let Some(names) = headers::announced_trailers(&fields) {
        let names = names.to_str().expect("names are text");
        assert!(
            names.split(", ").all(|name| !["content-length", "x-piko-error", "host"].contains(&name)),
            "{names}"
        );
    }
    let size: usize = fields.iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum();
    assert_eq!(headers::list_size(&fields), size);
}

/// A handshake is accepted only if it requests an upgrade, and the response names the same protocol.
pub fn handshake(input: &[u8]) {
    let (line, rest) = input.split_at(input.iter().position(|b| *b == b'\n').unwrap_or(input.len()));
    let mut tokens = line.split(|b| *b == b' ');
    let method = Method::from_bytes(tokens.next().unwrap_or_default()).unwrap_or(Method::GET);
    let Ok(uri) = http::Uri::try_from(tokens.next().unwrap_or_default()) else { return };
    let mut request = Request::new(());
    *request.method_mut() = method;
    *request.uri_mut() = uri;
    *request.headers_mut() = fields(rest);
    let Ok(kind) = handshake::requested(&request) else { return };
    assert_eq!((request.method(), request.uri().path()), (&Method::GET, handshake::TUNNEL_PATH));
    let response = handshake::accepted(kind, request.headers(), "node");
    let upgrade = response.get(header::UPGRADE).and_then(|value| value.to_str().ok());
    match kind {
        Upgrade::Tunnel => assert_eq!(upgrade, Some(handshake::UPGRADE_TOKEN)),
        Upgrade::WebSocket => {
            assert!(upgrade == Some("websocket") && response.contains_key("sec-websocket-accept"))
        }
    }
}

/// Line splitting does not depend on chunk boundaries, and every message survives a round trip.
pub fn control_lines(input: &[u8]) {
    let Some((&size, input)) = input.split_first() else { return };
    let lines = |chunks: &mut dyn Iterator<Item = &[u8]>| {
        let mut buffer = Lines::default();
        let mut lines = Vec::new();
        for chunk in chunks {
            buffer.extend(chunk);
            while let Ok(Some(line)) = buffer.take() {
                lines.push(line);
            }
        }
        lines
    };
    let whole = lines(&mut std::iter::once(input));
    assert_eq!(whole, lines(&mut input.chunks(usize::from(size).max(1))));
    for line in whole {
        let Ok(message) = serde_json::from_slice::<Message>(&line) else { continue };
        let written = serde_json::to_vec(&message).expect("a message serializes");
        assert_eq!(serde_json::from_slice::<Message>(&written).expect("it parses again"), message);
    }
}

/// Parses one `name: value` header per line, skipping invalid ones.
fn fields(input: &[u8]) -> HeaderMap {
    let mut map = HeaderMap::new();
    for line in input.split(|byte| *byte == b'\n').take(200) {
        let Some(colon) = line.iter().position(|byte| *byte == b':') else { continue };
        let (name, value) = line.split_at(colon);
        if let (Ok(name), Ok(value)) =
            (HeaderName::from_bytes(name), HeaderValue::from_bytes(value[1..].trim_ascii()))
        {
            map.append(name, value);
        }
    }
    map
}

#[cfg(test)]
mod tests {
    use piko_test_mutate::run;

    #[test]
    fn any_name() {
        run("endpoint_name", super::endpoint_name);
    }

    #[test]
    fn any_header_fields() {
        run("header_rules", super::header_rules);
    }

    #[test]
    fn any_handshake() {
        run("handshake", super::handshake);
    }

    #[test]
    fn any_control_lines() {
        run("control_lines", super::control_lines);
    }

    #[test]
    fn any_resume_records() {
        run("resume_records", super::resume_records);
    }

    #[test]
    fn any_resume_cuts() {
        run("resume_cuts", super::resume_cuts);
    }
}
