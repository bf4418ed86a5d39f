//! Access control for the inspector port, which serves only local programs and its own page.
//!
//! | Attack | Defense |
//! |---|---|
//! | DNS rebinding of a website's name to 127.0.0.1 | `Host` must be a loopback address or `localhost` |
//! | cross-site requests from a script | `Origin`, `Sec-Fetch-Site`; the script cannot read the token |
//! | cross-site form submission | writes need the token in a header, which a form cannot set |
//! | framing the page, or loading a body as a script | `Content-Security-Policy`, `nosniff` |

use http::{HeaderMap, HeaderValue, Method, StatusCode, header};

/// The header that carries the token for writes.
pub(crate) const TOKEN: &str = "x-piko-inspect-token";

/// The status and message for a rejected request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Rejection(pub(super) StatusCode, pub(super) &'static str);

/// Checks whether a request is allowed. `page` is true for the HTML page, which other sites may link to.
pub(super) fn check(method: &Method, headers: &HeaderMap, page: bool, token: &str) -> Result<(), Rejection> {
    let host = single_header(headers, header::HOST.as_str());
    let Some(host) = host.filter(|host| is_loopback_host(host)) else {
        return Err(Rejection(
            StatusCode::MISDIRECTED_REQUEST,
            "the host must be 127.0.0.1, [::1] or localhost",
        ));
    };
    let foreign = Rejection(StatusCode::FORBIDDEN, "cross-origin requests are not allowed");
    if let Some(origin) = headers.get(header::ORIGIN)
        && origin.to_str().ok().and_then(|origin| origin.strip_prefix("http://")) != Some(host)
    {
        return Err(foreign);
    }
    let read = matches!(*method, Method::GET | Method::HEAD);
    match headers.get("sec-fetch-site").map(HeaderValue::as_bytes) {
        None | Some(b"same-origin" | b"none") => {}
        // The user may have followed a link, for example in a chat.
        Some(_) if page && read => {}
        Some(_) => return Err(foreign),
    }
    if !read
        && !single_header(headers, TOKEN)
            .is_some_and(|given| constant_time_eq(given.as_bytes(), token.as_bytes()))
    {
        return Err(Rejection(StatusCode::FORBIDDEN, "writes require the token in x-piko-inspect-token"));
    }
    Ok(())
}

/// Returns a header's value if it occurs exactly once.
fn single_header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut values = headers.get_all(name).into_iter();
    let value = values.next()?.to_str().ok()?;
    values.next().is_none().then_some(value)
}

/// Whether the host is a loopback address or `localhost`. Other names are not resolved: anyone can point one at
/// loopback.
fn is_loopback_host(host: &str) -> bool {
    let Ok(authority) = host.parse::<http::uri::Authority>() else { return false };
    if authority.as_str().contains('@') {
        return false;
    }
    piko_net::dial::is_loopback_host(authority.host())
}

/// Compares in constant time.
fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |differ, (a, b)| differ | (a ^ b)) == 0
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn checked(method: Method, page: bool, pairs: &[(&str, &str)]) -> u16 {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(http::HeaderName::try_from(*name).unwrap(), value.parse().unwrap());
        }
        check(&method, &headers, page, "secret").map_or_else(|refused| refused.0.as_u16(), |()| 200)
    }

    #[test]
    fn only_loopback_hosts_are_accepted() {
        let get = |host: &str| checked(Method::GET, false, &[("host", host)]);
        for host in ["127.0.0.1:4040", "localhost", "LOCALHOST:9", "[::1]:4040", "127.0.0.2:1"] {
            assert_eq!(get(host), 200, "{host}");
        }
        for host in [
            "evil.example",
            "evil.example:4040",
            "localhost.evil.example",
            "127.0.0.1.nip.io",
            "10.0.0.1",
            "",
            "a@localhost",
        ] {
            assert_eq!(get(host), 421, "{host}");
        }
        assert_eq!(checked(Method::GET, false, &[]), 421);
        assert_eq!(checked(Method::GET, false, &[("host", "localhost"), ("host", "localhost")]), 421);
    }

    #[test]
    fn cross_origin_requests_are_rejected() {
        let host = ("host", "localhost:4040");
        let get = |page, more| checked(Method::GET, page, &[host, more]);
        assert_eq!(get(false, ("origin", "http://localhost:4040")), 200);
        for origin in ["http://evil.example", "null", "http://localhost:3000", "https://localhost:4040"] {
            assert_eq!(get(true, ("origin", origin)), 403, "{origin}");
        }
        assert_eq!(get(false, ("sec-fetch-site", "same-origin")), 200);
        assert_eq!(get(false, ("sec-fetch-site", "cross-site")), 403);
        assert_eq!(get(false, ("sec-fetch-site", "same-site")), 403, "another port of this machine");
        assert_eq!(get(true, ("sec-fetch-site", "cross-site")), 200, "a link to the page");
    }

    #[test]
    fn a_write_needs_the_token() {
        let host = ("host", "localhost:4040");
        assert_eq!(checked(Method::POST, false, &[host]), 403);
        assert_eq!(checked(Method::POST, false, &[host, (TOKEN, "secrex")]), 403);
        assert_eq!(checked(Method::POST, false, &[host, (TOKEN, "secret")]), 200);
        assert_eq!(checked(Method::DELETE, true, &[host]), 403);
        let cross = ("sec-fetch-site", "cross-site");
        assert_eq!(checked(Method::POST, true, &[host, cross, (TOKEN, "secret")]), 403);
    }
}
