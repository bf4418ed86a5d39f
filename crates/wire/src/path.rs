//! Path matching for routes. Servers normalize paths in different ways, so a path that they could read as different
//! segments is rejected rather than normalized.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// A percent-decoded path segment.
pub type Segment<'a> = Cow<'a, [u8]>;

/// How segments are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Matching {
    /// Byte for byte. For a route that grants or forwards something.
    Exact,
    /// Ignoring case, `;parameters`, and trailing dots and spaces, as some servers do. For a route that restricts.
    Loose,
}

/// Splits and decodes a path, without the empty segment after a trailing slash. Returns `None` if it is ambiguous.
pub fn segments(path: &str) -> Option<Vec<Segment<'_>>> {
    let path = path.strip_prefix('/')?;
    let segments = path.split_terminator('/').map(|segment| Segment::from(percent_decode_str(segment)));
    segments.map(|segment| is_plain(&segment).then_some(segment)).collect()
}

fn is_plain(segment: &[u8]) -> bool {
    // A server that decodes twice would find a separator or a dot.
    let is_encoded_twice = segment.windows(3).any(|triplet| {
        [b"%2e", b"%2f", b"%5c", b"%25"].iter().any(|escape| triplet.eq_ignore_ascii_case(*escape))
    });
    let is_separator = |byte: &u8| matches!(byte, b'/' | b'\\') || byte.is_ascii_control();
    // Covers empty and dot segments, also with parameters (`..;x`).
    !stem(segment).is_empty() && !is_encoded_twice && !segment.iter().any(is_separator)
}

/// The part of a segment that every server considers.
fn stem(segment: &[u8]) -> &[u8] {
    let name = segment.split(|byte| *byte == b';').next().unwrap_or_default();
    &name[..name.iter().rposition(|byte| !matches!(byte, b'.' | b' ')).map_or(0, |last| last + 1)]
}

/// Whether `path` begins with all segments of `prefix`.
pub fn starts_with(path: &[Segment<'_>], prefix: &[Segment<'_>], matching: Matching) -> bool {
    let is_equal = |(segment, wanted): (&Segment<'_>, &Segment<'_>)| match matching {
        Matching::Exact => segment == wanted,
        Matching::Loose => stem(segment).eq_ignore_ascii_case(stem(wanted)),
    };
    path.len() >= prefix.len() && path.iter().zip(prefix).all(is_equal)
}

/// Splits an encoded path after `count` segments. The rest is at least `/`.
pub fn strip(path: &str, count: usize) -> (&str, &str) {
    match path.match_indices('/').nth(count) {
        Some((at, _)) => path.split_at(at),
        None => (path, "/"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_paths_are_rejected() {
        for path in [
            "*",
            "//",
            "//a",
            "/a//b",
            "/a/../b",
            "/a/./b",
            "/%2e%2E/b",
            "/a%2fb",
            "/a%5Cb",
            "/a\\b",
            "/..;x/b",
            "/;x/b",
            "/a%00",
            "/%252e%252e/b",
            "/..%20/b",
        ] {
            assert_eq!(segments(path), None, "{path}");
        }
        for path in ["/", "/a/", "/a.b/.well-known", "/a%20b", "/a;v=1/b", "/100%", "/%C3%A4"] {
            assert!(segments(path).is_some(), "{path}");
        }
    }

    #[test]
    fn prefixes_match_whole_decoded_segments() {
        let matches =
            |path, matching| starts_with(&segments(path).unwrap(), &segments("/admin").unwrap(), matching);
        for (path, exact, loose) in [
            ("/admin", true, true),
            ("/%61dmin/x", true, true),
            ("/ADMIN", false, true),
            ("/admin;x/y", false, true),
            ("/admin./y", false, true),
            ("/administrator", false, false),
            ("/", false, false),
        ] {
            assert_eq!(
                (matches(path, Matching::Exact), matches(path, Matching::Loose)),
                (exact, loose),
                "{path}"
            );
        }
    }

    #[test]
    fn stripping_keeps_the_encoding() {
        assert_eq!(strip("/%61pi/a%20b", 1), ("/%61pi", "/a%20b"));
        assert_eq!(strip("/api", 1), ("/api", "/"));
        assert_eq!(strip("/api", 0), ("", "/api"));
    }
}
