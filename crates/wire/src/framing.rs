//! What a request's head says about its body, and about the protocol that may follow it.

use std::time::Duration;

use http::HeaderMap;
use http::header::{self, HeaderValue};

use crate::headers::{TCP_UPGRADE_TOKEN, UPGRADE_BODY, has_token};

/// Body of a request for an upgrade, bytes. Node and agent each hold it whole before they act on it. `docker exec`
/// announces a command's options in some hundred; an environment or a long command line fits.
pub const MAX_UPGRADE_BODY: usize = 64 << 10;
/// How long all of it may take. Whoever waits for it holds a place that others would have.
pub const UPGRADE_BODY_TIME: Duration = Duration::from_secs(10);

/// How long a request's body is. Each hop writes it anew from this and never passes on the headers it came
/// in: a service that reads them otherwise than we do would take one client's bytes for another's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Framing {
    /// There is none, and the head does not mention it.
    #[default]
    Absent,
    /// This many bytes, as its `content-length` says.
    Length(u64),
    /// Up to its end mark: the last chunk, or the end of the stream.
    Open,
}

/// Why a request is refused (400) for what its head says about its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum BadFraming {
    /// No number, two that differ, or not what was sent.
    #[error("content-length is not one number, or not the length of the body")]
    Length,
    /// WebSockets and TCP connections are asked for without a body.
    #[error("a request for a WebSocket must have no body")]
    UpgradeWithBody,
    /// The body of a request for an upgrade is longer than [`MAX_UPGRADE_BODY`].
    #[error("the body of a request for an upgrade is too large")]
    UpgradeBodyTooLarge,
}

impl BadFraming {
    /// Stable code of the answer.
    pub fn code(self) -> &'static str {
        match self {
            BadFraming::Length => "bad_request",
            BadFraming::UpgradeWithBody => "upgrade_with_body",
            BadFraming::UpgradeBodyTooLarge => "upgrade_body_too_large",
        }
    }
}

/// The one length a head gives its body. Equal repetitions, in one line or several, count as one
/// (RFC 9112, section 6.3).
pub fn content_length(headers: &HeaderMap) -> Result<Option<u64>, BadFraming> {
    let mut length = None;
    for value in headers.get_all(header::CONTENT_LENGTH) {
        for item in value.as_bytes().split(|byte| *byte == b',') {
            let digits = std::str::from_utf8(item.trim_ascii()).map_err(|_| BadFraming::Length)?;
            // `parse` would take a sign, too.
            if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
                return Err(BadFraming::Length);
            }
            let number = digits.parse().map_err(|_| BadFraming::Length)?;
            if length.is_some_and(|known| known != number) {
                return Err(BadFraming::Length);
            }
            length = Some(number);
        }
    }
    Ok(length)
}

/// The framing of a request that came over HTTP/2. `ended`: its head ended the stream.
pub fn of_stream(headers: &HeaderMap, ended: bool) -> Result<Framing, BadFraming> {
    match (content_length(headers)?, ended) {
        // A body was announced and none comes: malformed (RFC 9113, section 8.1.1).
        (Some(length), true) if length > 0 => Err(BadFraming::Length),
        (Some(length), _) => Ok(Framing::Length(length)),
        (None, true) => Ok(Framing::Absent),
        (None, false) => Ok(Framing::Open),
    }
}

/// May a request for an upgrade to `protocols` be framed so? A WebSocket is asked for by GET, which has no body
/// (RFC 6455, section 4.1), and so is a TCP connection. `docker exec` and others announce their options in a small
/// body. It is known whole before anybody acts on it: a service that declines the upgrade would otherwise read what
/// is missing of an announced length from its connection, and with it the next client's request.
pub fn of_upgrade(protocols: &HeaderValue, framing: Framing) -> Result<Framing, BadFraming> {
    let bodiless = || has_token(protocols, "websocket") || has_token(protocols, TCP_UPGRADE_TOKEN);
    match framing {
        Framing::Absent | Framing::Length(0) => Ok(framing),
        _ if bodiless() => Err(BadFraming::UpgradeWithBody),
        Framing::Length(length) if length > MAX_UPGRADE_BODY as u64 => Err(BadFraming::UpgradeBodyTooLarge),
        Framing::Length(_) | Framing::Open => Ok(framing),
    }
}

/// The framing of a request for an upgrade that came over a tunnel. Its stream never ends with its body, so that it
/// has no `content-length`: [`UPGRADE_BODY`] says how long that is.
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

/// The protocols that a request may switch to, in its own order. Not among them: protocols that carry requests, which
/// would reach the service past all that a node asks of requests (`h2c`, `HTTP/2.0`; `TLS/1.2`, RFC 2817).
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
        assert_eq!(of_stream(&map(&[]), true), Ok(Framing::Absent));
        assert_eq!(of_stream(&map(&[]), false), Ok(Framing::Open));
        assert_eq!(of_stream(&with_length("0"), true), Ok(Framing::Length(0)));
        assert_eq!(of_stream(&with_length("5"), false), Ok(Framing::Length(5)));
        assert_eq!(of_stream(&with_length("5"), true), Err(BadFraming::Length));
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
