//! Parsing of service addresses, with a specific error for each invalid part.

use std::fmt;

use http::uri::Authority;
use piko_service::{Address, bracketed};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::url::ServerUrl;

/// Maximum length of a Unix socket path on Linux, in bytes.
const MAX_SOCKET_PATH: usize = 107;

/// The protocol of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// HTTP and WebSocket.
    #[default]
    Http,
    /// Raw TCP.
    Tcp,
}

/// The address of a listener's service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceAddr {
    /// An HTTP service.
    Http(HttpAddr),
    /// A raw TCP service.
    Tcp(Address),
}

/// The address of an HTTP service, with an optional path prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpAddr {
    /// The protocol.
    pub scheme: HttpScheme,
    /// The socket address.
    pub place: Address,
    /// A prefix for every path: empty, or such as `/a/b`.
    pub prefix: String,
}

/// The protocol used to reach an HTTP service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpScheme {
    /// HTTP/1.1.
    Http,
    /// TLS, with HTTP/2 or HTTP/1.1 as negotiated by ALPN.
    Https,
    /// HTTP/2 without TLS.
    H2c,
}

impl HttpScheme {
    /// Returns the scheme as it is written in a URL.
    pub fn as_str(self) -> &'static str {
        match self {
            HttpScheme::Http => "http",
            HttpScheme::Https => "https",
            HttpScheme::H2c => "h2c",
        }
    }

    fn default_port(self) -> u16 {
        match self {
            HttpScheme::Https => 443,
            HttpScheme::Http | HttpScheme::H2c => 80,
        }
    }
}

impl HttpAddr {
    /// Returns the service's `Host` value, without a default port.
    pub fn authority(&self) -> Option<Authority> {
        match &self.place {
            Address::Unix(_) => Some(Authority::from_static("localhost")),
            Address::Tcp { host, port } if *port == self.scheme.default_port() => {
                bracketed(host).parse().ok()
            }
            address @ Address::Tcp { .. } => address.to_string().parse().ok(),
        }
    }
}

impl fmt::Display for ServiceAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServiceAddr::Http(HttpAddr { place: address @ Address::Unix(_), prefix, .. }) => {
                write!(f, "{address}{}{prefix}", if prefix.is_empty() { "" } else { ":" })
            }
            ServiceAddr::Http(http) => {
                let authority = http.authority().map(|authority| authority.to_string());
                let authority = authority.unwrap_or_else(|| http.place.to_string());
                write!(f, "{}://{authority}{}", http.scheme.as_str(), http.prefix)
            }
            ServiceAddr::Tcp(address @ Address::Unix(_)) => address.fmt(f),
            ServiceAddr::Tcp(address) => write!(f, "tcp://{address}"),
        }
    }
}

/// An invalid service address. The message shows the expected form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidAddr(String);

/// Parses a service address: `4000`, `host:port`, `unix:/run/app.sock` or, for HTTP, a URL.
pub fn parse_addr(addr: &str, protocol: Protocol) -> Result<ServiceAddr, InvalidAddr> {
    let parsed = match protocol {
        Protocol::Http => http(addr).map(ServiceAddr::Http),
        Protocol::Tcp => tcp(addr).map(ServiceAddr::Tcp),
    };
    parsed.map_err(InvalidAddr)
}

fn http(addr: &str) -> Result<HttpAddr, String> {
    if let Some(rest) = addr.strip_prefix("unix:") {
        let (path, prefix) = rest.split_once(':').unwrap_or((rest, ""));
        let place = unix(addr, path)?;
        let invalid =
            || format!("{addr:?}: invalid path prefix; expected a form like unix:/run/app.sock:/path");
        if !prefix.is_empty() && !prefix.starts_with('/') {
            return Err(invalid());
        }
        let url = format!("http://localhost{prefix}").parse().map_err(|_| invalid())?;
        return Ok(HttpAddr { scheme: HttpScheme::Http, place, prefix: prefix_of(addr, prefix, &url)? });
    }
    let (scheme, rest) = addr.split_once("://").unwrap_or(("http", addr));
    let scheme = match scheme.to_ascii_lowercase().as_str() {
        "http" | "ws" => HttpScheme::Http,
        "https" | "wss" => HttpScheme::Https,
        "h2c" => HttpScheme::H2c,
        other => {
            return Err(format!("{other:?} is not a supported scheme; use http, https, h2c or unix:/path"));
        }
    };
    if rest.starts_with("unix:/") {
        return Err(format!("{addr:?}: write a Unix socket as unix:/run/app.sock, without a scheme"));
    }
    let bare = !addr.contains("://");
    let rest = if port(rest).is_some() && bare { format!("localhost:{rest}") } else { with_host(rest) };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    if authority.contains('@') {
        // The address is not echoed, since it may contain a password.
        return Err("user and password in a service's address are not sent; remove them".into());
    }
    if bare && authority.rsplit_once(':').is_none_or(|(_, number)| number.is_empty()) {
        return Err(invalid_address(addr));
    }
    let number = authority.rsplit_once(':').filter(|(_, number)| !number.ends_with(']')).map(|(_, n)| n);
    if number.is_some_and(|number| !number.is_empty() && port(number).is_none()) {
        return Err(format!("{addr:?}: the port must be a number from 1 to 65535"));
    }
    // Parse as `http`; the other schemes have the same address syntax.
    let url: ServerUrl = format!("http://{rest}").parse().map_err(|_| invalid_address(addr))?;
    let port = number.and_then(port).unwrap_or(scheme.default_port());
    let place = Address::Tcp { host: url.host().to_owned(), port };
    Ok(HttpAddr { scheme, place, prefix: prefix_of(addr, &rest, &url)? })
}

/// Extracts the path prefix. `text` is the string that `url` was parsed from.
fn prefix_of(addr: &str, text: &str, url: &ServerUrl) -> Result<String, String> {
    let extra = match text.chars().find(|c| matches!(c, '?' | '#')) {
        None => return Ok(url.path().to_owned()),
        Some('?') => "query; remove the part from the ?",
        Some(_) => "fragment; remove the part from the #",
    };
    Err(format!("{addr:?}: a service address cannot have a {extra}"))
}

fn tcp(addr: &str) -> Result<Address, String> {
    if let Some(path) = addr.strip_prefix("unix:") {
        return unix(addr, path);
    }
    let rest = match addr.split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("tcp") => rest,
        _ => addr,
    };
    let rest = &with_host(rest);
    if let Some((scheme, _)) = rest.split_once("://") {
        return Err(format!(
            "{scheme:?} is not a supported scheme for a TCP service; use host:port or unix:/path"
        ));
    }
    if rest.contains('@') {
        return Err("a TCP address cannot have a user and password; use host:port".into());
    }
    if rest.contains(['/', '?', '#']) {
        return Err(format!("{addr:?}: a TCP address cannot have a path; use host:port"));
    }
    if let Some(port) = port(rest) {
        return Ok(Address::Tcp { host: "localhost".into(), port });
    }
    let (host, number) = rest.rsplit_once(':').ok_or_else(|| invalid_address(addr))?;
    let port = port(number).ok_or_else(|| format!("{addr:?}: the port must be a number from 1 to 65535"))?;
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    match bare.unwrap_or(host) {
        host if host.is_empty() || bare.is_none() && host.contains(':') => Err(invalid_address(addr)),
        host => Ok(Address::Tcp { host: host.to_owned(), port }),
    }
}

/// Expands `:3000` to `localhost:3000`, as Go does.
fn with_host(authority: &str) -> String {
    let is_port = authority.strip_prefix(':').and_then(|rest| port(rest.split('/').next()?)).is_some();
    if is_port { format!("localhost{authority}") } else { authority.to_owned() }
}

/// Returns the address for `file:DIRECTORY`. It is never dialed: it ends in a slash, which no socket's path does.
pub(super) fn directory(addr: &str, protocol: Protocol) -> Option<Result<ServiceAddr, String>> {
    let path = addr.strip_prefix("file://").or_else(|| addr.strip_prefix("file:"))?;
    if protocol != Protocol::Http || path.is_empty() {
        return Some(Err("a directory needs protocol: http and a path, such as file:///srv/www".into()));
    }
    let place = Address::Unix(format!("{}/", path.trim_end_matches('/')).into());
    let plain = |addr| HttpAddr { place, ..addr };
    Some(http("http://localhost").map(plain).map(ServiceAddr::Http))
}

fn unix(addr: &str, path: &str) -> Result<Address, String> {
    if cfg!(not(unix)) {
        return Err(format!("{addr:?}: Unix sockets are not supported on this platform; use host:port"));
    }
    if !path.starts_with('/') || path.ends_with('/') {
        return Err(format!("{addr:?}: a Unix socket needs an absolute path, such as unix:/run/app.sock"));
    }
    if path.len() > MAX_SOCKET_PATH || path.contains('\0') {
        return Err(format!("{addr:?}: a Unix socket path is limited to {MAX_SOCKET_PATH} bytes"));
    }
    Ok(Address::Unix(path.into()))
}

fn port(text: &str) -> Option<u16> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|port| digits && *port > 0)
}

fn invalid_address(addr: &str) -> String {
    format!(
        "{addr:?} is not a service address; use a form like 4000, localhost:4000, https://host:443 or unix:/run/app.sock"
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn service_addresses() {
        for (text, shown) in [
            ("8080", "http://localhost:8080"),
            ("80", "http://localhost"),
            (":3000", "http://localhost:3000"),
            ("http://:3000/a", "http://localhost:3000/a"),
            ("HTTPS://app:8443", "https://app:8443"),
            ("ws://app:1", "http://app:1"),
            ("1.2.3.4:8080", "http://1.2.3.4:8080"),
            ("https://1.2.3.4:8080", "https://1.2.3.4:8080"),
            ("https://google.com", "https://google.com"),
            ("https://google.com:443/", "https://google.com"),
            ("https://google.com:80", "https://google.com:80"),
            ("h2c://localhost:50051", "h2c://localhost:50051"),
            ("http://[::1]:4000", "http://[::1]:4000"),
            ("http://localhost:1/prefix/", "http://localhost:1/prefix"),
            ("localhost:1/a/b", "http://localhost:1/a/b"),
            ("unix:/run/app.sock", "unix:/run/app.sock"),
            ("unix:/run/app.sock:/prefix", "unix:/run/app.sock:/prefix"),
            ("unix:/run/app.sock:/", "unix:/run/app.sock"),
        ] {
            assert_eq!(parse_addr(text, Protocol::Http).unwrap().to_string(), shown, "{text}");
        }
        for (text, shown) in [
            ("22", "tcp://localhost:22"),
            (":22", "tcp://localhost:22"),
            ("TCP://db:1", "tcp://db:1"),
            ("db:5432", "tcp://db:5432"),
            ("tcp://db:5432", "tcp://db:5432"),
            ("[::1]:5432", "tcp://[::1]:5432"),
            ("unix:/run/app.sock", "unix:/run/app.sock"),
        ] {
            assert_eq!(parse_addr(text, Protocol::Tcp).unwrap().to_string(), shown, "{text}");
        }
    }

    #[test]
    fn each_invalid_part_has_its_own_error() {
        for (protocol, text, message) in [
            (Protocol::Http, "invalid", "is not a service address"),
            (Protocol::Http, "", "is not a service address"),
            (Protocol::Http, ":", "is not a service address"),
            (Protocol::Http, "http://", "is not a service address"),
            (Protocol::Http, "host:0", "port"),
            (Protocol::Http, "host:70000", "port"),
            (Protocol::Http, "http://host:x", "port"),
            (Protocol::Http, "ftp://x", "\"ftp\" is not a supported scheme"),
            (Protocol::Http, "http://me:hunter2@x:1", "user and password"),
            (Protocol::Http, "h2c://me@x:1", "user and password"),
            (Protocol::Http, "http://x/path?a=b", "query"),
            (Protocol::Http, "http://x/path#a", "fragment"),
            (Protocol::Http, "http://unix:/run/app.sock", "without a scheme"),
            (Protocol::Http, "unix:app.sock", "absolute"),
            (Protocol::Http, "unix:", "absolute"),
            (Protocol::Http, "unix:/run/app.sock:prefix", "unix:/run/app.sock:/path"),
            (Protocol::Http, "unix:/run/app.sock:/a?b", "query"),
            (Protocol::Tcp, "http://host:1", "\"http\" is not a supported scheme"),
            (Protocol::Tcp, "host:1/path", "path"),
            (Protocol::Tcp, "me:hunter2@host:1", "user and password"),
            (Protocol::Tcp, "host", "is not a service address"),
            (Protocol::Tcp, "::1:5432", "is not a service address"),
            (Protocol::Tcp, "host:http", "port"),
            (Protocol::Tcp, "unix:run", "absolute"),
        ] {
            let refused = parse_addr(text, protocol).unwrap_err().to_string();
            assert!(refused.contains(message), "{text}: {refused}");
            assert!(!refused.contains("hunter2"), "{refused}");
        }
        let long = format!("unix:/{}", "a".repeat(200));
        assert!(parse_addr(&long, Protocol::Http).unwrap_err().to_string().contains("107"));
    }
}
