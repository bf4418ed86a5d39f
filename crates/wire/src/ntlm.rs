//! Detection of connection-based authentication: NTLM and Negotiate.

use http::header::{self, HeaderMap, HeaderValue};

/// Returns the data after `NTLM` or `Negotiate` in credentials or a challenge. These schemes authenticate the
/// connection rather than the request (RFC 4559, section 6), so later requests on it run as the same user. HAProxy
/// recognizes the same schemes.
pub fn token(value: &HeaderValue) -> Option<&[u8]> {
    // One header may list several schemes. Their base64 data contains no commas.
    schemes(value).find_map(|(scheme, data)| {
        let known = scheme.eq_ignore_ascii_case(b"ntlm") || scheme.eq_ignore_ascii_case(b"negotiate");
        known.then_some(data)
    })
}

/// Splits a comma-separated list of credentials or challenges into (scheme, data) pairs.
fn schemes(value: &HeaderValue) -> impl Iterator<Item = (&[u8], &[u8])> {
    value.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii).map(|item| {
        let end = item.iter().position(u8::is_ascii_whitespace).unwrap_or(item.len());
        let (scheme, data) = item.split_at(end);
        (scheme, data.trim_ascii())
    })
}

/// Whether a response offers only NTLM, which needs several requests on one connection. `Negotiate` does not count as
/// an alternative, since clients without a Kerberos ticket use it to carry NTLM.
pub fn offers_only_ntlm(response: &HeaderMap) -> bool {
    let offers =
        || response.get_all(header::WWW_AUTHENTICATE).iter().flat_map(schemes).map(|(scheme, _)| scheme);
    let is_ntlm = |scheme: &[u8]| scheme.eq_ignore_ascii_case(b"ntlm");
    offers().any(is_ntlm)
        && offers().all(|scheme| is_ntlm(scheme) || scheme.eq_ignore_ascii_case(b"negotiate"))
}

/// Whether a request carries credentials that authenticate its connection.
pub fn has_connection_auth(request: &HeaderMap) -> bool {
    let credentials = [header::AUTHORIZATION, header::PROXY_AUTHORIZATION];
    credentials.iter().flat_map(|name| request.get_all(name)).any(|value| token(value).is_some())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::test_headers::map;

    #[test]
    fn connection_based_schemes_are_detected() {
        let scheme = |value: &[u8]| {
            let value = HeaderValue::from_bytes(value).unwrap();
            token(&value).map(|data| String::from_utf8_lossy(data).into_owned())
        };
        assert_eq!(scheme(b"NTLM"), Some(String::new()));
        assert_eq!(scheme(b"negotiate YII="), Some("YII=".into()));
        assert_eq!(scheme(b"NTLM\tTlRM"), Some("TlRM".into()));
        assert_eq!(scheme(b"Basic realm=\"a\", NTLM"), Some(String::new()));
        // Services accept non-ASCII bytes, so this must be detected too.
        assert!(scheme(b"NTLM \xff").is_some());
        assert_eq!(scheme(b"Basic TlRMTQ=="), None);
        assert_eq!(scheme(b"Bearer ntlm"), None);
        assert!(has_connection_auth(&map(&[("proxy-authorization", "ntlm TlRM")])));
        assert!(!has_connection_auth(&map(&[("authorization", "Basic TlRM"), ("x", "ntlm")])));
    }

    #[test]
    fn ntlm_only_challenges_are_detected() {
        let wants = |offers: &[&'static str]| {
            offers_only_ntlm(&map(&offers
                .iter()
                .map(|offer| ("www-authenticate", *offer))
                .collect::<Vec<_>>()))
        };
        for alone in [&["NTLM"][..], &["Negotiate", "NTLM"], &["negotiate, ntlm"]] {
            assert!(wants(alone), "{alone:?}");
        }
        let others =
            [&[][..], &["Negotiate"], &["NTLM", "Basic realm=\"a\""], &["Digest a=\"b, NTLM\", c=d, NTLM"]];
        for others in others {
            assert!(!wants(others), "{others:?}");
        }
    }
}
