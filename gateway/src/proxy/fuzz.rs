//! Fuzz targets for the HTTP/1 parser: an accepted request is unambiguous, also to a second parser, and is forwarded
//! with rebuilt framing. The tests below and `make fuzz` (tests/fuzz) run them.

use http::{Method, header};
use piko_wire::EndpointKey;
use piko_wire::framing::Framing;
use piko_wire::headers;
use pingora_http::RequestHeader;

pub use super::forward::fuzz::websocket_frames;
use super::forward::headers::upstream_request;
use crate::config::TrustedProxies;
use crate::downstream::h1;
use crate::downstream::head::forwarded::ClientInfo;
use crate::downstream::head::parse::{ParsedHead, Upgrade};

/// Takes a raw request head. If our parser accepts it, httparse must accept it too and end it at the same byte.
pub fn client_head(input: &[u8]) {
    let Some((mut head, len)) = h1::fuzz::head(input) else { return };
    let empty_lines = input.chunks(2).take_while(|line| line == b"\r\n").count();
    let begin = 2 * empty_lines;
    let mut storage = [httparse::EMPTY_HEADER; 1024];
    let mut parsed = httparse::Request::new(&mut storage);
    // httparse requires UTF-8 targets.
    let Ok(status) = parsed.parse(&input[begin..]) else {
        let line = input[begin..].split(|byte| *byte == b'\r').next().unwrap_or_default();
        assert!(std::str::from_utf8(line).is_err(), "rejected by httparse");
        return;
    };
    assert_eq!(status, httparse::Status::Complete(len - begin));
    assert_eq!(parsed.method, Some(head.method.as_str()));
    assert_eq!(parsed.headers.len(), head.headers.len());
    let version = parsed.version.unwrap_or_default();

    let Ok(parsed_head) = ParsedHead::parse(&head, false) else { return };
    check_framing(&parsed_head, &head.method, version, parsed.headers);
    check_forwarding(&mut head, &parsed_head);
}

/// Checks our parser's host, framing and upgrade against the minor version and the fields that httparse has found.
fn check_framing(parsed_head: &ParsedHead, method: &Method, version: u8, fields: &[httparse::Header<'_>]) {
    let values = |name: &str| -> Vec<&[u8]> {
        let named = fields.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
        named.map(|field| field.value.trim_ascii()).collect()
    };
    assert!(values("host").len() <= 1, "two hosts");
    let lengths = values("content-length");
    let codings = values("transfer-encoding");
    match parsed_head.body {
        Framing::Absent => assert!(lengths.is_empty() && codings.is_empty()),
        Framing::Open => {
            assert!(version == 1 && lengths.is_empty() && codings.len() == 1);
            assert!(codings[0].eq_ignore_ascii_case(b"chunked"));
        }
        Framing::Length(length) => {
            let matches_length = |value: &&[u8]| {
                let mut items = value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
                items.all(|item| {
                    std::str::from_utf8(item).ok().and_then(|item| item.parse().ok()) == Some(length)
                })
            };
            assert!(codings.is_empty() && !lengths.is_empty() && lengths.iter().all(matches_length));
        }
    }
    if let Some(upgrade) = &parsed_head.upgrade {
        let is_tcp = matches!(upgrade, Upgrade::Tcp(..));
        let is_websocket =
            matches!(upgrade, Upgrade::Service(protocols) if headers::has_token(protocols, "websocket"));
        assert!(version == 1 && (!is_tcp || *method == Method::GET));
        let empty = matches!(parsed_head.body, Framing::Absent | Framing::Length(0));
        assert!(empty || !is_tcp && !is_websocket, "TCP or WebSocket upgrade with a body");
    }
}

/// Checks that the upstream request has the node's own framing and forwarding headers, and none of the client's.
fn check_forwarding(head: &mut RequestHeader, parsed_head: &ParsedHead) {
    let Ok(endpoint) = "endpoint".parse::<EndpointKey>() else { return };
    let peer = Some(([192, 0, 2, 1], 1).into());
    let client_info = ClientInfo::from_request(head, peer, "http", &TrustedProxies::default());
    let Ok(mut request) = upstream_request(head, parsed_head, &endpoint) else { return };
    client_info.set_forwarded_headers(&mut request.headers, parsed_head.host(), None);
    let forwarded_headers = &request.headers;
    for name in [header::CONNECTION, header::TRANSFER_ENCODING, header::UPGRADE] {
        assert!(!forwarded_headers.contains_key(&name), "{name} was forwarded");
    }
    assert_eq!(forwarded_headers["x-forwarded-for"], "192.0.2.1", "untrusted header was forwarded");
    let listener = forwarded_headers.get_all(headers::LISTENER).iter().collect::<Vec<_>>();
    assert_eq!(listener, [endpoint.endpoint.as_str()], "only the node sets the listener");
    let length = forwarded_headers.get_all(header::CONTENT_LENGTH).iter().collect::<Vec<_>>();
    match parsed_head.body {
        Framing::Length(number) if parsed_head.upgrade.is_none() => {
            assert_eq!(length, [number.to_string().as_str()])
        }
        _ => assert!(length.is_empty() || length == ["0"], "{length:?}"),
    }
}

/// Takes a chunked body and any following bytes. The result must not depend on read boundaries.
pub fn client_body(input: &[u8]) {
    let whole = h1::fuzz::body(input, input.len().max(1));
    for step in [1, 2, 3, 7, 64] {
        assert_eq!(h1::fuzz::body(input, step), whole, "read by {step}");
    }
    if let Some((data, rest)) = whole {
        assert!(data.len() + rest.len() + 5 <= input.len(), "output longer than input");
        assert!(input.ends_with(&rest), "consumed bytes of the next request");
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_head() {
        piko_test_mutate::run("client_head", super::client_head);
    }

    #[test]
    fn any_body() {
        piko_test_mutate::run("client_body", super::client_body);
    }
}
