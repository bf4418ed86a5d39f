//! Headers that belong to one hop, and headers that are ours alone.

use http::HeaderMap;
use http::header::{self, HeaderName, HeaderValue};

pub use crate::LISTENER;
use crate::TENANT_ID;

/// Client to node: the endpoint wanted. It wins over `Host`.
pub const ENDPOINT: HeaderName = HeaderName::from_static("x-piko-endpoint");
/// Client to node: a token for the node where `Authorization` is the service's.
pub const AUTHORIZATION: HeaderName = HeaderName::from_static("x-piko-authorization");
/// Node to agent: this request asks for an upgrade; the body is the byte stream after it.
pub const UPGRADE: HeaderName = HeaderName::from_static("x-piko-upgrade");
/// Node to agent: the request for an upgrade has a body, so many bytes at the beginning of its stream. What comes
/// after them is the new protocol's.
pub const UPGRADE_BODY: HeaderName = HeaderName::from_static("x-piko-upgrade-body");
/// Agent to node: the service upgraded; the body is the byte stream.
pub const UPGRADED: HeaderName = HeaderName::from_static("x-piko-upgraded");
/// On a reply that a node or an agent made itself: its stable code.
pub const ERROR: HeaderName = HeaderName::from_static("x-piko-error");
/// Node to agent or node: the name of the client's connection that a request came on, from the first request on it
/// that logs the connection in (see [`crate::ntlm`]). Made up by the node, and not to be guessed.
pub const CLIENT: HeaderName = HeaderName::from_static("x-piko-client");
/// Node to node, on an answer: the id of the agent it comes from. Piko marks requests with this header; a client's is
/// dropped.
pub const FORWARD: HeaderName = HeaderName::from_static("x-piko-forward");

/// Node to node: the node to pass this stream on to. Without it, a stream goes to an agent of the node it reaches.
pub const THROUGH: HeaderName = HeaderName::from_static("x-piko-through");
/// Node to node: what the client is known again by, hashed. The node gives the stream to the agent that has the hash.
pub const AFFINITY: HeaderName = HeaderName::from_static("x-piko-affinity");
/// Node to node: the request has no other way left, so an upstream that is set aside is better than a refusal.
pub const FINAL_ATTEMPT: HeaderName = HeaderName::from_static("x-piko-last-try");

/// The protocol named in `Upgrade` for the bytes of a TCP connection. WebSocket does, too.
pub const TCP_UPGRADE_TOKEN: &str = "piko-tcp";
/// The request's name in the logs of node, agent and service. Not private: the service gets it, and plugins see it.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The client's address. A node writes it for services, and for agents whose TCP services want to know.
pub const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// What is new in each request, or nearly: its id, its place in a trace (W3C Trace Context), and the second of an answer.
const UNINDEXED: [&str; 3] = ["x-request-id", "traceparent", "date"];

/// Keeps what is new in each request out of the tables of HPACK (RFC 7541, section 6.2.3). h2 would look through the
/// values of all earlier requests for it, and enter it in the place of one that does come again. To be called before a
/// head is sent on: who reads one cannot see what was kept out.
pub fn keep_unindexed(headers: &mut HeaderMap) {
    for (name, value) in headers {
        if UNINDEXED.contains(&name.as_str()) {
            value.set_sensitive(true);
        }
    }
}

/// Headers between nodes and agents only: dropped from what clients and services send.
pub static PRIVATE: [HeaderName; 13] = [
    ENDPOINT,
    AUTHORIZATION,
    LISTENER,
    UPGRADE,
    UPGRADE_BODY,
    UPGRADED,
    ERROR,
    CLIENT,
    FORWARD,
    TENANT_ID,
    THROUGH,
    AFFINITY,
    FINAL_ATTEMPT,
];

/// Names that belong to one connection and have no constant in `http`.
pub const CONNECTION_ONLY: [&str; 3] = ["keep-alive", "proxy-connection", "http2-settings"];

/// Does a client's header end at this node? What belongs to one connection (RFC 9110, section 7.6.1), what
/// is private to us, and what this node writes anew: `Host`, `TE` and the body's length.
pub fn is_not_forwarded(name: &HeaderName) -> bool {
    *name == header::HOST || is_hop_by_hop(name)
}

fn is_hop_by_hop(name: &HeaderName) -> bool {
    // By text: one look, where each name to compare with would be another. This is asked of each header, at each hop.
    match name.as_str() {
        "connection" | "transfer-encoding" | "content-length" | "upgrade" | "te" => true,
        name if CONNECTION_ONLY.contains(&name) => true,
        _ => !is_field_name(name) || is_private(name),
    }
}

/// Is it one of [`PRIVATE`]? The prefix spares other names a dozen comparisons, for each header of each request.
fn is_private(name: &HeaderName) -> bool {
    name.as_str().starts_with("x-piko-") && PRIVATE.contains(name)
}

/// May a field have this name (RFC 9110, section 5.6.2)? The `http` crate takes a double quote where names are
/// in lower case already, so h2 does from clients; no parser of HTTP/1.1 would take a message that has one.
fn is_field_name(name: &HeaderName) -> bool {
    !name.as_str().as_bytes().contains(&b'"')
}

/// Drops from trailers what is not for trailers (RFC 9110, section 6.5.1): framing, routing, credentials, where a
/// client came from, and what is private to us. A program that merges them into the headers must not be deceived.
pub fn strip_trailers(trailers: &mut HeaderMap) {
    strip(trailers);
    let meant_for_headers = [
        header::HOST,
        header::TE,
        header::AUTHORIZATION,
        header::PROXY_AUTHORIZATION,
        header::COOKIE,
        header::SET_COOKIE,
        header::CONTENT_ENCODING,
        header::CONTENT_TYPE,
        header::CONTENT_RANGE,
        header::FORWARDED,
    ];
    for name in meant_for_headers {
        trailers.remove(name);
    }
    let edge: Vec<_> = trailers.keys().filter(|name| is_forwarding_header(name)).cloned().collect();
    for name in edge {
        trailers.remove(name);
    }
}

/// Does it say where a client came from? Proxies of the operator's write it.
fn is_forwarding_header(name: &HeaderName) -> bool {
    name.as_str().starts_with("x-forwarded-") || *name == REAL_IP
}

/// Leaves of a head what is for the far end. Drops what belongs to one connection only: `Connection` and all it names,
/// `Keep-Alive`, `Upgrade` and the like, and `TE` but for `trailers` (RFC 9110, section 7.6.1); what says how the body was
/// framed, and `Expect`, which the hop that reads the body has met; and what is between nodes and agents ([`PRIVATE`]).
pub fn strip(headers: &mut HeaderMap) {
    // HTTP/2 knows no other value (RFC 9113, section 8.2.2), and services of gRPC insist on this one.
    let trailers = headers.get(header::TE).is_some_and(|te| has_token(te, "trailers"));
    let is_dropped = |name: &&HeaderName| is_hop_by_hop(name) || **name == header::TRAILER || **name == header::EXPECT;
    // One look at each header that is there costs less than a search for each that may be.
    let mut dropped = nominated(headers);
    dropped.extend(headers.keys().filter(is_dropped).cloned());
    for name in dropped {
        headers.remove(name);
    }
    if trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
}

/// Drops what `Connection` nominates and leaves it only what this hop acts on, so that a later strip cannot
/// take what was set meanwhile: a client that nominates a header of ours or of a plugin's must not remove it.
/// Says which headers are to be removed, and what `Connection` is to be then.
pub fn normalize_connection(headers: &HeaderMap) -> Option<(Vec<HeaderName>, Option<HeaderValue>)> {
    if !headers.contains_key(header::CONNECTION) {
        return None;
    }
    let upgrade = headers.get_all(header::CONNECTION).into_iter().any(|value| has_token(value, "upgrade"));
    let names = nominated(headers).into_iter().filter(|name| *name != header::UPGRADE).collect();
    Some((names, upgrade.then(|| HeaderValue::from_static("upgrade"))))
}

/// The header names that `Connection` nominates, except those a nomination must not remove:
/// a client could otherwise strip what this hop or the service relies on.
fn nominated(headers: &HeaderMap) -> Vec<HeaderName> {
    static KEPT: [HeaderName; 7] = [
        header::HOST,
        header::CONTENT_LENGTH,
        header::TRANSFER_ENCODING,
        header::TE,
        header::AUTHORIZATION,
        header::COOKIE,
        header::FORWARDED,
    ];
    let values = headers.get_all(header::CONNECTION).into_iter().filter_map(|v| v.to_str().ok());
    values
        .flat_map(|v| v.split(','))
        .filter_map(|item| HeaderName::try_from(item.trim()).ok())
        .filter(|name| !KEPT.contains(name) && !is_forwarding_header(name))
        .collect()
}

/// The trailers that `Trailer` announces, without those that are ours or would frame a message.
pub fn announced_trailers(headers: &HeaderMap) -> Option<HeaderValue> {
    static NEVER: [HeaderName; 5] = [
        header::CONNECTION,
        header::CONTENT_LENGTH,
        header::HOST,
        header::TRAILER,
        header::TRANSFER_ENCODING,
    ];
    let values = headers.get_all(header::TRAILER).into_iter().filter_map(|v| v.to_str().ok());
    let names: Vec<_> = values
        .flat_map(|v| v.split(','))
        .filter_map(|item| HeaderName::try_from(item.trim()).ok())
        .filter(|name| !NEVER.contains(name) && !PRIVATE.contains(name))
        .collect();
    HeaderValue::from_str(&names.iter().map(HeaderName::as_str).collect::<Vec<_>>().join(", "))
        .ok()
        .filter(|value| !value.is_empty())
}

/// Makes one `Cookie` of several. HTTP/2 clients send one for each cookie, HTTP/1.1 services understand one alone
/// (RFC 9113, section 8.2.3).
pub fn join_cookies(headers: &mut HeaderMap) {
    let mut crumbs = headers.get_all(header::COOKIE).into_iter();
    let (Some(first), Some(second)) = (crumbs.next(), crumbs.next()) else { return };
    let mut joined = first.as_bytes().to_vec();
    for crumb in std::iter::once(second).chain(crumbs) {
        joined.extend_from_slice(b"; ");
        joined.extend_from_slice(crumb.as_bytes());
    }
    if let Ok(joined) = HeaderValue::from_bytes(&joined) {
        headers.insert(header::COOKIE, joined);
    }
}

/// Is `token` one of the comma-separated words of the value? Parameters after `;` are ignored.
pub fn has_token(value: &HeaderValue, token: &str) -> bool {
    let Ok(value) = value.to_str() else { return false };
    value.split(',').any(|item| {
        let item = item.split(';').next().unwrap_or_default();
        item.trim().eq_ignore_ascii_case(token)
    })
}

/// Is it an answer that goes on for as long as its client is there, most of that time without a word? It is no work then.
pub fn is_event_stream(response: &HeaderMap) -> bool {
    response.get(header::CONTENT_TYPE).is_some_and(|value| has_token(value, "text/event-stream"))
}

/// What the headers count against a header limit: names, values and 32 bytes each
/// (RFC 9113, section 6.5.2).
pub fn list_size(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::test_headers::map;

    #[test]
    fn only_harmless_trailers_are_announced() {
        let announced = map(&[("trailer", "X-Sum, content-length,x-piko-error"), ("trailer", "grpc-status, a b")]);
        assert_eq!(announced_trailers(&announced).unwrap(), "x-sum, grpc-status");
        assert_eq!(announced_trailers(&map(&[("trailer", "host")])), None);
    }

    #[test]
    fn forbidden_trailers_are_dropped() {
        let mut headers = map(&[
            ("x-sum", "1"),
            ("grpc-status", "0"),
            ("x-forwarded-for", "1.2.3.4"),
            ("x-forwarded-proto", "https"),
            ("x-real-ip", "1.2.3.4"),
            ("content-length", "9"),
            ("authorization", "Bearer t"),
            ("x-piko-endpoint", "other"),
        ]);
        strip_trailers(&mut headers);
        assert_eq!(headers, map(&[("x-sum", "1"), ("grpc-status", "0")]));
    }

    #[test]
    fn cookies_are_joined() {
        let mut crumbs = map(&[("cookie", "a=1"), ("x", "y"), ("cookie", "b=2"), ("cookie", "c=3")]);
        join_cookies(&mut crumbs);
        let joined: Vec<_> = crumbs.get_all("cookie").into_iter().collect();
        assert_eq!(joined, ["a=1; b=2; c=3"]);
        assert_eq!(crumbs["x"], "y");
    }

    #[test]
    fn names_invalid_in_http1_are_dropped() {
        // Found by fuzzing (service_request).
        let mut headers = map(&[("x-a", "1")]);
        let quoted = HeaderName::from_lowercase(b"x-\"b").unwrap();
        headers.insert(quoted.clone(), HeaderValue::from_static("2"));
        assert!(is_not_forwarded(&quoted));
        strip(&mut headers);
        assert_eq!(headers, map(&[("x-a", "1")]));
    }

    #[test]
    fn per_request_values_are_not_indexed() {
        let new = ["x-request-id", "traceparent", "date"];
        let mut headers = map(&[(new[0], "1"), (new[1], "2"), ("user-agent", "3"), (new[2], "4")]);
        keep_unindexed(&mut headers);
        let unindexed = headers.iter().filter(|(_, value)| value.is_sensitive());
        assert_eq!(unindexed.map(|(name, _)| name.as_str()).collect::<Vec<_>>(), new);
    }

    #[test]
    fn connection_cannot_nominate_framing_headers() {
        let headers = map(&[("connection", "Content-Length, Transfer-Encoding, x-mine")]);
        let (names, _) = normalize_connection(&headers).unwrap();
        assert_eq!(names, ["x-mine"]);
    }

    #[test]
    fn hop_by_hop_headers_and_what_connection_names_are_dropped() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "close, X-Mine, x-forwarded-for, X-Real-IP, authorization"),
            ("keep-alive", "timeout=5"),
            ("x-mine", "1"),
            ("x-forwarded-for", "10.0.0.1"),
            ("x-real-ip", "10.0.0.1"),
            ("authorization", "Bearer t"),
            ("te", "gzip, trailers;q=1"),
            ("transfer-encoding", "chunked"),
            ("x-other", "kept"),
        ] {
            headers.insert(HeaderName::from_static(name), value.parse().unwrap());
        }
        let (names, connection) = normalize_connection(&headers).unwrap();
        assert_eq!(names, ["close", "x-mine"]);
        assert_eq!(connection, None);
        let mut upgrade = headers.clone();
        upgrade.insert("connection", "X-Mine, keep-alive, Upgrade".parse().unwrap());
        let (names, connection) = normalize_connection(&upgrade).unwrap();
        assert_eq!(names, ["x-mine", "keep-alive"]);
        assert_eq!(connection.unwrap(), "upgrade");
        strip(&mut headers);
        let mut left: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
        left.sort_unstable();
        assert_eq!(left, ["authorization", "te", "x-forwarded-for", "x-other", "x-real-ip"]);
        assert_eq!(headers["te"], "trailers");
    }
}
