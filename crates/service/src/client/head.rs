//! Response heads from a service: their framing, their normalization for the client, and authentication challenges.

use http::{HeaderMap, HeaderValue, StatusCode, Version, header, response};
use piko_wire::header_kind::{HeaderKind, HeaderKinds};
use piko_wire::{framing, headers, ntlm};

use super::error::{AgentFailure, bad_response};

/// A callback for informational (1xx) responses, such as 103 Early Hints (RFC 8297), while the final head is awaited.
pub type OnInformational<'a> = &'a (dyn Fn(StatusCode, HeaderMap) + Sync);

/// A final response head.
pub struct ResponseHead {
    /// The status and the headers, which are normalized unless the status is 101.
    pub parts: response::Parts,
    /// The connection-based authentication that the service requests.
    pub challenge: Option<AuthChallenge>,
}

/// Prepares a response head for the client. It removes hop-by-hop headers, Piko's own headers, and all framing except a
/// single `Content-Length`.
pub fn normalize(parts: &mut response::Parts) -> Result<(), AgentFailure> {
    let kinds = HeaderKinds::of(&parts.headers);
    let mut coding = Coding::Absent;
    if kinds.contains(HeaderKind::TransferEncoding) {
        let values = parts.headers.get_all(header::TRANSFER_ENCODING).into_iter();
        coding = values.map(HeaderValue::as_bytes).fold(coding, Coding::and);
    }
    normalize_classified(parts, kinds, coding).map(drop)
}

/// Does what [`normalize`] does, for a head whose headers are already classified. Returns the `Content-Length` that the
/// head had.
pub(super) fn normalize_classified(
    parts: &mut response::Parts,
    kinds: HeaderKinds,
    coding: Coding,
) -> Result<Option<u64>, AgentFailure> {
    // Statuses above 599 are not valid (RFC 9110, section 15).
    if parts.status.as_u16() > 599 {
        return Err(bad_response(format_args!("status {} is above 599", parts.status.as_u16())));
    }
    if coding == Coding::Unsupported {
        return Err(bad_response("Transfer-Encoding is repeated, or is not chunked"));
    }

    // Most heads have nothing to remove, or only a `Content-Length` that can stay as it is.
    let headers = &mut parts.headers;
    if kinds.are_end_to_end() {
        return Ok(None);
    }
    // Chunked overrides `Content-Length` (RFC 9112, section 6.3), and a 204 has none (RFC 9110, section 8.6).
    let keeps_length = coding != Coding::Chunked && parts.status != StatusCode::NO_CONTENT;
    if keeps_length
        && kinds.without(HeaderKind::ContentLength).are_end_to_end()
        && let Some(length) = canonical_length(headers)
    {
        return Ok(Some(length));
    }

    let length = framing::content_length(headers).map_err(|_| bad_response("invalid Content-Length"))?;
    // Over HTTP/2, any body without a length may have trailers (RFC 9110, section 6.6.2).
    let has_trailers = coding == Coding::Chunked
        || (coding == Coding::Absent && length.is_none() && parts.version == Version::HTTP_2);
    let trailer = if has_trailers { headers.remove(header::TRAILER) } else { None };
    headers::strip(headers);
    if let Some(trailer) = trailer {
        headers.insert(header::TRAILER, trailer);
    }
    if keeps_length && let Some(length) = length {
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    }
    Ok(length)
}

/// Returns the `Content-Length`, if it is a single number without leading zeros, and need not be written again.
fn canonical_length(headers: &HeaderMap) -> Option<u64> {
    let mut values = headers.get_all(header::CONTENT_LENGTH).into_iter();
    match (values.next()?.as_bytes(), values.next()) {
        ([b'0', _, ..], _) | (_, Some(_)) => None,
        (digits, None) => framing::decimal(digits),
    }
}

/// A response's `Transfer-Encoding`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Coding {
    Absent,
    Chunked,
    /// The `identity` coding of RFC 2616, which some services still send.
    Identity,
    /// The response has another coding or several, which the agent would have to decode.
    Unsupported,
}

impl Coding {
    /// Adds the value of a `Transfer-Encoding` header.
    pub(super) fn and(self, value: &[u8]) -> Coding {
        match (self, value.trim_ascii()) {
            (Coding::Absent, word) if word.eq_ignore_ascii_case(b"chunked") => Coding::Chunked,
            (Coding::Absent, word) if word.eq_ignore_ascii_case(b"identity") => Coding::Identity,
            _ => Coding::Unsupported,
        }
    }
}

/// A challenge for connection-based authentication (NTLM, Negotiate).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthChallenge {
    /// The first step. Later requests on the connection may be attributed to that user.
    Initial,
    /// A later step, whose token is bound to the connection.
    Continued,
}

/// Returns the response's challenge for connection-based authentication, if any (RFC 4559, section 6).
pub(super) fn auth_challenge(parts: &response::Parts) -> Option<AuthChallenge> {
    let name = match parts.status {
        StatusCode::UNAUTHORIZED => header::WWW_AUTHENTICATE,
        StatusCode::PROXY_AUTHENTICATION_REQUIRED => header::PROXY_AUTHENTICATE,
        _ => return None,
    };
    let mut challenge = None;
    for token in parts.headers.get_all(name).into_iter().filter_map(ntlm::token) {
        if !token.is_empty() {
            return Some(AuthChallenge::Continued);
        }
        challenge = Some(AuthChallenge::Initial);
    }
    challenge
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http::Response;

    use super::*;

    /// Returns the `Content-Length` values after normalization.
    fn normalized(status: u16, headers: &[(&str, &str)]) -> Result<String, AgentFailure> {
        let mut response = Response::builder().status(status);
        for (name, value) in headers {
            response = response.header(*name, *value);
        }
        let (mut parts, ()) = response.body(()).unwrap().into_parts();
        normalize(&mut parts)?;
        let length = parts.headers.get_all("content-length").into_iter();
        let lengths: Vec<_> = length.map(|value| value.to_str().unwrap()).collect();
        let hop_headers = ["transfer-encoding", "connection", "keep-alive", "upgrade"];
        assert!(hop_headers.iter().all(|name| !parts.headers.contains_key(*name)), "{:?}", parts.headers);
        Ok(lengths.join("+"))
    }

    #[test]
    fn response_keeps_at_most_one_content_length() {
        let length = |n: &'static str| ("content-length", n);
        let chunked = ("transfer-encoding", "Chunked");
        let identity = ("transfer-encoding", "identity");
        let get = |headers: &[(&str, &str)]| normalized(200, headers);
        for headers in
            [&[length("3")][..], &[length("003")], &[length("3"), length("3")], &[identity, length("3")]]
        {
            assert_eq!(get(headers), Ok("3".into()), "{headers:?}");
        }
        assert_eq!(get(&[chunked]), Ok(String::new()));
        assert_eq!(get(&[chunked, length("3")]), Ok(String::new()));
        for headers in [
            &[length("3"), length("4")][..],
            &[length("-3")],
            &[("transfer-encoding", "gzip, chunked")],
            &[("transfer-encoding", "gzip")],
            &[chunked, chunked],
        ] {
            assert_eq!(get(headers), Err(AgentFailure::BadResponse), "{headers:?}");
        }
    }

    #[test]
    fn content_length_of_bodyless_responses() {
        let length = [("content-length", "3")];
        assert_eq!(normalized(204, &length).unwrap(), "");
        assert_eq!(normalized(304, &length).unwrap(), "3");
        assert_eq!(normalized(999, &[]), Err(AgentFailure::BadResponse));
    }

    #[test]
    fn trailers_are_announced_where_the_body_has_no_length() {
        let announced = |version, headers: &[(&str, &str)]| {
            let response = Response::builder().version(version).header("trailer", "x-sum");
            let response = headers.iter().fold(response, |r, (name, value)| r.header(*name, *value));
            let (mut parts, ()) = response.body(()).unwrap().into_parts();
            normalize(&mut parts).unwrap();
            parts.headers.contains_key("trailer")
        };
        assert!(announced(Version::HTTP_2, &[]));
        assert!(announced(Version::HTTP_11, &[("transfer-encoding", "chunked")]));
        assert!(!announced(Version::HTTP_11, &[]));
        assert!(!announced(Version::HTTP_2, &[("content-length", "3")]));
    }

    #[test]
    fn connection_auth_challenge_is_detected() {
        let challenge = |status: u16, headers: &[(&str, &str)]| {
            let response = Response::builder().status(status);
            let response = headers.iter().fold(response, |r, (name, value)| r.header(*name, *value));
            auth_challenge(&response.body(()).unwrap().into_parts().0)
        };
        assert_eq!(challenge(401, &[("www-authenticate", "NTLM")]), Some(AuthChallenge::Initial));
        assert_eq!(challenge(407, &[("proxy-authenticate", "Negotiate")]), Some(AuthChallenge::Initial));
        let both = [("www-authenticate", "Negotiate"), ("www-authenticate", "NTLM TlRM")];
        assert_eq!(challenge(401, &both), Some(AuthChallenge::Continued));
        assert_eq!(challenge(401, &[("www-authenticate", "Basic realm=ntlm")]), None);
        assert_eq!(challenge(200, &[("www-authenticate", "NTLM")]), None);
    }
}
