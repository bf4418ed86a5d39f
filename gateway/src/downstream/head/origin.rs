//! The cross-origin check for TCP over WebSocket.
//!
//! Browsers let any page open a WebSocket to any reachable host, including localhost, and identify the page in `Origin`
//! (RFC 6455, section 10.2). TCP services such as databases cannot check that header, so the node does.

use http::{HeaderMap, HeaderValue, header};

/// Returns whether `Origin` differs from `host`. Non-browser clients send no `Origin` and pass.
pub(crate) fn is_cross_origin(headers: &HeaderMap, host: Option<&str>) -> bool {
    let Some(origin) = headers.get(header::ORIGIN).map(HeaderValue::to_str) else { return false };
    let Some(host) = host else { return true };
    match origin.ok().and_then(|origin| origin.split_once("://")) {
        Some((_scheme, site)) => !site.eq_ignore_ascii_case(host),
        None => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_cross_origin_requests() {
        let foreign = |origin: &'static str| {
            let headers = HeaderMap::from_iter([(header::ORIGIN, HeaderValue::from_static(origin))]);
            is_cross_origin(&headers, Some("db.example:8000"))
        };
        assert!(!foreign("http://DB.example:8000") && !is_cross_origin(&HeaderMap::new(), None));
        for other in ["https://evil.example", "http://db.example", "null", "", "http://db.example:8000.evil"]
        {
            assert!(foreign(other), "{other}");
        }
    }
}
