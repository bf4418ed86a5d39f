//! Classification of header names. A lookup in a `HeaderMap` costs as much as classifying several headers, and most
//! lookups find nothing, so the rules first check which kinds a message has.

use http::{HeaderMap, HeaderName};

/// The names of the hop-by-hop headers that have no constant in `http`.
pub const CONNECTION_ONLY: [&str; 3] = ["keep-alive", "proxy-connection", "http2-settings"];

/// What a header means to a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderKind {
    /// `Connection`, which names further hop-by-hop headers.
    Connection,
    /// `Content-Length`, which each hop regenerates.
    ContentLength,
    /// `Transfer-Encoding`, which each hop regenerates.
    TransferEncoding,
    /// `TE`, of which only the value `trailers` is forwarded.
    Te,
    /// Any other hop-by-hop header (RFC 9110, section 7.6.1).
    HopByHop,
    /// `Trailer` or `Expect`, which the hop that reads the body handles.
    BodyControl,
    /// A name that starts with `x-piko-`, which may be [private](crate::headers::PRIVATE).
    Piko,
    /// `Cookie`, which an HTTP/2 client may split into several fields.
    Cookie,
    /// `Authorization` or `Proxy-Authorization`.
    Credentials,
    /// Any other header.
    Other,
}

impl HeaderKind {
    /// Classifies a name.
    #[inline]
    pub fn of(name: &HeaderName) -> HeaderKind {
        // One string match is cheaper than comparing `HeaderName`s in turn.
        match name.as_str() {
            "connection" => HeaderKind::Connection,
            "content-length" => HeaderKind::ContentLength,
            "transfer-encoding" => HeaderKind::TransferEncoding,
            "te" => HeaderKind::Te,
            "upgrade" => HeaderKind::HopByHop,
            "trailer" | "expect" => HeaderKind::BodyControl,
            "cookie" => HeaderKind::Cookie,
            "authorization" | "proxy-authorization" => HeaderKind::Credentials,
            name if CONNECTION_ONLY.contains(&name) => HeaderKind::HopByHop,
            name if name.starts_with("x-piko-") => HeaderKind::Piko,
            _ => HeaderKind::Other,
        }
    }
}

/// A set of header kinds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeaderKinds(u16);

impl HeaderKinds {
    /// The kinds of a message's headers.
    pub fn of(headers: &HeaderMap) -> HeaderKinds {
        headers.keys().map(HeaderKind::of).fold(HeaderKinds::default(), HeaderKinds::with)
    }

    /// Adds a kind.
    #[must_use]
    pub const fn with(self, kind: HeaderKind) -> HeaderKinds {
        HeaderKinds(self.0 | 1 << kind as u16)
    }

    /// Removes a kind.
    #[must_use]
    pub const fn without(self, kind: HeaderKind) -> HeaderKinds {
        HeaderKinds(self.0 & !(1 << kind as u16))
    }

    /// Whether the set has this kind.
    pub const fn contains(self, kind: HeaderKind) -> bool {
        self.0 & 1 << kind as u16 != 0
    }

    /// Whether the set has only end-to-end kinds, so that [`strip`](crate::headers::strip) would change nothing.
    pub const fn are_end_to_end(self) -> bool {
        self.without(HeaderKind::Cookie).without(HeaderKind::Credentials).without(HeaderKind::Other).0 == 0
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::headers::{PRIVATE, strip};
    use crate::test_headers::map;

    #[test]
    fn only_headers_that_strip_keeps_are_end_to_end() {
        let kept = ["host", "cookie", "authorization", "proxy-authorization", "x-request-id"];
        let dropped =
            ["connection", "content-length", "transfer-encoding", "te", "upgrade", "trailer", "expect"];
        let private = PRIVATE.iter().map(HeaderName::as_str);
        for name in kept.into_iter().chain(dropped).chain(CONNECTION_ONLY).chain(private) {
            let mut headers = map(&[("accept", "*/*"), (name, "1")]);
            assert_eq!(HeaderKinds::of(&headers).are_end_to_end(), kept.contains(&name), "{name}");
            strip(&mut headers);
            assert_eq!(headers.contains_key(name), kept.contains(&name), "{name}");
        }
    }
}
