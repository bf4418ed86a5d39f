//! Hop-by-hop header rules, and the private `x-piko-*` headers.

use http::HeaderMap;
use http::header::{self, HeaderName, HeaderValue};

pub use crate::LISTENER;
use crate::TENANT_ID;
use crate::header_alias::{has_prefix, is_same_header};
pub use crate::header_kind::CONNECTION_ONLY;
use crate::header_kind::{HeaderKind, HeaderKinds};

/// The header in which a client names its endpoint. It takes precedence over `Host`.
pub const ENDPOINT: HeaderName = HeaderName::from_static("x-piko-endpoint");
/// The header in which a client sends a token for the node, when `Authorization` is meant for the service.
pub const AUTHORIZATION: HeaderName = HeaderName::from_static("x-piko-authorization");
/// The header in which a node gives agents, policies and plugins the [`crate::DestinationAddr`] that the client named.
pub const DESTINATION: HeaderName = HeaderName::from_static("x-piko-destination");
/// The header with which a node marks an upgrade request for an agent. The request's body is the upgraded byte stream.
pub const UPGRADE: HeaderName = HeaderName::from_static("x-piko-upgrade");
/// The header in which a node sends an agent the length of an upgrade request's own body. That body comes first on the
/// stream, and the remaining bytes belong to the new protocol.
pub const UPGRADE_BODY: HeaderName = HeaderName::from_static("x-piko-upgrade-body");
/// The header with which an agent reports that the service has upgraded. The response's body is the byte stream.
pub const UPGRADED: HeaderName = HeaderName::from_static("x-piko-upgraded");
/// The header with the stable error code of a response that a node or an agent has generated.
pub const ERROR: HeaderName = HeaderName::from_static("x-piko-error");
/// The header in which a node sends an agent or another node an unguessable ID for the client's connection. It is sent
/// from the first request on that uses connection-based authentication (see [`crate::ntlm`]).
pub const CLIENT: HeaderName = HeaderName::from_static("x-piko-client");
/// The header that carries a [`listener_tag`] from a node to an agent. On a response between nodes, it has the ID of
/// the agent that served the request. Go Piko marks forwarded requests with this header, so it is dropped from client
/// requests.
pub const FORWARD: HeaderName = HeaderName::from_static("x-piko-forward");

/// The header that replaces `Content-Length` on a body that may move to a bulk lane, since h2 would hold the first
/// stream to that length.
pub const LENGTH: HeaderName = HeaderName::from_static("x-piko-length");
/// The trailer that ends a stream whose data continues on a bulk lane.
pub const MOVED: HeaderName = HeaderName::from_static("x-piko-moved");
/// The header with the time at which a request was sent, in milliseconds since the session began. On the control
/// stream's response, it announces that the receiver reads those times.
pub const SENT: HeaderName = HeaderName::from_static("x-piko-sent");

/// The header that tells a node which other node to relay the stream to. Without it, the receiving node uses one of its
/// own agents.
pub const THROUGH: HeaderName = HeaderName::from_static("x-piko-through");
/// The header that gives another node the hash of the client's affinity key. That node picks the agent that the hash
/// maps to. Further values name the agents that the request prefers, requires or avoids.
pub const AFFINITY: HeaderName = HeaderName::from_static("x-piko-affinity");
/// The header that tells another node that no other candidate remains, so that it uses an ejected upstream rather than
/// refuse the request.
pub const FINAL_ATTEMPT: HeaderName = HeaderName::from_static("x-piko-last-try");
/// The header on a listener's denial, between nodes, that names the proxy whose report of the client's address the
/// listener did not accept.
pub const UNVOUCHED_PROXY: HeaderName = HeaderName::from_static("x-piko-unvouched-proxy");

/// The `Upgrade` protocol for a raw TCP connection. WebSocket can carry one too.
pub const TCP_UPGRADE_TOKEN: &str = "piko-tcp";
/// The `Upgrade` protocol for a UDP flow, whose datagrams each follow their length as two bytes, big-endian.
pub const UDP_UPGRADE_TOKEN: &str = "piko-udp";
/// The value of [`UPGRADE`] on the stream of a UDP flow.
pub const UDP_FRAMING: &str = "udp";
/// The header with the request ID for node, agent and service logs. It is not private, so the service and plugins see
/// it.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The client's address. A node sets it for HTTP services, and for agents whose TCP services need it.
pub const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The prefix that routes or a plugin have removed from the path.
pub const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// The headers whose values rarely repeat: the request ID, the trace context (W3C Trace Context) and the response date.
const UNINDEXED: [&str; 3] = ["x-request-id", "traceparent", "date"];

/// Keeps per-request values out of the HPACK dynamic table (RFC 7541, section 6.2.3). h2 would search earlier values
/// for them and evict entries that do repeat. Call it before forwarding a head, since the flag is not visible on
/// received headers.
pub fn keep_unindexed(headers: &mut HeaderMap) {
    for (name, value) in headers {
        if UNINDEXED.contains(&name.as_str()) {
            value.set_sensitive(true);
        }
    }
}

/// The headers that are used only between nodes and agents. They are dropped from client and service messages.
pub static PRIVATE: [HeaderName; 17] = [
    SENT,
    LENGTH,
    MOVED,
    ENDPOINT,
    AUTHORIZATION,
    LISTENER,
    DESTINATION,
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

/// Builds the value of [`FORWARD`] that tells an agent which of its listeners' policies a stream has passed. During a
/// reload, an endpoint has two. The tag has no header of its own, because earlier agents would pass a new one on to
/// their services.
pub fn listener_tag(id: u64) -> HeaderValue {
    HeaderValue::try_from(format!("listener={id}")).expect("digits are valid in a header")
}

/// Reads a [`listener_tag`].
pub fn tagged_listener(headers: &HeaderMap) -> Option<u64> {
    headers.get(FORWARD)?.to_str().ok()?.strip_prefix("listener=")?.parse().ok()
}

/// Whether a client's header stops at this node: hop-by-hop headers (RFC 9110, section 7.6.1), private headers, and
/// those that the node regenerates (`Host`, `TE` and the body length).
pub fn is_not_forwarded(name: &HeaderName) -> bool {
    *name == header::HOST || is_hop_by_hop(name, HeaderKind::of(name))
}

fn is_hop_by_hop(name: &HeaderName, kind: HeaderKind) -> bool {
    use HeaderKind::*;
    match kind {
        Connection | ContentLength | TransferEncoding | Te | HopByHop => true,
        Piko => PRIVATE.contains(name),
        BodyControl | Cookie | Credentials | Other => false,
    }
}

/// Removes fields that are not allowed in trailers (RFC 9110, section 6.5.1): framing, routing, credentials, forwarding
/// headers and private headers. They could mislead a recipient that merges trailers into the headers.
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
    remove_if(trailers, is_forwarding_header);
}

/// Whether this is any spelling of `X-Forwarded-*` or `X-Real-IP`, which the operator's proxies set.
pub fn is_forwarding_header(name: &HeaderName) -> bool {
    has_prefix(name, "x-forwarded-") || is_same_header(name, "x-real-ip")
}

/// Whether this is any spelling of a header that nodes set.
pub fn is_set_by_node(name: &HeaderName) -> bool {
    is_forwarding_header(name) || has_prefix(name, "x-piko-") || is_same_header(name, "x-request-id")
}

/// Removes the headers that must not be forwarded:
/// - hop-by-hop headers: `Connection` and those it names, `Keep-Alive`, `Upgrade` and the like, and `TE` except for
///   `trailers` (RFC 9110, section 7.6.1);
/// - body framing headers, and `Expect`, which the hop that reads the body handles;
/// - the [`PRIVATE`] headers.
pub fn strip(headers: &mut HeaderMap) {
    let mut kinds = HeaderKinds::default();
    let mut dropped = Vec::new();
    for name in headers.keys() {
        let kind = HeaderKind::of(name);
        kinds = kinds.with(kind);
        if kind == HeaderKind::BodyControl || is_hop_by_hop(name, kind) {
            dropped.push(name.clone());
        }
    }
    if kinds.contains(HeaderKind::Connection) {
        dropped.extend(nominated(headers));
    }
    // `TE: trailers` is kept, since gRPC services require it. HTTP/2 allows no other value (RFC 9113, section 8.2.2).
    let accepts_trailers =
        kinds.contains(HeaderKind::Te) && headers.get(header::TE).is_some_and(|te| has_token(te, "trailers"));
    for name in dropped {
        headers.remove(name);
    }
    if accepts_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
}

/// Returns the headers that `Connection` nominates for removal, and its replacement value with only the options that
/// this hop acts on. Returns `None` if there is no `Connection` header.
///
/// Applying this early prevents a client from nominating a header that the node or a plugin sets later, which [`strip`]
/// would then remove.
pub fn normalize_connection(headers: &HeaderMap) -> Option<(Vec<HeaderName>, Option<HeaderValue>)> {
    if !headers.contains_key(header::CONNECTION) {
        return None;
    }
    let upgrade = headers.get_all(header::CONNECTION).into_iter().any(|value| has_token(value, "upgrade"));
    let names = nominated(headers).into_iter().filter(|name| *name != header::UPGRADE).collect();
    Some((names, upgrade.then(|| HeaderValue::from_static("upgrade"))))
}

/// Returns the header names that `Connection` nominates. It leaves out those that this hop or the service relies on,
/// which a client could otherwise have stripped.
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

/// Returns the names announced in `Trailer`, without private and framing headers.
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
    let list = names.iter().map(HeaderName::as_str).collect::<Vec<_>>().join(", ");
    HeaderValue::from_str(&list).ok().filter(|value| !value.is_empty())
}

/// Joins multiple `Cookie` headers into one. HTTP/2 clients may send one per cookie, but HTTP/1.1 services expect a
/// single header (RFC 9113, section 8.2.3).
pub fn join_cookies(headers: &mut HeaderMap) {
    let mut crumbs = headers.get_all(header::COOKIE).into_iter();
    let Some(first) = crumbs.next() else { return };
    let Some(second) = crumbs.next() else { return };
    let mut joined = first.as_bytes().to_vec();
    for crumb in std::iter::once(second).chain(crumbs) {
        joined.extend_from_slice(b"; ");
        joined.extend_from_slice(crumb.as_bytes());
    }
    if let Ok(joined) = HeaderValue::from_bytes(&joined) {
        headers.insert(header::COOKIE, joined);
    }
}

/// Removes every field whose name matches.
pub fn remove_if(fields: &mut HeaderMap, predicate: impl Fn(&HeaderName) -> bool) {
    let names: Vec<_> = fields.keys().filter(|name| predicate(name)).cloned().collect();
    for name in names {
        fields.remove(name);
    }
}

/// Removes those values of a header that match.
pub fn remove_values(headers: &mut HeaderMap, name: &HeaderName, matches: impl Fn(&HeaderValue) -> bool) {
    if headers.get_all(name).iter().any(&matches) {
        let kept: Vec<_> = headers.get_all(name).iter().filter(|value| !matches(value)).cloned().collect();
        headers.remove(name);
        headers.extend(kept.into_iter().map(|value| (name.clone(), value)));
    }
}

/// Whether the comma-separated value contains `token`. Parameters after `;` are ignored.
pub fn has_token(value: &HeaderValue, token: &str) -> bool {
    let is_token = |item: &[u8]| {
        let item = item.split(|byte| *byte == b';').next().unwrap_or_default();
        item.trim_ascii().eq_ignore_ascii_case(token.as_bytes())
    };
    // Most values are rejected by their length, or have no match and need no validation.
    value.len() >= token.len()
        && value.as_bytes().split(|byte| *byte == b',').any(is_token)
        && value.to_str().is_ok()
}

/// Whether an `Authorization` value has the scheme `Basic`, whatever follows it.
pub fn is_basic_auth(authorization: &HeaderValue) -> bool {
    authorization.as_bytes().get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic "))
}

/// Whether a value of `Authorization` has the scheme `Bearer`.
pub fn is_bearer(authorization: &HeaderValue) -> bool {
    authorization.as_bytes().get(..7).is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"bearer "))
}

/// Whether the response is a server-sent event stream, which stays open and mostly idle and does not count as load.
pub fn is_event_stream(response: &HeaderMap) -> bool {
    response.get(header::CONTENT_TYPE).is_some_and(|value| has_token(value, "text/event-stream"))
}

/// Returns the header list size: names, values and 32 bytes per header (RFC 9113, section 6.5.2).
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
        let announced =
            map(&[("trailer", "X-Sum, content-length,x-piko-error"), ("trailer", "grpc-status, a b")]);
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
    fn every_http2_name_is_valid_in_http1() {
        for byte in (0..=u8::MAX).filter(|byte| HeaderName::from_lowercase(&[b'x', *byte]).is_ok()) {
            assert!(byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte), "{byte}");
        }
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
