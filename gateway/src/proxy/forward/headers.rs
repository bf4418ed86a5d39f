//! The header rules of forwarding, for the upstream request head and the downstream response head. Framing is always
//! rebuilt.

use http::header;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, Version, request, response, uri};
use piko_policy::Failure;
use piko_wire::{EndpointId, EndpointKey, headers};
use pingora_http::RequestHeader;

use crate::downstream::head::parse::{Framing, ParsedHead, TcpEncoding, Upgrade};

/// Builds the HTTP/2 request head (RFC 9113, section 8.3) in one pass over the client's headers.
pub(crate) fn upstream_request(
    head: &RequestHeader,
    parsed: &ParsedHead,
    listener: &EndpointKey,
) -> Result<request::Parts, Failure> {
    let mut headers = HeaderMap::with_capacity(head.headers.len() + 8);
    for (name, value) in &head.headers {
        if !headers::is_not_forwarded(name) {
            headers.append(name.clone(), value.clone());
        } else if name == header::TE && headers::has_token(value, "trailers") {
            headers.insert(header::TE, HeaderValue::from_static("trailers"));
        }
    }
    // Docker and kubectl send `Content-Length: 0` with an upgrade. It is dropped, because h2 would reset the stream
    // once the new protocol's bytes exceeded it (RFC 9113, section 8.1.1).
    if let (Framing::Length(length), None) = (parsed.body, &parsed.upgrade) {
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    }
    for (name, value) in listener.headers() {
        let value = HeaderValue::from_str(value).map_err(|_| Failure::InvalidEndpoint)?;
        headers.insert(name, value);
    }

    let mut request = Request::new(());
    match &parsed.upgrade {
        Some(Upgrade::Tcp(_, encoding)) => {
            let framing = match encoding {
                TcpEncoding::Raw => None,
                TcpEncoding::WebSocket => Some("websocket"),
                TcpEncoding::Datagrams => Some(headers::UDP_FRAMING),
            };
            if let Some(framing) = framing {
                headers.insert(headers::UPGRADE, HeaderValue::from_static(framing));
            }
            *request.method_mut() = Method::CONNECT;
            *request.uri_mut() = connect_target(&listener.endpoint)?;
        }
        upgrade => {
            if let Some(Upgrade::Service(protocols)) = upgrade {
                headers.insert(headers::UPGRADE, protocols.clone());
            }
            *request.method_mut() = head.method.clone();
            *request.uri_mut() = target(head, parsed)?;
        }
    }
    *request.version_mut() = Version::HTTP_2;
    *request.headers_mut() = headers;
    Ok(request.into_parts().0)
}

/// The upstream URI, with the client's host, path and query.
fn target(head: &RequestHeader, parsed: &ParsedHead) -> Result<Uri, Failure> {
    // HTTP/1.0 need not name a host, but a URI with a scheme must have one.
    let authority = parsed.authority.clone().unwrap_or_else(|| Authority::from_static("localhost"));
    let path = head.uri.path_and_query().cloned();
    let mut target = uri::Parts::default();
    target.scheme = Some(Scheme::HTTP);
    target.authority = Some(authority);
    target.path_and_query = Some(path.unwrap_or_else(|| PathAndQuery::from_static("/")));
    Uri::from_parts(target).map_err(|_| Failure::BadRequest)
}

/// The target of a CONNECT request, which is only an authority (RFC 9113, section 8.5). It names the endpoint.
fn connect_target(endpoint: &EndpointId) -> Result<Uri, Failure> {
    let mut target = uri::Parts::default();
    let authority = Authority::try_from(endpoint.as_str()).map_err(|_| Failure::InvalidEndpoint)?;
    target.authority = Some(authority);
    Uri::from_parts(target).map_err(|_| Failure::BadRequest)
}

/// Prepares an upstream response head for the client by removing internal headers. The client codec sets the framing.
///
/// # Errors
/// Fails on an invalid status or an unrequested upgrade.
pub(crate) fn downstream_response(mut head: response::Parts) -> Result<response::Parts, Failure> {
    if head.status == StatusCode::SWITCHING_PROTOCOLS {
        return Err(Failure::UnexpectedUpgrade);
    }
    if head.status.is_informational() || head.status.as_u16() > 599 {
        return Err(Failure::BadResponse);
    }
    strip_private(&mut head.headers);
    if head.status == StatusCode::NO_CONTENT {
        // A 204 has no length (RFC 9110, section 8.6).
        head.headers.remove(header::CONTENT_LENGTH);
    }
    Ok(head)
}

/// Builds the 101 for an upgrade that the service (or, for TCP, the agent) accepted.
pub(crate) fn switching_protocols(
    mut head: response::Parts,
    protocol: HeaderValue,
    accept: Option<HeaderValue>,
) -> response::Parts {
    strip_private(&mut head.headers);
    head.status = StatusCode::SWITCHING_PROTOCOLS;
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(header::UPGRADE, protocol);
    head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    if let Some(accept) = accept {
        head.headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    }
    head
}

/// Removes the headers used only between nodes and agents. [`headers::ERROR`] stays, so that the client can tell an
/// agent's error from the service's.
fn strip_private(headers: &mut HeaderMap) {
    if headers.keys().any(|name| name.as_str().starts_with("x-piko-")) {
        for name in headers::PRIVATE.iter().filter(|name| **name != headers::ERROR) {
            headers.remove(name);
        }
    }
}
