//! Request body framing and upgrade validation.

use std::time::Duration;

use http::header::{self, HeaderValue};
use http::{HeaderMap, Method, request};

use crate::headers::{TCP_UPGRADE_TOKEN, UPGRADE, UPGRADE_BODY, has_token};

/// Maximum body size of an upgrade request, in bytes. Node and agent each buffer the whole body before acting on it.
/// `docker exec` sends a few hundred bytes of options; this leaves room for an environment or a long command line.
pub const MAX_UPGRADE_BODY: usize = 64 << 10;
/// The timeout for receiving the body of an upgrade request, which holds a permit while it waits.
pub const UPGRADE_BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The framing of a request body. Each hop regenerates the framing headers from this instead of forwarding them. A
/// service that interpreted them differently would be open to request smuggling.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Framing {
    /// The request has no body and no framing header.
    #[default]
    Absent,
    /// A body with this `content-length`.
    Length(u64),
    /// A body of unknown length, ended by the last chunk or the end of the stream.
    Open,
}

/// The reason a request is rejected (400) for its body framing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum BadFraming {
    /// `content-length` is not a number, has conflicting values, or does not match the body.
    #[error("content-length is invalid or does not match the body")]
    Length,
    /// A WebSocket or TCP upgrade request has a body.
    #[error("a WebSocket request must not have a body")]
    UpgradeWithBody,
    /// The body of an upgrade request exceeds [`MAX_UPGRADE_BODY`].
    #[error("upgrade request body is too large")]
    UpgradeBodyTooLarge,
}

impl BadFraming {
    /// The stable error code of the response.
    pub fn code(self) -> &'static str {
        match self {
            BadFraming::Length => "bad_request",
            BadFraming::UpgradeWithBody => "upgrade_with_body",
            BadFraming::UpgradeBodyTooLarge => "upgrade_body_too_large",
        }
    }
}

/// Parses `content-length`. Identical repeated values, in one header line or several, count as one (RFC 9112, section
/// 6.3).
pub fn content_length(headers: &HeaderMap) -> Result<Option<u64>, BadFraming> {
    let mut length = None;
    for value in headers.get_all(header::CONTENT_LENGTH) {
        for item in value.as_bytes().split(|byte| *byte == b',') {
            let number = decimal(item.trim_ascii()).ok_or(BadFraming::Length)?;
            if length.is_some_and(|known| known != number) {
                return Err(BadFraming::Length);
            }
            length = Some(number);
        }
    }
    Ok(length)
}

/// Parses one or more decimal digits. Unlike `str::parse`, accepts no sign.
pub fn decimal(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    let mut number: u64 = 0;
    for digit in digits {
        let digit = char::from(*digit).to_digit(10)?;
        number = number.checked_mul(10)?.checked_add(digit.into())?;
    }
    Some(number)
}

/// Returns the framing of an HTTP/2 request whose head left its stream open.
pub fn of_open_stream(headers: &HeaderMap) -> Result<Framing, BadFraming> {
    Ok(content_length(headers)?.map_or(Framing::Open, Framing::Length))
}

/// Returns the framing of an HTTP/2 request whose head had END_STREAM set.
pub fn of_ended_stream(headers: &HeaderMap) -> Result<Framing, BadFraming> {
    match content_length(headers)? {
        None => Ok(Framing::Absent),
        Some(0) => Ok(Framing::Length(0)),
        // A declared body that never arrives is malformed (RFC 9113, section 8.1.1).
        Some(_) => Err(BadFraming::Length),
    }
}

/// Validates the framing of a request to upgrade to `protocols`.
///
/// WebSocket (RFC 6455, section 4.1) and TCP upgrades use GET and have no body. Others, such as `docker exec`, send
/// their options in a small body, which is fully buffered before it is forwarded. Otherwise a service that declines the
/// upgrade could read the next client's request as the rest of an incomplete body.
pub fn of_upgrade(protocols: &HeaderValue, framing: Framing) -> Result<Framing, BadFraming> {
    let bodiless = || has_token(protocols, "websocket") || has_token(protocols, TCP_UPGRADE_TOKEN);
    match framing {
        Framing::Absent | Framing::Length(0) => Ok(framing),
        _ if bodiless() => Err(BadFraming::UpgradeWithBody),
        Framing::Length(length) if length > MAX_UPGRADE_BODY as u64 => Err(BadFraming::UpgradeBodyTooLarge),
        Framing::Length(_) | Framing::Open => Ok(framing),
    }
}

/// Returns the framing of an upgrade request received over a tunnel. Its stream continues after the body, so the length
/// is in [`UPGRADE_BODY`] rather than `content-length`.
pub fn of_tunnelled_upgrade(protocols: &HeaderValue, headers: &HeaderMap) -> Result<Framing, BadFraming> {
    let length = content_length(headers)?;
    if length.is_some_and(|length| length > 0) || headers.contains_key(header::TRANSFER_ENCODING) {
        return Err(BadFraming::UpgradeWithBody);
    }
    let Some(announced) = headers.get(&UPGRADE_BODY) else {
        return Ok(length.map_or(Framing::Absent, Framing::Length));
    };
    let announced = announced.to_str().ok().and_then(|digits| digits.parse().ok());
    of_upgrade(protocols, Framing::Length(announced.ok_or(BadFraming::Length)?))
}

/// Returns the protocols that a request may upgrade to, in their original order. Omits protocols that carry HTTP
/// requests (`h2c`, `HTTP/2.0`, and `TLS/1.2` from RFC 2817), since those requests would bypass the node's checks.
pub fn upgrades(headers: &HeaderMap) -> Option<HeaderValue> {
    let carries_requests = |protocol: &str| {
        let name = protocol.split('/').next().unwrap_or_default();
        let begins =
            |with: &str| name.get(..with.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(with));
        name.is_empty() || begins("h2") || begins("h3") || begins("http") || begins("tls")
    };
    let values = headers.get_all(header::UPGRADE).into_iter().filter_map(|v| v.to_str().ok());
    let passed: Vec<_> = values
        .flat_map(|v| v.split(','))
        .map(str::trim)
        .filter(|protocol| !carries_requests(protocol))
        .collect();
    HeaderValue::from_str(&passed.join(", ")).ok().filter(|value| !value.is_empty())
}

/// Whether a request in a tunnel is a TCP connection or an upgrade, whose data follows the response head.
pub fn wants_byte_stream(request: &request::Parts) -> bool {
    request.method == Method::CONNECT || request.headers.contains_key(UPGRADE)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::test_headers::map;

    #[test]
    fn a_length_is_one_number_or_refused() {
        let length = |values: &[&str]| {
            let pairs: Vec<_> = values.iter().map(|value| ("content-length", *value)).collect();
            content_length(&map(&pairs))
        };
        assert_eq!(length(&[]), Ok(None));
        for (values, one) in [(&["0"][..], 0), (&["3", "3"], 3), (&["3, 3"], 3), (&[" 7 "], 7)] {
            assert_eq!(length(values), Ok(Some(one)), "{values:?}");
        }
        for values in [
            &["3", "4"][..],
            &["3, 4"],
            &["+3"],
            &["-3"],
            &["3x"],
            &[""],
            &["3,"],
            &["0x3"],
            &["18446744073709551616"],
        ] {
            assert_eq!(length(values), Err(BadFraming::Length), "{values:?}");
        }
    }

    #[test]
    fn a_body_is_framed_by_what_was_sent() {
        let with_length = |length: &str| map(&[("content-length", length)]);
        assert_eq!(of_ended_stream(&map(&[])), Ok(Framing::Absent));
        assert_eq!(of_open_stream(&map(&[])), Ok(Framing::Open));
        assert_eq!(of_ended_stream(&with_length("0")), Ok(Framing::Length(0)));
        assert_eq!(of_open_stream(&with_length("5")), Ok(Framing::Length(5)));
        assert_eq!(of_ended_stream(&with_length("5")), Err(BadFraming::Length));
    }

    #[test]
    fn a_websocket_has_no_body_and_other_upgrades_a_small_one() {
        let of = |protocols: &'static str, framing| of_upgrade(&HeaderValue::from_static(protocols), framing);
        let max = MAX_UPGRADE_BODY as u64;
        for protocols in ["tcp", "websocket", "tcp, WebSocket", "piko-tcp"] {
            for none in [Framing::Absent, Framing::Length(0)] {
                assert_eq!(of(protocols, none), Ok(none), "{protocols}");
            }
            for some in [Framing::Length(1), Framing::Length(max), Framing::Open] {
                let expected = if protocols == "tcp" { Ok(some) } else { Err(BadFraming::UpgradeWithBody) };
                assert_eq!(of(protocols, some), expected, "{protocols} {some:?}");
            }
        }
        assert_eq!(of("tcp", Framing::Length(max + 1)), Err(BadFraming::UpgradeBodyTooLarge));
    }

    #[test]
    fn only_the_private_header_gives_a_tunneled_upgrade_a_body() {
        let of = |protocols: &str, pairs: &[(&'static str, &str)]| {
            of_tunnelled_upgrade(&HeaderValue::from_str(protocols).unwrap(), &map(pairs))
        };
        assert_eq!(of("tcp", &[]), Ok(Framing::Absent));
        assert_eq!(of("tcp", &[("content-length", "0")]), Ok(Framing::Length(0)));
        assert_eq!(of("tcp", &[("x-piko-upgrade-body", "30")]), Ok(Framing::Length(30)));
        for (pairs, refused) in [
            (&[("content-length", "30")][..], BadFraming::UpgradeWithBody),
            (&[("transfer-encoding", "chunked")], BadFraming::UpgradeWithBody),
            (&[("content-length", "0"), ("transfer-encoding", "chunked")], BadFraming::UpgradeWithBody),
            (&[("content-length", "30"), ("x-piko-upgrade-body", "30")], BadFraming::UpgradeWithBody),
            (&[("content-length", "0"), ("content-length", "3")], BadFraming::Length),
            (&[("x-piko-upgrade-body", "-1")], BadFraming::Length),
            (&[("x-piko-upgrade-body", "65537")], BadFraming::UpgradeBodyTooLarge),
        ] {
            assert_eq!(of("tcp", pairs), Err(refused), "{pairs:?}");
        }
        let websocket = of("websocket", &[("x-piko-upgrade-body", "30")]);
        assert_eq!(websocket, Err(BadFraming::UpgradeWithBody));
    }

    #[test]
    fn protocols_that_carry_requests_are_not_switched_to() {
        let of = |value: &str| upgrades(&map(&[("upgrade", value)])).map(|v| v.to_str().unwrap().to_owned());
        for protocol in ["websocket", "tcp", "SPDY/3.1", "tailscale-control-protocol", "derp"] {
            assert_eq!(of(protocol).as_deref(), Some(protocol));
        }
        for protocol in ["h2c", "H2C", "h2c-14", "HTTP/2.0", "http", "TLS/1.2", "tls", "h3", "", ",", "/x"] {
            assert_eq!(of(protocol), None, "{protocol:?}");
        }
        assert_eq!(of("h2c, websocket ,tcp").as_deref(), Some("websocket, tcp"));
        let two = map(&[("upgrade", "h2c"), ("upgrade", "tcp")]);
        assert_eq!(upgrades(&two).unwrap(), "tcp");
        assert_eq!(upgrades(&map(&[])), None);
    }
}
