//! Path matching for routes. Servers normalize paths in different ways, so [`RequestPath`] has only the segments
//! that all of them agree on. An agent's routes only select a service, and accept such a path through [`strip_prefix`].

use std::borrow::Cow;

use percent_encoding::{percent_decode, percent_decode_str};

/// A percent-decoded path segment.
pub type Segment<'a> = Cow<'a, [u8]>;

/// How segments are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Matching {
    /// Segments must be equal byte for byte. This suits a route that grants or forwards something.
    Exact,
    /// Case, `;parameters`, and trailing dots and spaces are ignored, as some servers do. This suits a route that
    /// restricts.
    Loose,
}

/// Splits and decodes a path, without the empty segment after a trailing slash. Returns `None` if it is ambiguous.
pub fn segments(path: &str) -> Option<Vec<Segment<'_>>> {
    let path = path.strip_prefix('/')?;
    let segments = path.split_terminator('/').map(|segment| Segment::from(percent_decode_str(segment)));
    segments.map(|segment| is_plain(&segment).then_some(segment)).collect()
}

/// A request's path, as far as all servers read it alike.
#[derive(Debug)]
pub struct RequestPath<'a> {
    /// The unambiguous segments at the start. An ambiguous rest counts as one more segment, which matches no route's.
    pub segments: Vec<Segment<'a>>,
    /// The first segment of an ambiguous rest, as the most lenient server reads it. It is empty if that server finds no
    /// segment, and `None` if the path has no such rest.
    next: Option<Vec<u8>>,
}

impl<'a> RequestPath<'a> {
    /// Splits and decodes a path up to its first ambiguous segment. Returns `None` if the rest could change how the
    /// start is read.
    pub fn parse(path: &'a str) -> Option<RequestPath<'a>> {
        let mut segments = Vec::new();
        for segment in path.strip_prefix('/')?.split_terminator('/') {
            let segment = Segment::from(percent_decode_str(segment));
            if !is_plain(&segment) {
                if has_authority(path) {
                    return None;
                }
                let (_, rest) = strip(path, segments.len());
                let next = first_lenient_segment(rest)?;
                // No route's segment can be a slash.
                segments.push(Segment::Borrowed(b"/"));
                return Some(RequestPath { segments, next: Some(next) });
            }
            segments.push(segment);
        }
        Some(RequestPath { segments, next: None })
    }

    /// Whether only some servers may find `prefix` at the start of the path or, if `is_whole`, as all of it.
    pub fn is_ambiguous_for(&self, prefix: &[Segment<'_>], is_whole: bool) -> bool {
        let Some(next) = &self.next else { return false };
        let Some((_, start)) = self.segments.split_last() else { return false };
        if !starts_with(prefix, start, Matching::Loose) {
            return false;
        }
        match prefix.get(start.len()) {
            Some(wanted) => {
                decode_fully(wanted).is_none_or(|wanted| eq_ignore_case(stem(&wanted), stem(next)))
            }
            None => is_whole && next.is_empty(),
        }
    }
}

/// Whether a URL parser would take the start of a path for a host.
pub fn has_authority(path: &str) -> bool {
    path.starts_with("//") || path.starts_with("/\\")
}

/// Returns the first segment that the most lenient server finds in the ambiguous rest of a path, which is empty if it
/// finds none. Returns `None` if the rest has a part like `..`, which could change how the start is read.
fn first_lenient_segment(rest: &str) -> Option<Vec<u8>> {
    let rest = decode_fully(rest.as_bytes())?;
    let mut parts = rest.split(|byte| matches!(byte, b'/' | b'\\'));
    let is_harmless = |part: &[u8]| matches!(part, b"" | b".") || is_plain(part);
    if !parts.clone().all(is_harmless) {
        return None;
    }
    Some(parts.find(|part| is_plain(part)).unwrap_or_default().to_vec())
}

/// Percent-decodes until nothing changes. Returns `None` if that takes more rounds than a URL within a URL.
fn decode_fully(text: &[u8]) -> Option<Vec<u8>> {
    let decoded = (0..3).fold(text.to_vec(), |text, _| percent_decode(&text).collect());
    (percent_decode(&decoded).count() == decoded.len()).then_some(decoded)
}

/// Whether every server reads this decoded segment as one ordinary segment.
fn is_plain(segment: &[u8]) -> bool {
    // A server that decodes twice would find a separator or a dot.
    let is_encoded_twice = segment.windows(3).any(|triplet| {
        [b"%2e", b"%2f", b"%5c", b"%25"].iter().any(|escape| triplet.eq_ignore_ascii_case(*escape))
    });
    let is_separator = |byte: &u8| matches!(byte, b'/' | b'\\') || byte.is_ascii_control();
    // Empty segments and dot segments have an empty stem, even with parameters (`..;x`).
    !stem(segment).is_empty() && !is_encoded_twice && !segment.iter().any(is_separator)
}

/// Returns the part of a segment that every server considers, without parameters or trailing dots and spaces.
fn stem(segment: &[u8]) -> &[u8] {
    let name = segment.split(|byte| *byte == b';').next().unwrap_or_default();
    let end = name.iter().rposition(|byte| !matches!(byte, b'.' | b' ')).map_or(0, |last| last + 1);
    &name[..end]
}

/// Whether `path` begins with all segments of `prefix`.
pub fn starts_with(path: &[Segment<'_>], prefix: &[Segment<'_>], matching: Matching) -> bool {
    let is_equal = |(segment, wanted): (&Segment<'_>, &Segment<'_>)| match matching {
        Matching::Exact => segment == wanted,
        Matching::Loose => eq_ignore_case(stem(segment), stem(wanted)),
    };
    path.len() >= prefix.len() && path.iter().zip(prefix).all(is_equal)
}

/// Whether any common case mapping makes two segments equal.
fn eq_ignore_case(one: &[u8], other: &[u8]) -> bool {
    if one.is_ascii() && other.is_ascii() {
        return one.eq_ignore_ascii_case(other);
    }
    fn folded(text: &str) -> impl Iterator<Item = char> {
        // Both mappings are needed, because the Kelvin sign has only a lowercase form, and `ſ` only an uppercase one.
        // `İ` maps to `i` in Java, and to `i` with a combining dot elsewhere.
        text.chars().flat_map(char::to_lowercase).flat_map(char::to_uppercase).filter(|c| *c != '\u{307}')
    }
    folded(&String::from_utf8_lossy(one)).eq(folded(&String::from_utf8_lossy(other)))
}

/// Returns what follows the segments of `prefix` in `path`, which may be ambiguous. Both are encoded, and compared as
/// by [`Matching::Exact`]. Empty and `.` segments of `path` are skipped, since most servers ignore them.
pub fn strip_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let mut rest = path;
    for expected in prefix.split('/').skip(1) {
        let segment = loop {
            let after = rest.strip_prefix('/')?;
            let (segment, tail) = after.split_at(after.find('/').unwrap_or(after.len()));
            rest = tail;
            if !segment.is_empty() && !percent_decode_str(segment).eq(*b".") {
                break segment;
            }
        };
        if !percent_decode_str(segment).eq(percent_decode_str(expected)) {
            return None;
        }
    }
    Some(rest)
}

/// Whether some server would find a `..` segment in an encoded path, and so leave a prefix.
pub fn has_parent_segment(path: &str) -> bool {
    // Some servers decode twice.
    let once = Segment::from(percent_decode_str(path));
    Segment::from(percent_decode(&once)).split(|byte| matches!(byte, b'/' | b'\\')).any(|segment| {
        // Tomcat strips parameters, Windows trailing spaces, and C ends a string at NUL.
        let name = segment.split(|byte| matches!(byte, b';' | 0)).next().unwrap_or_default();
        name.trim_ascii_end() == b".."
    })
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
    fn prefix_is_stripped_from_ambiguous_paths() {
        for (prefix, path, rest) in [
            ("/api", "/api", Some("")),
            ("/api", "/api/", Some("/")),
            ("/api", "/api/a%20b", Some("/a%20b")),
            ("/api", "/%61pi/a", Some("/a")),
            ("/api/v1", "//api/./%2E/v1/a", Some("/a")),
            ("", "/a", Some("/a")),
            ("/api", "/apis", None),
            ("/api", "/API", None),
            ("/api", "/api%2Fa", None),
            ("/api/v1", "/api", None),
            ("/api", "*", None),
        ] {
            assert_eq!(strip_prefix(path, prefix), rest, "{prefix} in {path}");
        }
    }

    #[test]
    fn loose_matching_folds_any_case() {
        for (path, prefix, loose) in [
            ("/%C3%84rzte", "/ärzte", true),
            ("/ΟΔΟΣ", "/οδος", true),
            ("/STRAẞE", "/straße", true),
            ("/admın", "/admin", true),
            ("/ADMİN;x", "/admin", true),
            ("/\u{212a}eyſ", "/keys", true),
            ("/arzte", "/ärzte", false),
            ("/%FF", "/ä", false),
        ] {
            let matches = |how| starts_with(&segments(path).unwrap(), &segments(prefix).unwrap(), how);
            assert_eq!((matches(Matching::Exact), matches(Matching::Loose)), (false, loose), "{path}");
        }
    }

    #[test]
    fn parent_segment_is_found_in_every_spelling() {
        let spellings =
            ["..", "%2E%2e", "..%2fb", "b%5c..", "b\\..", "..;x", "..%3Bx", "..%20", "..%00", "%252e%252e"];
        for segment in spellings {
            assert!(has_parent_segment(&format!("/a/{segment}/c")), "{segment}");
        }
        for path in ["/", "/a..b", "/...", "/./a", "//a", "/a%2Fb", "/.well-known", "/a;..", "/100%"] {
            assert!(!has_parent_segment(path), "{path}");
        }
    }

    #[test]
    fn stripping_keeps_the_encoding() {
        assert_eq!(strip("/%61pi/a%20b", 1), ("/%61pi", "/a%20b"));
        assert_eq!(strip("/api", 1), ("/api", "/"));
        assert_eq!(strip("/api", 0), ("", "/api"));
    }
}
