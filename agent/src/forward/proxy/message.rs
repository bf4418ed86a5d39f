//! The edits that the proxy makes to a plain HTTP message (RFC 9110, section 7.6).

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use piko_wire::headers;

/// Turns an absolute-form request into one for the origin server. `Upgrade` remains only if it is to be honored.
pub(super) fn edit_request<B>(request: &mut Request<B>) {
    let uri = std::mem::take(request.uri_mut());
    *request.uri_mut() = uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
    let version = std::mem::replace(request.version_mut(), Version::HTTP_11);
    let fields = request.headers_mut();
    let has = |name: header::HeaderName, token: &str| {
        fields.get_all(name).iter().any(|value| headers::has_token(value, token))
    };
    // After `h2c`, the client would send its requests for every destination to this one.
    let is_upgrade =
        version == Version::HTTP_11 && has(header::CONNECTION, "upgrade") && !has(header::UPGRADE, "h2c");
    let accepts_trailers = has(header::TE, "trailers");
    replace_hop_by_hop(fields, version, is_upgrade);
    if accepts_trailers && !is_upgrade {
        fields.insert(header::TE, HeaderValue::from_static("trailers"));
        fields.insert(header::CONNECTION, HeaderValue::from_static("TE"));
    }
    // The target replaces `Host` (RFC 9112, section 3.2.2).
    if let Some(host) =
        uri.authority().and_then(|authority| authority.as_str().rsplit('@').next()?.parse().ok())
    {
        fields.insert(header::HOST, host);
    }
    if let Some(hops) = max_forwards(request) {
        request.headers_mut().insert(header::MAX_FORWARDS, hops.saturating_sub(1).into());
    }
}

pub(super) fn edit_response<B>(response: &mut Response<B>) {
    let version = std::mem::replace(response.version_mut(), Version::HTTP_11);
    let is_upgrade =
        matches!(response.status(), StatusCode::SWITCHING_PROTOCOLS | StatusCode::UPGRADE_REQUIRED);
    replace_hop_by_hop(response.headers_mut(), version, is_upgrade);
}

/// Returns `Max-Forwards`, for the methods to which it applies (RFC 9110, section 7.6.2).
pub(super) fn max_forwards<B>(request: &Request<B>) -> Option<u64> {
    if !matches!(*request.method(), Method::OPTIONS | Method::TRACE) {
        return None;
    }
    request.headers().get(header::MAX_FORWARDS)?.to_str().ok()?.parse().ok()
}

/// Replaces the hop-by-hop headers with the proxy's own. Those that describe the framing stay, because hyper rebuilds
/// the framing from them.
fn replace_hop_by_hop(fields: &mut HeaderMap, received: Version, is_upgrade: bool) {
    let (nominated, _) = headers::normalize_connection(fields).unwrap_or_default();
    for name in nominated.iter().chain(&[header::CONNECTION, header::TE, header::PROXY_AUTHORIZATION]) {
        fields.remove(name);
    }
    for name in headers::CONNECTION_ONLY {
        fields.remove(name);
    }
    // `Transfer-Encoding` overrides `Content-Length`, which a proxy must then remove (RFC 9112, section 6.3).
    if fields.contains_key(header::TRANSFER_ENCODING) {
        fields.remove(header::CONTENT_LENGTH);
    }
    if is_upgrade && fields.contains_key(header::UPGRADE) {
        fields.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    } else {
        fields.remove(header::UPGRADE);
    }
    let own: &[u8] = if received == Version::HTTP_10 { b"1.0 piko" } else { b"1.1 piko" };
    let hops: Vec<&[u8]> =
        fields.get_all(header::VIA).iter().map(HeaderValue::as_bytes).chain([own]).collect();
    if let Ok(via) = HeaderValue::try_from(hops.join(&b", "[..])) {
        fields.insert(header::VIA, via);
    }
}
