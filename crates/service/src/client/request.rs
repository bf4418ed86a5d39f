//! The request sent to a service: parsed once from the tunnel's request, then encoded as HTTP/1.1 or HTTP/2.
//!
//! The client's framing headers are never forwarded. For every method, and for upgrades, the agent writes the framing
//! that it parsed and its own connection headers. Otherwise a service could read the next client's request as the body
//! of this one (request smuggling).

use std::io::Write as _;
use std::time::Duration;

use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version, header, request};
use piko_tunnel::stream::receive::Receiver;
use piko_tunnel::stream::timeout;
use piko_tunnel::stream::timeout::ResponseTimeout;
use piko_wire::framing::{self, BadFraming, Framing};
use piko_wire::header_kind::{HeaderKind, HeaderKinds};
use piko_wire::{headers, ntlm};

use super::header_case::HeaderCase;

/// The initial capacity for an encoded head, in bytes.
const TYPICAL_HEAD: usize = 1 << 10;

/// A request head without hop-by-hop state.
#[derive(Debug, Clone)]
pub struct ServiceRequest {
    /// The client's method, unchanged.
    pub method: Method,
    /// The path and query.
    pub path: PathAndQuery,
    /// The host that the client addressed, if it came as `:authority` rather than `Host`.
    authority: Option<Authority>,
    /// The end-to-end headers, without framing or hop-by-hop headers.
    pub headers: HeaderMap,
    /// How the body is delimited.
    pub framing: Framing,
    /// The client's `Trailer` header.
    pub(super) trailers: Option<HeaderValue>,
    /// The requested upgrade protocols in the client's order, or `None` for a plain request.
    pub upgrade: Option<HeaderValue>,
    /// The credentials authenticate the connection rather than the request (NTLM, Negotiate).
    pub(crate) connection_auth: bool,
    /// The client's connection, if it has started connection-based authentication.
    pub(crate) client: Option<ClientId>,
    /// The HTTP/1.1 connection ends with this request.
    pub(crate) is_last: bool,
    /// The spelling of header names over HTTP/1.1.
    pub case: HeaderCase,
}

/// The identity of a client: the node's ID for its connection, and its forwarded addresses. The addresses distinguish
/// clients that share a load balancer's connection.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ClientId(Vec<u8>);

impl ClientId {
    fn of(headers: &HeaderMap) -> Option<ClientId> {
        let mut id = headers.get(headers::CLIENT)?.as_bytes().to_vec();
        for addresses in headers.get_all("x-forwarded-for") {
            id.push(b' ');
            id.extend_from_slice(addresses.as_bytes());
        }
        Some(ClientId(id))
    }

    /// Returns whether the client came through a load balancer. The node appends its peer's address to the forwarded
    /// ones, so there is more than one.
    pub(crate) fn via_load_balancer(&self) -> bool {
        self.0.iter().filter(|byte| matches!(byte, b' ' | b',')).count() > 1
    }
}

/// The state of a request's stream after its head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamState {
    /// Data or trailers may follow.
    Open,
    /// The HEADERS frame carried END_STREAM, so the request has no body.
    Ended,
}

impl StreamState {
    /// Returns the state of a stream from which nothing has been read.
    pub fn of(stream: &Receiver) -> StreamState {
        if stream.is_end_stream() { StreamState::Ended } else { StreamState::Open }
    }
}

impl ServiceRequest {
    /// Returns the timeout for the response head. A gRPC deadline is left to the node, which resets the stream; a
    /// timeout response from the agent would blame the service for the client's deadline.
    pub fn response_timeout(&self, default: Option<Duration>) -> ResponseTimeout {
        match timeout::with(&self.headers, default) {
            ResponseTimeout::Deadline(_) => ResponseTimeout::Unlimited,
            response_timeout => response_timeout,
        }
    }

    /// Parses the head of a request from a tunnel.
    pub fn parse(parts: request::Parts, stream: StreamState) -> Result<ServiceRequest, BadFraming> {
        let request::Parts { method, uri, mut headers, .. } = parts;
        // Every request has this header. Without it, most have nothing left to strip.
        headers.remove(headers::LISTENER);
        let kinds = HeaderKinds::of(&headers);

        // Piko's own headers must be read before `strip` removes them.
        let mut upgrade = None;
        let mut client = None;
        if kinds.contains(HeaderKind::Piko) {
            upgrade = headers.remove(headers::UPGRADE);
            client = ClientId::of(&headers);
        }
        let framing = match &upgrade {
            Some(protocols) => framing::of_tunnelled_upgrade(protocols, &headers)?,
            None if stream == StreamState::Ended => framing::of_ended_stream(&headers)?,
            None => framing::of_open_stream(&headers)?,
        };
        let trailers = if framing == Framing::Open { headers::announced_trailers(&headers) } else { None };

        if !kinds.are_end_to_end() {
            headers::strip(&mut headers);
        }
        if kinds.contains(HeaderKind::Cookie) {
            headers::join_cookies(&mut headers);
        }
        let connection_auth = kinds.contains(HeaderKind::Credentials) && ntlm::has_connection_auth(&headers);

        let uri = uri.into_parts();
        // A target with only a fragment has an empty path, which reads as `/` but would be written as nothing.
        let path = uri.path_and_query.filter(|path| path.as_str() != "/");
        let path = path.unwrap_or(PathAndQuery::from_static("/"));
        Ok(ServiceRequest {
            method,
            path,
            authority: uri.authority,
            headers,
            framing,
            trailers,
            upgrade,
            connection_auth,
            client,
            is_last: false,
            case: HeaderCase::default(),
        })
    }

    /// Builds a request that originates in the agent, with a body of `length` bytes. Drops hop-by-hop headers.
    pub fn new(
        method: Method,
        path: PathAndQuery,
        host: Option<Authority>,
        mut headers: HeaderMap,
        length: Option<u64>,
    ) -> ServiceRequest {
        headers.remove(header::HOST);
        headers::strip(&mut headers);
        let connection_auth = ntlm::has_connection_auth(&headers);
        ServiceRequest {
            method,
            path,
            authority: host,
            headers,
            framing: length.map_or(Framing::Absent, Framing::Length),
            trailers: None,
            upgrade: None,
            connection_auth,
            client: None,
            is_last: false,
            case: HeaderCase::default(),
        }
    }

    /// Returns the host that the client addressed.
    pub fn host(&self) -> Option<&str> {
        let host = || self.headers.get(header::HOST).and_then(|host| host.to_str().ok());
        self.authority.as_ref().map(Authority::as_str).or_else(host)
    }

    /// Replaces the host that the service is sent.
    pub fn set_host(&mut self, host: Authority) {
        self.authority = Some(host);
    }

    /// Sends `Connection: close` if the request has a body. An upgrade and a client that authenticates its connection
    /// need that connection, and are exempt.
    pub fn close_if_has_body(&mut self) {
        let has_body = !matches!(self.framing, Framing::Absent | Framing::Length(0));
        self.is_last = has_body && self.upgrade.is_none() && !self.connection_auth && self.client.is_none();
    }

    /// Keeps only the upgrade protocols that the listener permits. An entry is `*`, a name (any version), or
    /// `name/version`.
    pub fn permit_upgrades(&mut self, permitted: &[String]) {
        let Some(requested) = self.upgrade.take() else { return };
        let requested = requested.to_str().unwrap_or_default().split(',').map(str::trim);
        let allowed: Vec<_> = requested.filter(|protocol| is_permitted(protocol, permitted)).collect();
        self.upgrade = HeaderValue::from_str(&allowed.join(", ")).ok().filter(|allowed| !allowed.is_empty());
    }

    /// Returns whether the request is safe to send twice: idempotent (RFC 9110, section 9.2.2), with no body and no
    /// upgrade.
    pub(crate) fn is_retryable(&self) -> bool {
        let bodyless = matches!(self.framing, Framing::Absent | Framing::Length(0));
        bodyless && self.upgrade.is_none() && self.method.is_idempotent()
    }

    /// Encodes the head for HTTP/1.1. `service` is the `Host` for a request that has none.
    pub(crate) fn http1(&self, service: &Authority) -> Vec<u8> {
        let mut head = Vec::with_capacity(TYPICAL_HEAD);
        self.write_request_line(&mut head);
        self.write_end_to_end_headers(&mut head, service);
        self.write_hop_by_hop_headers(&mut head);
        head.extend_from_slice(b"\r\n");
        head
    }

    fn write_request_line(&self, head: &mut Vec<u8>) {
        head.extend_from_slice(self.method.as_str().as_bytes());
        head.push(b' ');
        head.extend_from_slice(self.path.path().as_bytes());
        if let Some(query) = self.path.query() {
            head.push(b'?');
            head.extend_from_slice(query.as_bytes());
        }
        head.extend_from_slice(b" HTTP/1.1\r\n");
    }

    fn write_end_to_end_headers(&self, head: &mut Vec<u8>, service: &Authority) {
        // A node never sends `Host` alongside `:authority`. If there are several, keep one, so that the service cannot
        // choose.
        let host = match &self.authority {
            Some(host) => host.as_str().as_bytes(),
            None => self.headers.get(header::HOST).map_or(service.as_str().as_bytes(), HeaderValue::as_bytes),
        };
        self.case.write(head, "host", host);
        for (name, value) in self.headers.iter().filter(|(name, _)| !matches!(**name, header::HOST)) {
            self.case.write(head, name.as_str(), value.as_bytes());
        }
    }

    /// Writes the framing that the agent has parsed, and its own connection headers.
    fn write_hop_by_hop_headers(&self, head: &mut Vec<u8>) {
        match self.framing {
            Framing::Absent if expects_body(&self.method) && self.upgrade.is_none() => {
                self.case.write(head, "content-length", b"0");
            }
            Framing::Absent => {}
            Framing::Length(length) => {
                self.case.write_name(head, "content-length");
                // Writing to a `Vec` cannot fail.
                let _ = write!(head, "{length}\r\n");
            }
            Framing::Open => self.case.write(head, "transfer-encoding", b"chunked"),
        }
        if let Some(names) = &self.trailers {
            self.case.write(head, "trailer", names.as_bytes());
        }
        if let Some(protocols) = &self.upgrade {
            self.case.write(head, "connection", b"Upgrade");
            self.case.write(head, "upgrade", protocols.as_bytes());
        } else if self.is_last {
            self.case.write(head, "connection", b"close");
        }
    }

    /// Builds the request for a service in this process: a path and `Host` as for HTTP/1.1, but no transfer coding.
    pub fn in_process<B>(self, body: B) -> Request<B> {
        let mut request = Request::new(body);
        *request.method_mut() = self.method;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = Uri::from(self.path);
        let headers = request.headers_mut();
        *headers = self.headers;
        if let Some(host) = self.authority.and_then(|host| HeaderValue::from_str(host.as_str()).ok()) {
            headers.insert(header::HOST, host);
        }
        if let Framing::Length(length) = self.framing {
            headers.insert(header::CONTENT_LENGTH, length.into());
        }
        if let Some(names) = self.trailers {
            headers.insert(header::TRAILER, names);
        }
        request
    }

    /// Encodes the request for HTTP/2. `:authority` is the client's host, as `Host` is for HTTP/1.1.
    pub(crate) fn http2<B>(self, scheme: &http::uri::Scheme, service: &Authority, body: B) -> Request<B> {
        let mut headers = self.headers;
        let host = headers.remove(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
        if let Framing::Length(length) = self.framing {
            headers.insert(header::CONTENT_LENGTH, length.into());
        }
        headers::keep_unindexed(&mut headers);

        let mut target = http::uri::Parts::default();
        target.scheme = Some(scheme.clone());
        target.authority = Some(self.authority.or(host).unwrap_or_else(|| service.clone()));
        target.path_and_query = Some(self.path);
        let mut request = Request::new(body);
        *request.method_mut() = self.method;
        *request.version_mut() = Version::HTTP_2;
        // This cannot fail, because the scheme, the authority and the path are all set.
        *request.uri_mut() = Uri::from_parts(target).unwrap_or_default();
        *request.headers_mut() = headers;
        request
    }
}

/// Returns whether an entry of `permitted` covers an upgrade protocol, which is `name` or `name/version`.
fn is_permitted(protocol: &str, permitted: &[String]) -> bool {
    let name = protocol.split('/').next().unwrap_or_default();
    permitted
        .iter()
        .any(|entry| entry == "*" || entry.eq_ignore_ascii_case(name) || entry.eq_ignore_ascii_case(protocol))
}

/// Returns whether a request declares its length even if that is zero (RFC 9110, section 8.6). lighttpd responds 411
/// otherwise.
pub fn expects_body(method: &Method) -> bool {
    matches!(*method, Method::POST | Method::PUT | Method::PATCH)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::StreamState::{Ended, Open};
    use super::*;

    fn written(method: &str, headers: &[(&str, &str)], stream: StreamState) -> Result<String, BadFraming> {
        let mut request = Request::builder().method(method).uri("http://me.example/a?b");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let head = ServiceRequest::parse(request.body(()).unwrap().into_parts().0, stream)?;
        let head = encode(&head);
        let (line, headers) = head.split_once("HTTP/1.1\r\n").unwrap();
        let mut headers: Vec<_> = headers.strip_suffix("\r\n\r\n").unwrap().lines().collect();
        headers.sort_unstable();
        Ok(format!("{line}{}", headers.join(" | ")))
    }

    fn encode(head: &ServiceRequest) -> String {
        String::from_utf8(head.http1(&Authority::from_static("service:1"))).unwrap()
    }

    #[test]
    fn agent_sets_the_framing_for_every_method() {
        let original = [
            ("content-length", "3"),
            ("content-length", "3"),
            ("expect", "100-continue"),
            ("keep-alive", "timeout=9"),
            ("te", "gzip"),
            ("trailer", "x"),
            ("upgrade", "h2c"),
            ("connection", "upgrade, x-mine"),
            ("x-mine", "1"),
        ];
        for method in ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH", "TRACE", "BREW"] {
            let line = format!("{method} /a?b ");
            let is = |headers: &[(&str, &str)], stream| written(method, headers, stream).unwrap();
            let empty = if ["POST", "PUT", "PATCH"].contains(&method) { "Content-Length: 0 | " } else { "" };
            assert_eq!(is(&[], Ended), line.clone() + empty + "Host: me.example");
            assert_eq!(is(&original, Open), line.clone() + "Content-Length: 3 | Host: me.example");
            assert_eq!(is(&original[2..], Open), {
                line.clone() + "Host: me.example | Trailer: x | Transfer-Encoding: chunked"
            });
            assert_eq!(written(method, &[("content-length", "3")], Ended), Err(BadFraming::Length));
        }
    }

    #[test]
    fn request_without_an_authority_has_one_host() {
        let request =
            Request::builder().uri("/a").header("host", "me.example").header("host", "other.example");
        let head = ServiceRequest::parse(request.body(()).unwrap().into_parts().0, Ended).unwrap();
        assert_eq!(encode(&head), "GET /a HTTP/1.1\r\nHost: me.example\r\n\r\n");
    }

    /// `http` keeps an empty path for a fragment-only target, which would be written as `GET  HTTP/1.1`.
    #[test]
    fn path_is_never_empty() {
        for target in ["/#x", "http://me.example#x", "http://me.example?a"] {
            let request = Request::builder().uri(target).body(()).unwrap();
            let head = ServiceRequest::parse(request.into_parts().0, Ended).unwrap();
            assert!(encode(&head).starts_with("GET /"), "{target}: {:?}", encode(&head));
        }
    }

    #[test]
    fn upgrade_carries_only_the_body_that_the_node_announced() {
        let upgrade = ("x-piko-upgrade", "websocket");
        assert_eq!(
            written("GET", &[upgrade, ("connection", "close")], Open).unwrap(),
            "GET /a?b Connection: Upgrade | Host: me.example | Upgrade: websocket"
        );
        assert_eq!(
            written("GET", &[upgrade, ("content-length", "30")], Open),
            Err(BadFraming::UpgradeWithBody)
        );
        let announced = ("x-piko-upgrade-body", "30");
        assert_eq!(written("GET", &[upgrade, announced], Open), Err(BadFraming::UpgradeWithBody));
        assert_eq!(
            written("POST", &[("x-piko-upgrade", "tcp"), announced], Open).unwrap(),
            "POST /a?b Connection: Upgrade | Content-Length: 30 | Host: me.example | Upgrade: tcp"
        );
    }

    #[test]
    fn only_permitted_upgrades_are_requested() {
        let requested = |protocols: &str, permitted: &[&str]| {
            let request = Request::builder().header("x-piko-upgrade", protocols).body(()).unwrap();
            let mut head = ServiceRequest::parse(request.into_parts().0, Open).unwrap();
            head.permit_upgrades(&permitted.iter().map(ToString::to_string).collect::<Vec<_>>());
            head.upgrade.map(|allowed| allowed.to_str().unwrap().to_owned())
        };
        assert_eq!(requested("websocket, SPDY/3.1", &["*"]).as_deref(), Some("websocket, SPDY/3.1"));
        assert_eq!(requested("websocket, SPDY/3.1", &["spdy"]).as_deref(), Some("SPDY/3.1"));
        assert_eq!(requested("SPDY/3.1", &["SPDY/3.1"]).as_deref(), Some("SPDY/3.1"));
        assert_eq!(requested("SPDY/3.1", &["SPDY/3"]), None);
        assert_eq!(requested("websocket", &[]), None);
    }

    #[test]
    fn only_idempotent_requests_without_a_body_are_retryable() {
        let is_retryable = |method: &str, length: &str, upgrade: bool| {
            let mut request = Request::builder().method(method).header("content-length", length);
            if upgrade {
                request = request.header("x-piko-upgrade", "websocket");
            }
            let parts = request.body(()).unwrap().into_parts().0;
            let stream = if length == "0" { Ended } else { Open };
            ServiceRequest::parse(parts, stream).unwrap().is_retryable()
        };
        for method in ["GET", "HEAD", "PUT", "DELETE", "OPTIONS", "TRACE"] {
            assert!(is_retryable(method, "0", false), "{method}");
            assert!(!is_retryable(method, "3", false), "{method}");
        }
        assert!(!is_retryable("POST", "0", false) && !is_retryable("PATCH", "0", false));
        assert!(!is_retryable("GET", "0", true));
    }
}
