//! URLs of nodes, proxies and services.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// Characters that users type in URLs although they must be percent-encoded (RFC 3986, section 2).
const TO_ENCODE: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// Characters to encode in the userinfo, which ends at an `@`.
const IN_USER: &AsciiSet = &TO_ENCODE.add(b'@');

/// A URL of the form `scheme://host:port/path`. It always has a scheme and a host, and may hold parts that are never
/// sent, such as credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct ServerUrl(Uri);

/// The error for an invalid server URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a URL with a valid scheme, host and port")]
pub struct NoServer;

impl FromStr for ServerUrl {
    type Err = NoServer;

    fn from_str(text: &str) -> Result<Self, NoServer> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(NoServer)?;
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        // Split at the last `@`, since a password may contain one.
        let (user, host_port) = match authority.rsplit_once('@') {
            Some((user, host_port)) => (format!("{}@", utf8_percent_encode(user, IN_USER)), host_port),
            None => (String::new(), authority),
        };
        let host_port = ascii(host_port).ok_or(NoServer)?;
        let path = utf8_percent_encode(path, TO_ENCODE);
        let uri: Uri = format!("{scheme}://{user}{host_port}{path}").parse().map_err(|_| NoServer)?;
        let host = uri.host().filter(|host| !host.is_empty()).ok_or(NoServer)?;
        // `Uri` does not validate the port or a bracketed host.
        let port = host_port.strip_prefix(host).ok_or(NoServer)?;
        let has_port = uri.port_u16().is_some_and(|port| port > 0);
        let is_host =
            host.strip_prefix('[').is_none_or(|ip| ip.trim_end_matches(']').parse::<Ipv6Addr>().is_ok());
        if is_host && (has_port || matches!(port, "" | ":")) { Ok(ServerUrl(uri)) } else { Err(NoServer) }
    }
}

/// Converts a host and port to lowercase ASCII, encoding internationalized names (RFC 5891).
fn ascii(host_port: &str) -> Option<String> {
    #[cfg(feature = "idn")]
    return idna::domain_to_ascii(host_port).ok();
    #[cfg(not(feature = "idn"))]
    host_port.is_ascii().then(|| host_port.to_ascii_lowercase())
}

impl ServerUrl {
    /// Returns the scheme, in lowercase.
    pub fn scheme(&self) -> &str {
        self.0.scheme_str().unwrap_or_default()
    }

    /// Returns the host name or IP address, without IPv6 brackets.
    pub fn host(&self) -> &str {
        self.0.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    /// Returns the port, or the scheme's default: 443 for `https`, otherwise 80.
    pub fn port(&self) -> u16 {
        self.0.port_u16().unwrap_or_else(|| self.default_port())
    }

    fn default_port(&self) -> u16 {
        if self.scheme() == "https" { 443 } else { 80 }
    }

    /// Returns the `Host` value, without a default port.
    pub fn authority(&self) -> String {
        let host = self.0.host().unwrap_or_default();
        if self.port() == self.default_port() { host.to_owned() } else { format!("{host}:{}", self.port()) }
    }

    /// Returns the path, without a trailing slash.
    pub fn path(&self) -> &str {
        self.0.path().trim_end_matches('/')
    }

    /// Whether the URL contains a user or password.
    pub fn has_user(&self) -> bool {
        self.0.authority().is_some_and(|authority| authority.as_str().contains('@'))
    }

    /// Whether traffic crosses the network unencrypted: the scheme is `http` and the host is not loopback.
    pub fn is_in_clear(&self) -> bool {
        self.scheme() == "http" && !is_loopback(self.host())
    }

    /// Returns the underlying URI.
    pub fn uri(&self) -> &Uri {
        &self.0
    }
}

impl fmt::Display for ServerUrl {
    /// Redacts credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&shown(&self.0.to_string()))
    }
}

impl fmt::Debug for ServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Whether a host is a loopback address or a `localhost` name.
pub(crate) fn is_loopback(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.is_loopback(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}

/// Redacts the credentials in a URL for logs and errors. Accepts malformed input, and errs on the side of hiding too
/// much.
pub(crate) fn shown(url: &str) -> String {
    let (scheme, rest) = match url.split_once("://") {
        Some((scheme, rest)) => (format!("{scheme}://"), rest),
        None => (String::new(), url),
    };
    // Split at the last `@`, since a password may contain one.
    match rest.rsplit_once('@') {
        Some((_, rest)) => format!("{scheme}***@{rest}"),
        None => url.to_owned(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_leniently() {
        for (text, host, port, authority, path) in [
            ("http://localhost:8001", "localhost", 8001, "localhost:8001", ""),
            ("https://Piko.Example/", "piko.example", 443, "piko.example", ""),
            ("HTTPS://piko.example:443/a/b/", "piko.example", 443, "piko.example", "/a/b"),
            ("https://piko.example:80", "piko.example", 80, "piko.example:80", ""),
            ("http://[::1]:8001/a", "::1", 8001, "[::1]:8001", "/a"),
            ("http://me:p@ss^w rd@host:", "host", 80, "host", ""),
            ("http://host/b\u{fc}cher und mehr", "host", 80, "host", "/b%C3%BCcher%20und%20mehr"),
        ] {
            let url: ServerUrl = text.parse().unwrap();
            assert_eq!((url.host(), url.port(), url.path()), (host, port, path), "{text}");
            assert_eq!(url.authority(), authority, "{text}");
            assert_eq!(url.has_user(), text.contains("me:"), "{text}");
        }
        for invalid in [
            "",
            "localhost:8001",
            "http://",
            "http://:80",
            "http://host:0",
            "http://host:70000",
            "http://host:x",
            "http://[host]:1",
            "http://a b/",
            "javascript:alert(1)",
            "ht tp://host",
        ] {
            assert_eq!(invalid.parse::<ServerUrl>(), Err(NoServer), "{invalid}");
        }
    }

    #[test]
    #[cfg(feature = "idn")]
    fn internationalized_names_are_encoded() {
        let url: ServerUrl = "https://b\u{fc}cher.example:8001/a".parse().unwrap();
        assert_eq!(url.authority(), "xn--bcher-kva.example:8001");
    }

    #[test]
    fn credentials_are_redacted() {
        for (url, message) in [
            ("http://host:8001/a", "http://host:8001/a"),
            ("http://user:hunter2@host:8001/", "http://***@host:8001/"),
            ("https://hunter2@host", "https://***@host"),
            ("http://user:hun/ter2@host", "http://***@host"),
            ("user:hunter2@host:8001", "***@host:8001"),
            ("htps:/user:hunter2@host", "***@host"),
        ] {
            assert_eq!(shown(url), message);
        }
    }
}
