//! Request target parsing (RFC 9112, section 3.2).
//!
//! Targets are forwarded byte for byte, except for bytes that the `http` crate rejects at either end of the tunnel. RFC
//! 3986 forbids those, but some clients send them, so they are percent-encoded, which preserves their meaning.

use std::io::Write as _;

use bytes::Bytes;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Method, Uri, uri};
use piko_policy::Failure;

/// The maximum target length in bytes, which is the limit of the `http` crate. NGINX allows 8 KiB, but browsers can
/// send 64 KiB or more.
pub(crate) const MAX: usize = u16::MAX as usize - 1;

/// The bytes that `http` rejects in a path.
const NOT_IN_PATH: &[u8] = b"<>`";
/// The bytes that `http` rejects in a query.
const NOT_IN_QUERY: &[u8] = b"<>\"";

/// Parses a target. The absolute form keeps its authority, for comparison with `Host`.
pub(crate) fn parse(target: Bytes, method: &Method) -> Result<Uri, Failure> {
    if target.len() > MAX {
        return Err(Failure::TargetTooLong);
    }
    // Fragments are never sent (RFC 9110, section 4.2.5), so a target with one is ambiguous.
    if target.contains(&b'#') {
        return Err(Failure::BadRequest);
    }

    let mut parts = uri::Parts::default();
    match target.first() {
        Some(b'/') => parts.path_and_query = Some(path_and_query(target)?),
        Some(b'*') if target.len() == 1 && *method == Method::OPTIONS => {
            parts.path_and_query = Some(PathAndQuery::from_static("*"));
        }
        _ => absolute(&target, &mut parts)?,
    }
    Uri::from_parts(parts).map_err(|_| Failure::BadRequest)
}

/// Parses the absolute form, `http://host/path` (RFC 9112, section 3.2.2).
fn absolute(target: &Bytes, parts: &mut uri::Parts) -> Result<(), Failure> {
    let text = target.as_ref();
    let scheme = [Scheme::HTTP, Scheme::HTTPS].into_iter().find_map(|scheme| {
        let (name, rest) = text.split_at_checked(scheme.as_str().len())?;
        if !name.eq_ignore_ascii_case(scheme.as_str().as_bytes()) {
            return None;
        }
        Some((scheme, rest.strip_prefix(b"://")?))
    });
    let (scheme, rest) = scheme.ok_or(Failure::BadRequest)?;

    let path_start = rest.iter().position(|byte| matches!(byte, b'/' | b'?')).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(path_start);
    parts.scheme = Some(scheme);
    parts.authority = Some(Authority::try_from(authority).map_err(|_| Failure::InvalidHost)?);
    parts.path_and_query = Some(match path.first() {
        None => PathAndQuery::from_static("/"),
        Some(b'/') => path_and_query(target.slice_ref(path))?,
        Some(_) => path_and_query([b"/", path].concat().into())?,
    });
    Ok(())
}

/// Parses the origin form. Only a target that `http` rejects is copied and percent-encoded.
fn path_and_query(text: Bytes) -> Result<PathAndQuery, Failure> {
    if let Ok(whole) = PathAndQuery::from_maybe_shared(text.clone()) {
        return Ok(whole);
    }

    let query_start = text.iter().position(|byte| *byte == b'?').unwrap_or(text.len());
    let (path, query) = text.split_at(query_start);
    let encoded = [encoded(path, NOT_IN_PATH), encoded(query, NOT_IN_QUERY)].concat();
    if encoded.len() > MAX {
        return Err(Failure::TargetTooLong);
    }
    PathAndQuery::from_maybe_shared(Bytes::from(encoded)).map_err(|_| Failure::BadRequest)
}

/// Percent-encodes the `forbidden` bytes, and all non-ASCII bytes unless `text` is valid UTF-8.
fn encoded(text: &[u8], forbidden: &[u8]) -> Vec<u8> {
    let utf8 = std::str::from_utf8(text).is_ok();
    let mut encoded = Vec::with_capacity(text.len() + 16);
    for &byte in text {
        if forbidden.contains(&byte) || !utf8 && !byte.is_ascii() {
            // Writing to a `Vec` cannot fail.
            let _ = write!(encoded, "%{byte:02X}");
        } else {
            encoded.push(byte);
        }
    }
    encoded
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn parsed(target: &[u8]) -> Result<String, Failure> {
        parse(Bytes::copy_from_slice(target), &Method::GET).map(|uri| uri.to_string())
    }

    #[test]
    fn preserves_target_bytes() {
        for target in [
            "/",
            "//a//b",
            "/a/../b/./c",
            "/%2e%2E%00?%23",
            "/a;b=c,d:e@f!$&'()*+",
            "/{a}|b\\c^d[e]~\"",
            "/?a?b/c{d}|e\\f^g[h]`'",
            "/a?",
            "/\u{e4}?\u{20ac}",
        ] {
            assert_eq!(parsed(target.as_bytes()).as_deref(), Ok(target));
        }
    }

    #[test]
    fn percent_encodes_invalid_uri_bytes() {
        for (target, expected) in [
            (&b"/<a>`b?c`"[..], "/%3Ca%3E%60b?c`"),
            (b"/\"a\"?\"b\"<>", "/\"a\"?%22b%22%3C%3E"),
            (b"/caf\xe9", "/caf%E9"),
            (b"/\xc3\xa4?\xe4", "/\u{e4}?%E4"),
        ] {
            assert_eq!(parsed(target).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn parses_absolute_form() {
        for (target, expected) in [
            ("http://x.y:8/a?b", "http://x.y:8/a?b"),
            ("HTTPS://x", "https://x/"),
            ("http://x?a=/b", "http://x/?a=/b"),
        ] {
            assert_eq!(parsed(target.as_bytes()).as_deref(), Ok(expected));
        }
        for invalid in ["ftp://x/", "x:80", "a", "?a", "*", "http:/x", "/a#b", "http://x/#b"] {
            assert_eq!(parsed(invalid.as_bytes()), Err(Failure::BadRequest), "{invalid}");
        }
        for invalid in ["http://", "http:///a", "http://a b/"] {
            assert_eq!(parsed(invalid.as_bytes()), Err(Failure::InvalidHost), "{invalid}");
        }
        assert_eq!(parse(Bytes::from("*"), &Method::OPTIONS).unwrap().path(), "*");
    }

    #[test]
    fn limits_target_length() {
        let long = |byte: &str, count: usize| parsed(format!("/{}", byte.repeat(count)).as_bytes());
        assert_eq!(long("a", MAX - 1).unwrap().len(), MAX);
        assert_eq!(long("a", MAX), Err(Failure::TargetTooLong));
        assert_eq!(long("<", MAX / 2), Err(Failure::TargetTooLong), "the limit applies after encoding");
    }
}
