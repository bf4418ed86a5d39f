//! The `compress` policy, which decides whether a response is compressed, and with which content coding.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, StatusCode};
use piko_body::{Encoder, metadata};
use piko_policy::config::{CompressSettings, ContentCoding};
use piko_policy::head::add_vary;
use piko_wire::headers::has_token;
use pingora_http::{RequestHeader, ResponseHeader};

use crate::metrics::Metrics;
use crate::proxy::context::RequestContext;

/// The media type that wildcard patterns never match, because some intermediaries buffer a compressed event stream.
const EVENT_STREAM: &str = "text/event-stream";

/// Edits a final response head, and returns the encoder for its body if that is to be compressed.
pub(crate) fn negotiate(
    ctx: &RequestContext,
    request: &RequestHeader,
    response: &mut ResponseHeader,
    is_empty: bool,
    metrics: &Metrics,
) -> Option<Encoder> {
    let settings = ctx.compression().filter(|settings| may_vary(settings, response))?;
    add_vary(response, "accept-encoding");
    let coding = if allows_compression(&request.headers) {
        choose(&settings.encodings, ctx.current.negotiation_headers(&request.headers))
    } else {
        None
    };

    if response.status == StatusCode::NOT_MODIFIED {
        let tag = cached_tag(settings, &request.headers, &response.headers, coding)?;
        let _ = response.insert_header(header::ETAG, tag);
        return None;
    }
    if response.status == StatusCode::PARTIAL_CONTENT || response.headers.contains_key(header::CONTENT_RANGE)
    {
        return None;
    }

    let coding = coding?.name();
    let encoder = match request.method {
        // A response to HEAD has the headers of one to GET, but no body to encode (RFC 9110, section 9.3.2).
        Method::HEAD => None,
        _ if is_empty => return None,
        _ => {
            let Some(encoder) = Encoder::new(coding) else {
                metrics.proxy.compression_skipped.inc();
                return None;
            };
            Some(encoder)
        }
    };
    let mut head = response.as_owned_parts();
    metadata::encoded(&mut head.headers, coding);
    *response = head.into();
    encoder
}

/// Whether the response to a request with these headers may be compressed.
fn allows_compression(request: &HeaderMap) -> bool {
    // AWS Signature Version 4 covers `If-Match`, so the tag could not be mapped back.
    let is_signed = request.contains_key("x-amz-date");
    !is_signed && !request.contains_key(header::RANGE) && !forbids_transform(request)
}

/// The `ETag` of the response that a 304 refers to (RFC 9110, section 15.4.5), if that was compressed.
fn cached_tag(
    settings: &CompressSettings,
    request: &HeaderMap,
    response: &HeaderMap,
    coding: Option<ContentCoding>,
) -> Option<HeaderValue> {
    let marked = |coding: &ContentCoding| metadata::marked_tag(response, coding.name());
    let listed = text(request, header::IF_NONE_MATCH);
    if listed.is_empty() {
        return marked(&coding?);
    }
    // A client may have cached the response from release 0.4.0, which weakened the tag instead of marking it.
    let weak = HeaderValue::from_bytes(&[b"W/", response.get(header::ETAG)?.as_bytes()].concat());
    let mut tags = coding.iter().chain(&settings.encodings).filter_map(marked).chain(weak);
    tags.find(|tag| tag.to_str().is_ok_and(|tag| listed.contains(tag)))
}

fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

pub(crate) fn declared_length(headers: &HeaderMap) -> Option<u64> {
    text(headers, header::CONTENT_LENGTH).parse().ok()
}

fn forbids_transform(headers: &HeaderMap) -> bool {
    headers.get_all(header::CACHE_CONTROL).iter().any(|value| has_token(value, "no-transform"))
}

/// Whether the resource is compressed for some requests. A 206 or a 304 does not show its length, nor a 304 its type.
fn may_vary(settings: &CompressSettings, response: &ResponseHeader) -> bool {
    let headers = &response.headers;
    let media_type =
        text(headers, header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let status = response.status.as_u16();
    if matches!(status, 100..200 | 204 | 205)
        || metadata::coding(headers).is_some()
        || forbids_transform(headers)
    {
        return false;
    }
    let is_too_small = declared_length(headers).is_some_and(|length| length < settings.min_size.0.max(1));
    if is_too_small && !matches!(status, 206 | 304) {
        return false;
    }
    if status == 304 && media_type.is_empty() {
        return true;
    }
    settings.types.iter().any(|pattern| matches_type(pattern, &media_type))
}

/// Whether a pattern such as `text/*` matches a lowercase media type.
fn matches_type(pattern: &str, media_type: &str) -> bool {
    match pattern.to_ascii_lowercase().split_once('*') {
        Some((start, end)) => {
            media_type != EVENT_STREAM
                && media_type.strip_prefix(start).is_some_and(|rest| rest.ends_with(end))
        }
        None => pattern.eq_ignore_ascii_case(media_type),
    }
}

/// The coding with the highest weight (RFC 9110, section 12.5.3). The configured order breaks ties.
fn choose(offered: &[ContentCoding], request: &HeaderMap) -> Option<ContentCoding> {
    // `max_by_key` returns the last of equal elements, so the order is reversed.
    let weighted = offered.iter().rev().filter_map(|coding| {
        let weight = weight_of(coding.name(), request).or_else(|| weight_of("*", request))?;
        Some((weight, *coding))
    });
    let (weight, coding) = weighted.max_by_key(|(weight, _)| *weight)?;
    if weight == 0 || weight_of("identity", request).is_some_and(|identity| identity > weight) {
        return None;
    }
    Some(coding)
}

/// The weight that `Accept-Encoding` gives a coding, in thousandths, or `None` if it does not list the coding.
fn weight_of(coding: &str, request: &HeaderMap) -> Option<u32> {
    let lists = request.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    for item in lists.flat_map(|list| list.split(',')) {
        let (name, parameter) = item.split_once(';').unwrap_or((item, "q=1"));
        // `x-gzip` is another name for `gzip` (RFC 9110, section 8.4.1.3).
        let name = if name.trim().eq_ignore_ascii_case("x-gzip") { "gzip" } else { name.trim() };
        if name.eq_ignore_ascii_case(coding) {
            let weight = parameter.split_once('=').and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
            return Some((weight.unwrap_or_default() * 1000.0) as u32);
        }
    }
    None
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn the_client_weights_and_the_configuration_breaks_ties() {
        for (accepted, expected) in [
            ("gzip, deflate, br, zstd", "zstd"),
            ("GZIP ; q=0.9, br;q=0.8", "gzip"),
            ("*", "zstd"),
            ("x-gzip", "gzip"),
            ("zstd;q=0, *;q=0.1", "br"),
            ("gzip;q=0.5, identity", ""),
            ("gzip;q=0", ""),
            ("gzip;q=high, deflate", ""),
            ("", ""),
        ] {
            let request = HeaderMap::from_iter([(header::ACCEPT_ENCODING, accepted.parse().unwrap())]);
            let chosen = choose(&CompressSettings::default().encodings, &request);
            assert_eq!(chosen.map_or("", ContentCoding::name), expected, "{accepted}");
        }
    }
}
