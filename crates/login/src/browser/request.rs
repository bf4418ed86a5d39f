//! The parts of a request that a login depends on.

use http::header::{ACCEPT, CONTENT_TYPE, ORIGIN, SEC_WEBSOCKET_VERSION, UPGRADE};
use http::{HeaderMap, Method};

/// Every request header that a login depends on.
pub const REQUEST_HEADERS: [&str; 9] = [
    "accept",
    "content-type",
    "cookie",
    "origin",
    "sec-fetch-mode",
    "sec-fetch-site",
    "sec-websocket-version",
    "upgrade",
    "x-piko-endpoint",
];

/// A DNS name and a port.
const MAX_HOST_LEN: usize = 253 + 6;

/// A client's request.
#[derive(Clone, Copy)]
pub struct LoginRequest<'a> {
    /// The method.
    pub method: &'a Method,
    /// The path and query.
    pub target: &'a str,
    /// The headers, including cookies.
    pub headers: &'a HeaderMap,
    /// The host as the client sent it, with its port.
    pub host: &'a str,
    /// Whether the client used HTTPS, to the node or to a trusted proxy.
    pub is_secure: bool,
}

impl LoginRequest<'_> {
    /// The origin as a browser serializes it (RFC 6454, section 6.2). `None` if a URL parser could read another host.
    pub(crate) fn origin(&self) -> Option<String> {
        let (scheme, default_port) = if self.is_secure { ("https://", ":443") } else { ("http://", ":80") };
        let host = self.host.strip_suffix(default_port).unwrap_or(self.host);
        let (name, port) = split_port(host);
        let is_name = match name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
            None => {
                !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
            }
        };
        let is_port = port.is_none_or(|port| port.bytes().all(|b| b.is_ascii_digit()));
        (is_name && is_port && host.len() <= MAX_HOST_LEN).then(|| {
            let mut origin = [scheme, host].concat();
            origin.make_ascii_lowercase();
            origin
        })
    }

    pub(crate) fn path(&self) -> &str {
        self.target.split_once('?').map_or(self.target, |(path, _)| path)
    }

    /// The first query parameter with this name.
    pub(crate) fn param(&self, name: &str) -> Option<String> {
        let (_, query) = self.target.split_once('?')?;
        let mut params = url::form_urlencoded::parse(query.as_bytes());
        params.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    }

    /// Whether a browser loads a page, and so can follow a redirect to the provider.
    pub(crate) fn is_navigation(&self) -> bool {
        let content_type = self.header(CONTENT_TYPE.as_str()).unwrap_or_default();
        if self.is_upgrade() || content_type.starts_with("application/grpc") {
            return false;
        }
        match self.header("sec-fetch-mode") {
            Some(mode) => mode == "navigate",
            // Browsers send no fetch metadata over plain HTTP.
            None => self.header(ACCEPT.as_str()).is_some_and(|accept| accept.contains("text/html")),
        }
    }

    /// CORS does not cover WebSockets, and `SameSite` does not separate sibling hosts, which other tenants may own.
    pub(crate) fn is_cross_origin_websocket(&self, origin: &str) -> bool {
        let is_foreign =
            |value: &http::HeaderValue| !value.as_bytes().eq_ignore_ascii_case(origin.as_bytes());
        self.is_upgrade() && self.headers.get_all(ORIGIN).iter().any(is_foreign)
    }

    /// Whether the browser reports that a page of another origin caused the request.
    pub(crate) fn is_cross_origin(&self) -> bool {
        matches!(self.header("sec-fetch-site"), Some("cross-site" | "same-site"))
    }

    /// Whether a header selects the endpoint, so that the host says nothing about it.
    pub(crate) fn overrides_endpoint(&self) -> bool {
        self.headers.contains_key("x-piko-endpoint")
    }

    fn is_upgrade(&self) -> bool {
        self.headers.contains_key(UPGRADE) || self.headers.contains_key(SEC_WEBSOCKET_VERSION)
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// The host of an origin, without its port.
pub(crate) fn host_of(origin: &str) -> &str {
    split_port(origin.split_once("://").map_or(origin, |(_, host)| host)).0
}

fn split_port(host: &str) -> (&str, Option<&str>) {
    match host.rsplit_once(':') {
        Some((name, port)) if !host.ends_with(']') => (name, Some(port)),
        _ => (host, None),
    }
}
