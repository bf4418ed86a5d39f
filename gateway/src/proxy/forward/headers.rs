//! Header rules of forwarding: the upstream request head and the downstream response head. Framing is always rebuilt.

use http::header;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, Version, request, response, uri};
use piko_wire::{EndpointId, EndpointKey, headers};
use pingora_http::RequestHeader;

use crate::error::Failure;
use crate::proxy::head::parse::{TcpEncoding, Framing, ParsedHead, Upgrade};

/// Builds the HTTP/2 request head (RFC 9113, section 8.3) in one pass over the client's headers.
pub(crate) fn upstream_request(
    head: &RequestHeader,
    parsed: &ParsedHead,
    listener: &EndpointKey,
) -> Result<request::Parts, Failure> {
    let mut headers = HeaderMap::with_capacity(head.headers.len() + 8);
    for (name, value) in &head.headers {
        if headers::is_not_forwarded(name) {
            continue;
        }
        headers.append(name.clone(), value.clone());
    }
    if head.headers.get_all(header::TE).into_iter().any(|te| headers::has_token(te, "trailers")) {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    // docker and kubectl announce an empty body with an upgrade. What follows on the stream is the new
    // protocol's, and h2 would reset it for the length (RFC 9113, section 8.1.1).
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
            if *encoding == TcpEncoding::WebSocket {
                headers.insert(headers::UPGRADE, HeaderValue::from_static("websocket"));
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

/// Host, path and query as the client has them.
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

/// CONNECT has an authority and nothing else (RFC 9113, section 8.5): the endpoint.
fn connect_target(endpoint: &EndpointId) -> Result<Uri, Failure> {
    let mut target = uri::Parts::default();
    let authority = Authority::try_from(endpoint.as_str()).map_err(|_| Failure::InvalidEndpoint)?;
    target.authority = Some(authority);
    Uri::from_parts(target).map_err(|_| Failure::BadRequest)
}

/// Makes an upstream's head the client's: nothing private. Its framing is for the client's connection to say.
///
/// # Errors
/// A status that HTTP does not have, or a change of protocol that nobody asked for.
pub(crate) fn downstream_response(mut head: response::Parts) -> Result<response::Parts, Failure> {
    if head.status == StatusCode::SWITCHING_PROTOCOLS {
        return Err(Failure::UnexpectedUpgrade);
    }
    if head.status.is_informational() || head.status.as_u16() > 599 {
        return Err(Failure::BadResponse);
    }
    strip_private(&mut head.headers);
    if head.status == StatusCode::NO_CONTENT {
        // RFC 9110, section 8.6: a 204 has no length.
        head.headers.remove(header::CONTENT_LENGTH);
    }
    Ok(head)
}

/// The 101 for a client whose upgrade the service (or, for TCP, the agent) took.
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

/// Drops what is between nodes and agents only. [`headers::ERROR`] stays: it tells a client that an agent,
/// and not the service, answered.
fn strip_private(headers: &mut HeaderMap) {
    if headers.keys().any(|name| name.as_str().starts_with("x-piko-")) {
        for name in headers::PRIVATE.iter().filter(|name| **name != headers::ERROR) {
            headers.remove(name);
        }
    }
}
