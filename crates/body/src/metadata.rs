//! The fields that describe a body's bytes, and what becomes of them after an edit.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};

use crate::filter::Chunk;

/// The fields that hold a digest of the body. They occur in the headers or trailers of requests and responses.
pub const DIGESTS: [HeaderName; 4] = [
    HeaderName::from_static("content-digest"),
    HeaderName::from_static("repr-digest"),
    HeaderName::from_static("digest"),
    HeaderName::from_static("content-md5"),
];
/// The text before the coding at the end of a compressed response's entity tag. Apache's own mark is only `-gzip`.
const MARK: &str = "-piko-";
/// The request headers whose entity tags are unmarked, including WebDAV's `If`. `If-Range` is not among them, since a
/// range of other bytes must not match.
const CONDITIONS: [HeaderName; 3] = [header::IF_MATCH, header::IF_NONE_MATCH, HeaderName::from_static("if")];

/// Removes the digests from the trailers of a body that has changed.
pub fn remove_trailing_digests(chunk: &mut Chunk) {
    let Some(Some(trailers)) = &mut chunk.end else { return };
    for name in DIGESTS {
        trailers.remove(name);
    }
    if trailers.is_empty() {
        chunk.end = Some(None);
    }
}

/// Removes the headers that describe the old bytes. `Accept-Ranges` goes too, because a range of the new bytes would be
/// served from the old ones.
fn remove_stale(response: &mut HeaderMap) {
    for name in DIGESTS.into_iter().chain([header::CONTENT_LENGTH, header::ACCEPT_RANGES]) {
        response.remove(name);
    }
    if is_byte_range(response) {
        response.remove(header::CONTENT_RANGE);
    }
}

/// Whether `Content-Range` describes the body's bytes. APIs also use it for pages of items, and a 416 for the length.
pub fn is_byte_range(response: &HeaderMap) -> bool {
    let range = response.get(header::CONTENT_RANGE).map(|range| range.as_bytes().to_ascii_lowercase());
    range.is_some_and(|range| range.starts_with(b"bytes") && !range.starts_with(b"bytes */"))
}

/// Updates the head of a response whose content a plugin has changed.
pub fn edited(response: &mut HeaderMap) {
    remove_stale(response);
    response.remove(header::ETAG);
}

/// Updates the head of a response that is compressed.
pub fn encoded(response: &mut HeaderMap, coding: &'static str) {
    remove_stale(response);
    response.insert(header::CONTENT_ENCODING, HeaderValue::from_static(coding));
    if let Some(tag) = marked_tag(response, coding) {
        response.insert(header::ETAG, tag);
    }
}

/// The content coding of a message, or `None` if it is not encoded. Several codings are joined with commas.
pub fn coding(headers: &HeaderMap) -> Option<String> {
    let values = headers.get_all(header::CONTENT_ENCODING).iter();
    let names = values.map(|value| String::from_utf8_lossy(value.as_bytes()).trim().to_ascii_lowercase());
    // These names mean no coding. All but `identity` are common mistakes, which browsers ignore.
    names
        .filter(|name| !matches!(name.as_str(), "" | "identity" | "none" | "utf-8" | "utf8" | "binary"))
        .reduce(|all, name| all + ", " + &name)
}

/// Returns the `ETag` for the response in this coding, or `None` if it has no strong one.
///
/// A strong `ETag` promises identical bytes (RFC 9110, section 8.8.1), so each coding needs its own. Weakening the tag
/// instead would fail every `If-Match`.
pub fn marked_tag(response: &HeaderMap, coding: &str) -> Option<HeaderValue> {
    let tag = response.get(header::ETAG)?.as_bytes();
    if tag.starts_with(b"W/") {
        return None;
    }
    let (opaque, quote) = tag.split_at(tag.len() - usize::from(tag.ends_with(b"\"")));
    let marked = [opaque, MARK.as_bytes(), coding.as_bytes(), quote].concat();
    HeaderValue::from_bytes(&marked).ok()
}

/// Undoes [`marked_tag`] in a request's conditions.
pub fn unmark_conditions(request: &mut HeaderMap) {
    for (_, value) in request.iter_mut().filter(|(name, _)| CONDITIONS.contains(name)) {
        let Some(text) = value.to_str().ok().filter(|text| text.contains(MARK)) else { continue };
        let mut unmarked = text.to_owned();
        for coding in ["zstd", "br", "gzip"] {
            unmarked = unmarked.replace(&format!("{MARK}{coding}"), "");
        }
        if let Ok(unmarked) = unmarked.try_into() {
            *value = unmarked;
        }
    }
}
