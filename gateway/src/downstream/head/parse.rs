//! Request head validation. The head is parsed once, and later phases use the result.

use http::{HeaderMap, HeaderValue, Method, Version, header, uri};
use piko_tunnel::handshake::TCP_PATH;
use piko_wire::framing;
pub(crate) use piko_wire::framing::Framing;
use piko_wire::headers::{self, TCP_UPGRADE_TOKEN};
use piko_wire::{DestinationAddr, EndpointId, Protocol};
use pingora_http::RequestHeader;

use super::origin;
use piko_policy::Failure;
use piko_policy::{Selector, parse_tcp_target};

/// The parts of a request head that affect routing and framing.
#[derive(Debug, Clone, Default)]
pub(crate) struct ParsedHead {
    /// The authority from `Host`, or else from the request target.
    pub(crate) authority: Option<uri::Authority>,
    /// `Host` is present but empty, and the target has no authority.
    empty_host: bool,
    /// The framing of the body.
    pub(crate) body: Framing,
    /// The requested protocol upgrade.
    pub(crate) upgrade: Option<Upgrade>,
    /// The address that the client names behind the endpoint.
    pub(crate) destination: Option<Box<DestinationAddr>>,
    /// The size of the header list: its names, its values and 32 bytes per header (RFC 9113, section 6.5.2).
    pub(crate) header_bytes: usize,
}

/// A protocol upgrade (RFC 9110, section 7.8).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Upgrade {
    /// The protocols offered to the service, such as `websocket` (RFC 6455) or Docker's `tcp`.
    Service(HeaderValue),
    /// A TCP connection to this endpoint.
    Tcp(EndpointId, TcpEncoding),
}

/// The encoding of a TCP connection between client and agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TcpEncoding {
    /// Raw bytes, after `Upgrade: piko-tcp`.
    Raw,
    /// Binary WebSocket messages, which Piko's clients and most load balancers support.
    WebSocket,
    /// Length-prefixed UDP datagrams, after `Upgrade: piko-udp`.
    Datagrams,
}

impl ParsedHead {
    /// Parses a head whose `Connection` header is already normalized. `bodiless` means that the head ended its HTTP/2
    /// stream.
    ///
    /// # Errors
    /// Fails if the head is ambiguous or requests an invalid upgrade.
    pub(crate) fn parse(head: &RequestHeader, bodiless: bool) -> Result<ParsedHead, Failure> {
        let authority = validate(head)?;
        let empty_host = authority.is_none() && head.headers.contains_key(header::HOST);
        let protocols = protocols(head);
        let body = match head.version {
            Version::HTTP_2 if bodiless => framing::of_ended_stream(&head.headers)?,
            Version::HTTP_2 => framing::of_open_stream(&head.headers)?,
            _ => framing(head, protocols.as_ref())?,
        };
        let (upgrade, destination) = upgrade(head, protocols, authority.as_ref())?;
        Ok(ParsedHead {
            authority,
            empty_host,
            body,
            upgrade,
            destination,
            header_bytes: headers::list_size(&head.headers),
        })
    }

    /// Returns the listener protocol that the request needs.
    pub(crate) fn protocol(&self) -> Protocol {
        match self.upgrade {
            Some(Upgrade::Tcp(..)) => Protocol::Tcp,
            Some(Upgrade::Service(_)) | None => Protocol::Http,
        }
    }

    pub(crate) fn is_udp_flow(&self) -> bool {
        matches!(self.upgrade, Some(Upgrade::Tcp(_, TcpEncoding::Datagrams)))
    }

    /// Drops the port of `PORT--NAME`, for a request that goes to another endpoint. A TCP connection keeps its
    /// destination, and fails there unless that is allowed.
    pub(crate) fn forget_port(&mut self) {
        self.destination.take_if(|destination| destination.host.is_none());
    }

    /// Returns the host as the client wrote it, with its port.
    pub(crate) fn host(&self) -> Option<&str> {
        match &self.authority {
            Some(authority) => Some(authority.as_str()),
            None if self.empty_host => Some(""),
            None => None,
        }
    }

    /// Returns how the request selects its endpoint, for when its port has not already done so.
    pub(crate) fn selector(&self, head: &RequestHeader) -> Selector<'_> {
        match &self.upgrade {
            _ if self.host().is_none() && head.version == Version::HTTP_11 => Selector::MissingHost,
            Some(Upgrade::Tcp(endpoint, _)) => Selector::Tcp(endpoint),
            _ => Selector::Http,
        }
    }
}

/// Rejects ambiguous heads, in particular the conflicting hosts and lengths used in request smuggling (RFC 9110,
/// sections 7.2 and 8.6; RFC 9112, section 3.2; RFC 9113, section 8.3.1).
pub(crate) fn well_formed(head: &RequestHeader) -> Result<(), Failure> {
    validate(head)?;
    framing::content_length(&head.headers)?;
    Ok(())
}

/// Runs the checks of [`well_formed`], except for the body length. Returns the authority.
fn validate(head: &RequestHeader) -> Result<Option<uri::Authority>, Failure> {
    if head.method == Method::CONNECT {
        return Err(Failure::Connect);
    }
    let authority = validate_authority(head)?;
    validate_path(head)?;
    Ok(authority)
}

/// Returns the one authority that `Host` and the target agree on. An empty `Host` counts as absent.
fn validate_authority(head: &RequestHeader) -> Result<Option<uri::Authority>, Failure> {
    let mut hosts = head.headers.get_all(header::HOST).into_iter();
    let host = hosts.next();
    if hosts.next().is_some() {
        return Err(Failure::InvalidHost);
    }

    let in_target = head.uri.authority();
    let authority = match (host, in_target) {
        (Some(host), _) if !host.is_empty() => {
            uri::Authority::try_from(host.as_bytes()).map_err(|_| Failure::InvalidHost)?
        }
        (_, Some(in_target)) => in_target.clone(),
        (_, None) => return Ok(None),
    };

    // With userinfo or a comma, parsers differ on which part is the host.
    if authority.as_str().contains('@') || authority.as_str().contains(',') {
        return Err(Failure::InvalidHost);
    }
    // HTTP/2 and absolute-form HTTP/1 requests can carry both an authority and `Host`. They must agree.
    if in_target.is_some_and(|in_target| *in_target != authority) {
        return Err(Failure::InvalidHost);
    }
    Ok(Some(authority))
}

fn validate_path(head: &RequestHeader) -> Result<(), Failure> {
    let is_forbidden = |byte: &u8| byte.is_ascii_control() || *byte == b' ';
    let path = head.raw_path();
    // `*` is only valid for OPTIONS (RFC 9110, section 7.1). An HTTP/2 client can omit the leading slash, which would
    // break code that matches or prefixes paths.
    let is_path = path.starts_with(b"/") || (path == b"*" && head.method == Method::OPTIONS);
    if !is_path || path.iter().any(is_forbidden) {
        return Err(Failure::BadRequest);
    }
    Ok(())
}

/// Returns the unvalidated host, for logging a request that did not parse. HTTP/1.1 requires one (RFC 9112, section
/// 3.2). An empty `Host` is ignored if the target has an authority.
pub(crate) fn authority(head: &RequestHeader) -> Result<Option<&str>, Failure> {
    let in_target = head.uri.authority().map(uri::Authority::as_str);
    let authority = match head.headers.get(header::HOST) {
        Some(host) if in_target.is_none() || !host.is_empty() => {
            Some(host.to_str().map_err(|_| Failure::InvalidHost)?)
        }
        _ => in_target,
    };
    if authority.is_none() && head.version == Version::HTTP_11 {
        return Err(Failure::InvalidHost);
    }
    Ok(authority)
}

/// Returns the body framing of an HTTP/1 request (RFC 9112, section 6.3). Conflicting framing and codings other than
/// `chunked` are rejected to prevent smuggling. `protocols` is the requested upgrade.
pub(crate) fn framing(head: &RequestHeader, protocols: Option<&HeaderValue>) -> Result<Framing, Failure> {
    let framing = body_framing(head)?;
    match protocols {
        None => Ok(framing),
        Some(protocols) => Ok(framing::of_upgrade(protocols, framing)?),
    }
}

fn body_framing(head: &RequestHeader) -> Result<Framing, Failure> {
    let length = framing::content_length(&head.headers)?;
    if !head.headers.contains_key(header::TRANSFER_ENCODING) {
        return Ok(length.map_or(Framing::Absent, Framing::Length));
    }
    if length.is_some() || head.version != Version::HTTP_11 {
        return Err(Failure::BadRequest);
    }

    let mut codings = head.headers.get_all(header::TRANSFER_ENCODING).into_iter();
    let first = codings.next();
    if codings.next().is_some() {
        return Err(Failure::BadRequest);
    }
    match first.and_then(|coding| coding.to_str().ok()).map(str::trim) {
        Some(coding) if coding.eq_ignore_ascii_case("chunked") => Ok(Framing::Open),
        // The service would receive encoded bytes without the name of the coding.
        Some(_) => Err(Failure::TransferCoding),
        None => Err(Failure::BadRequest),
    }
}

/// Returns the requested upgrade protocols that can be forwarded. Others are ignored, as RFC 9110 allows: Java and curl
/// offer h2c on ordinary requests.
pub(crate) fn protocols(head: &RequestHeader) -> Option<HeaderValue> {
    let requested =
        head.version == Version::HTTP_11 && header_has_token(&head.headers, header::CONNECTION, "upgrade");
    if requested { framing::upgrades(&head.headers) } else { None }
}

/// Returns the upgrade to forward, if any, and the destination that a TCP connection names.
fn upgrade(
    head: &RequestHeader,
    protocols: Option<HeaderValue>,
    authority: Option<&uri::Authority>,
) -> Result<(Option<Upgrade>, Option<Box<DestinationAddr>>), Failure> {
    let endpoint = match head.uri.path().strip_prefix(TCP_PATH) {
        Some(endpoint) if head.method == Method::GET => endpoint,
        _ => return Ok((protocols.map(Upgrade::Service), None)),
    };

    let offers = |protocol| protocols.as_ref().is_some_and(|all| headers::has_token(all, protocol));
    let encoding = if offers(TCP_UPGRADE_TOKEN) {
        TcpEncoding::Raw
    } else if offers(headers::UDP_UPGRADE_TOKEN) {
        TcpEncoding::Datagrams
    } else if offers("websocket") && head.headers.contains_key(header::SEC_WEBSOCKET_KEY) {
        if origin::is_cross_origin(&head.headers, authority.map(uri::Authority::as_str)) {
            return Err(Failure::NotPermitted);
        }
        TcpEncoding::WebSocket
    } else {
        return Err(Failure::UpgradeRequired);
    };

    let (endpoint, destination) = parse_tcp_target(endpoint)?;
    if destination.is_some() && encoding == TcpEncoding::Datagrams {
        return Err(Failure::InvalidDestination);
    }
    Ok((Some(Upgrade::Tcp(endpoint, encoding)), destination.map(Box::new)))
}

fn header_has_token(headers: &HeaderMap, name: header::HeaderName, token: &str) -> bool {
    headers.get_all(name).into_iter().any(|value| headers::has_token(value, token))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn head(version: Version, method: &str, path: &str, headers: &[(&str, &str)]) -> RequestHeader {
        let mut head = RequestHeader::build(method, b"/", None).unwrap();
        head.set_uri(path.parse().unwrap());
        head.set_version(version);
        for (name, value) in headers {
            head.append_header(name.to_string(), value.as_bytes()).unwrap();
        }
        head
    }

    fn parse(method: &str, headers: &[(&str, &str)]) -> Result<ParsedHead, Failure> {
        ParsedHead::parse(&head(Version::HTTP_11, method, "/", headers), false)
    }

    fn body(headers: &[(&str, &str)]) -> Result<Framing, Failure> {
        parse("POST", headers).map(|parsed| parsed.body)
    }

    #[test]
    fn body_framing_must_be_unambiguous() {
        assert_eq!(body(&[]), Ok(Framing::Absent));
        assert_eq!(body(&[("content-length", "0")]), Ok(Framing::Length(0)));
        assert_eq!(body(&[("content-length", "3")]), Ok(Framing::Length(3)));
        assert_eq!(body(&[("content-length", "3"), ("content-length", "3")]), Ok(Framing::Length(3)));
        assert_eq!(body(&[("content-length", "3, 3")]), Ok(Framing::Length(3)));
        assert_eq!(body(&[("transfer-encoding", "Chunked")]), Ok(Framing::Open));
        assert_eq!(body(&[("content-length", "3, 4")]), Err(Failure::BadRequest));
        let both = [("content-length", "3"), ("transfer-encoding", "chunked")];
        assert_eq!(body(&both), Err(Failure::BadRequest));
        for coding in ["gzip, chunked", "chunked, chunked", "identity", "xchunked"] {
            assert_eq!(body(&[("transfer-encoding", coding)]), Err(Failure::TransferCoding), "{coding:?}");
        }
        let twice = [("transfer-encoding", "chunked"), ("transfer-encoding", "chunked")];
        assert_eq!(body(&twice), Err(Failure::BadRequest));
        let old = head(Version::HTTP_10, "POST", "/", &[("transfer-encoding", "chunked")]);
        assert_eq!(ParsedHead::parse(&old, false).unwrap_err(), Failure::BadRequest);
    }

    fn service(protocols: &'static str) -> Option<Upgrade> {
        Some(Upgrade::Service(HeaderValue::from_static(protocols)))
    }

    #[test]
    fn limits_upgrade_request_bodies() {
        let upgrade = [("connection", "upgrade"), ("upgrade", "websocket"), ("sec-websocket-key", "k")];
        assert_eq!(parse("GET", &upgrade).unwrap().upgrade, service("websocket"));
        for framing in [("content-length", "5"), ("transfer-encoding", "chunked")] {
            let headers = [&upgrade[..], &[framing]].concat();
            assert_eq!(parse("GET", &headers).unwrap_err(), Failure::UpgradeWithBody, "{framing:?}");
            let other = [("connection", "upgrade"), ("upgrade", "tcp"), framing];
            assert_eq!(parse("POST", &other).unwrap().upgrade, service("tcp"), "{framing:?}");
        }
        let docker = |length| {
            parse("POST", &[("connection", "upgrade"), ("upgrade", "tcp"), ("content-length", length)])
        };
        assert_eq!(docker("65536").unwrap().body, Framing::Length(65_536));
        assert_eq!(docker("65537").unwrap_err(), Failure::UpgradeBodyTooLarge);
        assert_eq!(docker("3, 4").unwrap_err(), Failure::BadRequest);
        let empty = [&upgrade[..], &[("content-length", "0")]].concat();
        assert_eq!(parse("GET", &empty).unwrap().upgrade, service("websocket"));
    }

    #[test]
    fn forwards_upgrades_except_h2c() {
        let requested = |method: &str, protocol: &str| {
            parse(method, &[("connection", "Upgrade"), ("upgrade", protocol)]).unwrap().upgrade
        };
        assert_eq!(requested("POST", "tcp"), service("tcp"));
        assert_eq!(requested("POST", "SPDY/3.1"), service("SPDY/3.1"));
        assert_eq!(requested("GET", "h2c, websocket"), service("websocket"));
        assert_eq!(requested("GET", "h2c"), None);
        // Java's client offers h2c on every first request, even with a body.
        let java = [("connection", "upgrade"), ("upgrade", "h2c"), ("content-length", "5")];
        let java = parse("POST", &java).unwrap();
        assert_eq!((java.upgrade, java.body), (None, Framing::Length(5)));
        // `Upgrade` is ignored without `Connection: upgrade` (RFC 9110, section 7.8).
        let alone = parse("POST", &[("upgrade", "websocket"), ("content-length", "5")]).unwrap();
        assert_eq!((alone.upgrade, alone.body), (None, Framing::Length(5)));
    }

    #[test]
    fn rejects_ambiguous_hosts() {
        for invalid in [&["a", "b"][..], &["a,b"], &["u@a"], &["a b"], &["a/b"]] {
            let headers: Vec<_> = invalid.iter().map(|host| ("host", *host)).collect();
            assert_eq!(parse("GET", &headers).unwrap_err(), Failure::InvalidHost, "{invalid:?}");
        }
        for version in [Version::HTTP_11, Version::HTTP_2] {
            let two = head(version, "GET", "http://a.example/", &[("host", "b.example")]);
            assert_eq!(well_formed(&two), Err(Failure::InvalidHost));
            let one = head(version, "GET", "http://a.example/", &[("host", "A.example")]);
            assert_eq!(well_formed(&one), Ok(()));
        }
        let none = head(Version::HTTP_11, "GET", "/", &[]);
        assert_eq!(authority(&none), Err(Failure::InvalidHost));
        // Plugins and logs must see the same host as the service.
        let empty = head(Version::HTTP_11, "GET", "http://a.example/", &[("host", "")]);
        assert_eq!((well_formed(&empty), authority(&empty)), (Ok(()), Ok(Some("a.example"))));
    }

    #[test]
    fn asterisk_form_requires_options() {
        let whole = |method| well_formed(&head(Version::HTTP_2, method, "*", &[("host", "a.example")]));
        assert_eq!((whole("OPTIONS"), whole("GET")), (Ok(()), Err(Failure::BadRequest)));
    }

    /// Without the slash, a request could escape a service's path prefix.
    #[test]
    fn path_requires_leading_slash() {
        let path = |uri| well_formed(&head(Version::HTTP_2, "GET", uri, &[]));
        assert_eq!(path("http://a.example/?a=b"), Ok(()));
        assert_eq!(path("http://a.example?a=b"), Err(Failure::BadRequest));
    }

    #[test]
    fn tcp_path_requires_supported_upgrade() {
        let get = |headers: &[(&str, &str)]| {
            let head = head(Version::HTTP_11, "GET", "/_piko/v1/tcp/db", headers);
            ParsedHead::parse(&head, false).map(|parsed| parsed.upgrade)
        };
        let db = || "db".parse().unwrap();
        let bytes = [("connection", "upgrade"), ("upgrade", "piko-tcp")];
        assert_eq!(get(&bytes), Ok(Some(Upgrade::Tcp(db(), TcpEncoding::Raw))));
        let messages = [("connection", "upgrade"), ("upgrade", "websocket"), ("sec-websocket-key", "k")];
        assert_eq!(get(&messages), Ok(Some(Upgrade::Tcp(db(), TcpEncoding::WebSocket))));
        assert_eq!(get(&[]), Err(Failure::UpgradeRequired));
        assert_eq!(get(&messages[..2]), Err(Failure::UpgradeRequired));
        let page = [&messages[..], &[("origin", "https://evil.example")]].concat();
        assert_eq!(get(&page), Err(Failure::NotPermitted), "cross-origin request must be rejected");
    }
}
