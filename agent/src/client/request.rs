//! What a service is asked: a model made once from the tunnel's request, and the request written from it.
//!
//! What the client said about framing ends here. The service's request has the framing the model found and the
//! agent's own connection headers, for every method and for upgrades: otherwise a service could read the next
//! client's request as the body of this one.

use std::time::Duration;

use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version, header, request};
use piko_tunnel::stream::timeout;
use piko_tunnel::stream::timeout::ResponseTimeout;
use piko_wire::framing::{self, BadFraming, Framing};
use piko_wire::{headers, ntlm};

use super::informational::InformationalSender;

/// A request, free of what belongs to the hop it came over.
#[derive(Debug, Clone)]
pub(crate) struct ServiceRequest {
    pub(crate) method: Method,
    pub(crate) path: PathAndQuery,
    /// The name the client addressed, if it came as `:authority` and not as `Host`.
    authority: Option<Authority>,
    /// The headers that go on to the service, without framing and what belongs to a hop.
    pub(crate) headers: HeaderMap,
    pub(crate) framing: Framing,
    /// The trailers the client announced.
    trailers: Option<HeaderValue>,
    /// The protocols asked for, in the client's order. `None` for a plain request.
    pub(crate) upgrade: Option<HeaderValue>,
    /// Its credentials log in the connection it goes on, for whatever follows there (NTLM, Negotiate).
    pub(crate) connection_auth: bool,
    /// The client's connection, where a login of that connection has begun.
    pub(crate) client: Option<ClientId>,
    /// Where informational answers go, if somebody waits for them.
    pub(crate) hints: Option<InformationalSender>,
}

/// One client, by the name that the node gave its connection and by the addresses it came from. The addresses tell
/// the clients of a balancer apart that shares its own connections between them.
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

    /// Did it come by a balancer? The node adds the address of its connection's other end to those it was told of.
    pub(crate) fn via_load_balancer(&self) -> bool {
        self.0.iter().filter(|byte| matches!(byte, b' ' | b',')).count() > 1
    }
}

impl ServiceRequest {
    /// How long the service may take for its answer's head. The deadline of a gRPC call is the node's to keep: it
    /// then resets the stream. An answer of the agent's would blame the service for what its client chose.
    pub(crate) fn response_timeout(&self, default: Option<Duration>) -> ResponseTimeout {
        match timeout::with(&self.headers, default) {
            ResponseTimeout::Deadline(_) => ResponseTimeout::Unlimited,
            response_timeout => response_timeout,
        }
    }

    /// `ended`: the head ended its stream.
    pub(crate) fn parse(parts: request::Parts, ended: bool) -> Result<ServiceRequest, BadFraming> {
        let request::Parts { method, uri, mut headers, .. } = parts;
        let upgrade = headers.remove(headers::UPGRADE);
        let framing = match &upgrade {
            Some(protocols) => framing::of_tunnelled_upgrade(protocols, &headers)?,
            None => framing::of_stream(&headers, ended)?,
        };
        let open = framing == Framing::Open;
        let trailers = open.then(|| headers::announced_trailers(&headers)).flatten();
        // Here, since the lines below take away what it is read from.
        let client = ClientId::of(&headers);
        headers::strip(&mut headers);
        headers::join_cookies(&mut headers);
        let connection_auth = ntlm::logs_in_connection(&headers);
        let uri = uri.into_parts();
        // One that is nothing but a fragment is empty, reads as `/` and would be written as nothing.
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
            hints: None,
        })
    }

    /// A request of the agent's own making, with a body of that many bytes. What belongs to a hop is not taken over.
    pub(crate) fn new(
        method: Method,
        path: PathAndQuery,
        host: Option<Authority>,
        mut headers: HeaderMap,
        length: Option<u64>,
    ) -> ServiceRequest {
        headers.remove(header::HOST);
        headers::strip(&mut headers);
        let connection_auth = ntlm::logs_in_connection(&headers);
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
            hints: None,
        }
    }

    /// The host that the client addressed, by the name it knows.
    pub(crate) fn host(&self) -> Option<&str> {
        let host = || self.headers.get(header::HOST).and_then(|host| host.to_str().ok());
        self.authority.as_ref().map(Authority::as_str).or_else(host)
    }

    /// Addresses it to another name.
    pub(crate) fn set_host(&mut self, host: Authority) {
        self.authority = Some(host);
    }

    /// Asks for those protocols only that the listener permits: `*`, or a protocol's name with any version.
    pub(crate) fn permit_upgrades(&mut self, permitted: &[String]) {
        let permits = |protocol: &str| {
            let name = protocol.split('/').next().unwrap_or_default();
            permitted
                .iter()
                .any(|one| one == "*" || one.eq_ignore_ascii_case(name) || one.eq_ignore_ascii_case(protocol))
        };
        let Some(requested) = self.upgrade.take() else { return };
        let requested = requested.to_str().unwrap_or_default().split(',').map(str::trim);
        let allowed: Vec<_> = requested.filter(|protocol| permits(protocol)).collect();
        self.upgrade = HeaderValue::from_str(&allowed.join(", ")).ok().filter(|allowed| !allowed.is_empty());
    }

    /// May it be sent twice? Only if that does what one does (RFC 9110, section 9.2.2), and nothing of a body
    /// is gone.
    pub(crate) fn is_retryable(&self) -> bool {
        let bodyless = matches!(self.framing, Framing::Absent | Framing::Length(0));
        bodyless && self.upgrade.is_none() && self.method.is_idempotent()
    }

    /// The request for a service that speaks HTTP/1.1. `service`: its own address, for a request that names none.
    pub(crate) fn http1<B>(self, service: &Authority, body: B) -> Request<B> {
        let mut request = Request::new(body);
        *request.method_mut() = self.method;
        *request.uri_mut() = Uri::from(self.path);
        let mut headers = self.headers;
        // A node names none beside the address. Of several, one is left: a service must not choose.
        let original = headers.remove(header::HOST);
        let value = |host: &Authority| HeaderValue::from_str(host.as_str()).ok();
        let host = match &self.authority {
            Some(host) => value(host),
            None => original.or_else(|| value(service)),
        };
        if let Some(host) = host {
            headers.insert(header::HOST, host);
        }
        match self.framing {
            Framing::Absent => {}
            Framing::Length(length) => drop(headers.insert(header::CONTENT_LENGTH, length.into())),
            // Said for GET, too, whose body hyper would leave out.
            Framing::Open => {
                headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
                if let Some(names) = self.trailers {
                    headers.insert(header::TRAILER, names);
                }
            }
        }
        if let Some(protocol) = self.upgrade {
            headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
            headers.insert(header::UPGRADE, protocol);
        }
        *request.headers_mut() = headers;
        if let Some(hints) = self.hints {
            hints.listen(&mut request);
        }
        request
    }

    /// The request for a service that speaks HTTP/2: the address is the client's, as `Host` is for the others.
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
        // All three parts are there, which is all that could be missing.
        *request.uri_mut() = Uri::from_parts(target).unwrap_or_default();
        *request.headers_mut() = headers;
        if let Some(hints) = self.hints {
            request.extensions_mut().insert(hints);
        }
        request
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn written(method: &str, headers: &[(&str, &str)], ended: bool) -> Result<String, BadFraming> {
        let mut request = Request::builder().method(method).uri("http://me.example/a?b");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let head = ServiceRequest::parse(request.body(()).unwrap().into_parts().0, ended)?;
        let request = head.http1(&Authority::from_static("service:1"), ());
        let mut lines: Vec<_> = request
            .headers()
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
            .collect();
        lines.sort_unstable();
        Ok(format!("{} {} {}", request.method(), request.uri(), lines.join(" | ")))
    }

    #[test]
    fn framing_is_ours_for_every_method() {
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
            let is = |headers: &[(&str, &str)], ended| written(method, headers, ended).unwrap();
            assert_eq!(is(&[], true), line.clone() + "host: me.example");
            assert_eq!(is(&original, false), line.clone() + "content-length: 3 | host: me.example");
            assert_eq!(is(&original[2..], false), {
                line.clone() + "host: me.example | trailer: x | transfer-encoding: chunked"
            });
            assert_eq!(written(method, &[("content-length", "3")], true), Err(BadFraming::Length));
        }
    }

    /// Found by fuzzing: without an authority, a `Host` of the client's stood beside the service's.
    #[test]
    fn a_request_without_an_authority_has_one_host() {
        let request =
            Request::builder().uri("/a").header("host", "me.example").header("host", "other.example");
        let head = ServiceRequest::parse(request.body(()).unwrap().into_parts().0, true).unwrap();
        let request = head.http1(&Authority::from_static("service:1"), ());
        assert_eq!(request.headers().get_all("host").iter().count(), 1);
    }

    /// Found by fuzzing: `http` keeps an empty path where there was only a fragment, and wrote `GET  HTTP/1.1`.
    #[test]
    fn a_path_is_never_empty() {
        for target in ["/#x", "http://me.example#x", "http://me.example?a"] {
            let request = Request::builder().uri(target).body(()).unwrap();
            let head = ServiceRequest::parse(request.into_parts().0, true).unwrap();
            let path = head.http1(&Authority::from_static("service:1"), ()).uri().to_string();
            assert!(path.starts_with('/'), "{target}: {path:?}");
        }
    }

    #[test]
    fn an_upgrade_is_asked_for_with_the_body_that_the_node_has_announced() {
        let upgrade = ("x-piko-upgrade", "websocket");
        assert_eq!(
            written("GET", &[upgrade, ("connection", "close")], false).unwrap(),
            "GET /a?b connection: Upgrade | host: me.example | upgrade: websocket"
        );
        assert_eq!(
            written("GET", &[upgrade, ("content-length", "30")], false),
            Err(BadFraming::UpgradeWithBody)
        );
        let announced = ("x-piko-upgrade-body", "30");
        assert_eq!(written("GET", &[upgrade, announced], false), Err(BadFraming::UpgradeWithBody));
        assert_eq!(
            written("POST", &[("x-piko-upgrade", "tcp"), announced], false).unwrap(),
            "POST /a?b connection: Upgrade | content-length: 30 | host: me.example | upgrade: tcp"
        );
    }

    #[test]
    fn only_permitted_protocols_are_asked_for() {
        let requested = |protocols: &str, permitted: &[&str]| {
            let request = Request::builder().header("x-piko-upgrade", protocols).body(()).unwrap();
            let mut head = ServiceRequest::parse(request.into_parts().0, false).unwrap();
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
    fn only_what_does_the_same_twice_is_repeatable() {
        let is_retryable = |method: &str, length: &str, upgrade: bool| {
            let mut request = Request::builder().method(method).header("content-length", length);
            if upgrade {
                request = request.header("x-piko-upgrade", "websocket");
            }
            let parts = request.body(()).unwrap().into_parts().0;
            ServiceRequest::parse(parts, length == "0").unwrap().is_retryable()
        };
        for method in ["GET", "HEAD", "PUT", "DELETE", "OPTIONS", "TRACE"] {
            assert!(is_retryable(method, "0", false), "{method}");
            assert!(!is_retryable(method, "3", false), "{method}");
        }
        assert!(!is_retryable("POST", "0", false) && !is_retryable("PATCH", "0", false));
        assert!(!is_retryable("GET", "0", true));
    }
}
