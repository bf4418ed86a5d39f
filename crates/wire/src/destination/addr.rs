//! The address that a client names. It has one spelling, so a rule and a resolver cannot read it differently.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use http::{HeaderMap, HeaderValue};

use crate::headers::DESTINATION;
use crate::key::{LISTENER, RELAY_SEPARATOR, split_relayed};

/// Maximum length of a host name (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 253;
/// Maximum length of a DNS label (RFC 1035, section 2.3.4).
pub const MAX_LABEL: usize = 63;

/// The address that a client names: `HOST:PORT` for a TCP connection, or `PORT` for an HTTP request, whose listener has
/// one host.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DestinationAddr {
    /// The host, which is `None` for an HTTP request.
    pub host: Option<DestinationHost>,
    /// The port, which is never 0.
    pub port: u16,
}

/// The host of a [`DestinationAddr`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum DestinationHost {
    /// An IP address, which is never an IPv4-mapped one.
    Ip(IpAddr),
    /// A host name in lowercase, without a trailing dot. No resolver takes it for an IP address.
    Name(Box<str>),
}

/// The error for an invalid destination or list item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidDestination(pub(super) &'static str);

impl DestinationAddr {
    /// Splits a host of the form `PORT--NAME` into its destination and the rest. Returns `None` if it has another form.
    pub fn split_port_host(host: &str) -> Option<(Result<DestinationAddr, InvalidDestination>, &str)> {
        let (digits, name) = host.split_at(host.bytes().take_while(u8::is_ascii_digit).count());
        if digits.is_empty() {
            return None;
        }
        let name = name.strip_prefix("--")?;
        Some((parse_port(digits).map(|port| DestinationAddr { host: None, port }), name))
    }

    /// Reads [`DESTINATION`]. An invalid value counts as missing.
    pub fn of(headers: &HeaderMap) -> Option<DestinationAddr> {
        DestinationAddr::from_wire(headers.get(DESTINATION)?.to_str().ok()?).ok()
    }

    /// Appends [`DESTINATION`]. The caller must have removed any earlier value, since [`DestinationAddr::of`] reads the
    /// first.
    pub fn write(&self, headers: &mut HeaderMap) {
        if let Ok(value) = HeaderValue::try_from(self.to_string()) {
            headers.append(DESTINATION, value);
        }
    }

    /// Adds the destination to a stream for another node.
    pub fn write_relayed(&self, headers: &mut HeaderMap) {
        let listener = headers.remove(LISTENER);
        let listener = listener.as_ref().and_then(|listener| listener.to_str().ok()).unwrap_or_default();
        if let Ok(value) = HeaderValue::try_from(format!("{listener}{RELAY_SEPARATOR}{self}")) {
            headers.insert(LISTENER, value);
        }
    }

    /// Takes the destination out of another node's stream. [`DESTINATION`] is removed unread, since earlier nodes pass
    /// it on from clients.
    pub fn take_relayed(headers: &mut HeaderMap) -> Result<Option<DestinationAddr>, InvalidDestination> {
        headers.remove(DESTINATION);
        let listener = headers.get(LISTENER).and_then(|listener| listener.to_str().ok()).unwrap_or_default();
        let (endpoint, Some(destination)) = split_relayed(listener) else { return Ok(None) };
        let endpoint = HeaderValue::from_str(endpoint);
        let destination = DestinationAddr::from_wire(destination)?;
        headers.insert(LISTENER, endpoint.map_err(|_| InvalidDestination("has an invalid endpoint"))?);
        Ok(Some(destination))
    }

    /// Parses `PORT` or `HOST:PORT`.
    fn from_wire(text: &str) -> Result<DestinationAddr, InvalidDestination> {
        parse_port(text).map(|port| DestinationAddr { host: None, port }).or_else(|_| text.parse())
    }
}

impl FromStr for DestinationAddr {
    type Err = InvalidDestination;

    /// Parses `HOST:PORT`.
    fn from_str(text: &str) -> Result<DestinationAddr, InvalidDestination> {
        let (host, port) = split_port(text)?;
        Ok(DestinationAddr { host: Some(host.parse()?), port: parse_port(port)? })
    }
}

impl FromStr for DestinationHost {
    type Err = InvalidDestination;

    fn from_str(text: &str) -> Result<DestinationHost, InvalidDestination> {
        if let Some(inner) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            let ip: Ipv6Addr =
                inner.parse().map_err(|_| InvalidDestination("is not an IPv6 address without a zone"))?;
            return Ok(DestinationHost::Ip(ip.to_canonical()));
        }
        match text.parse::<Ipv4Addr>() {
            Ok(ip) => Ok(DestinationHost::Ip(ip.into())),
            Err(_) => parse_name(text).map(DestinationHost::Name),
        }
    }
}

pub(super) fn split_port(text: &str) -> Result<(&str, &str), InvalidDestination> {
    let parts = text.rsplit_once(':').filter(|(_, port)| !port.contains(']'));
    parts.ok_or(InvalidDestination("has no port; use a form like db.example.com:5432"))
}

pub(super) fn parse_name(text: &str) -> Result<Box<str>, InvalidDestination> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    if name.contains(':') {
        return Err(InvalidDestination("needs brackets around an IPv6 address, as in [fd00::1]:443"));
    }
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..=MAX_LABEL).contains(&label.len()) && label.bytes().all(is_allowed)
    };
    if name.len() > MAX_NAME || !name.split('.').all(is_label) {
        return Err(InvalidDestination("has an invalid host; use an IP address or an ASCII host name"));
    }
    // inet_aton(3), and so getaddrinfo, reads `2130706433`, `0177.0.0.1`, `127.1` and `0x7f.1` as addresses.
    let last = name.rsplit('.').next().unwrap_or_default();
    let is_hex = last.strip_prefix("0x").is_some_and(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()));
    if is_hex || last.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(InvalidDestination(
            "has an ambiguous IPv4 address; use four decimal numbers, as in 10.0.0.1",
        ));
    }
    Ok(name.into())
}

/// Parses a port in its one spelling, without a sign or leading zeros.
pub(super) fn parse_port(text: &str) -> Result<u16, InvalidDestination> {
    match text.parse() {
        Ok(port) if !text.starts_with(['0', '+']) => Ok(port),
        _ => Err(InvalidDestination("has an invalid port; use a number from 1 to 65535")),
    }
}

impl DestinationHost {
    /// The name or the IP address, without brackets.
    pub fn to_bare_string(&self) -> String {
        match self {
            DestinationHost::Ip(ip) => ip.to_string(),
            DestinationHost::Name(name) => name.to_string(),
        }
    }
}

impl fmt::Display for DestinationAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = self.port;
        match &self.host {
            None => write!(f, "{port}"),
            Some(DestinationHost::Ip(IpAddr::V6(ip))) => write!(f, "[{ip}]:{port}"),
            Some(DestinationHost::Ip(ip)) => write!(f, "{ip}:{port}"),
            Some(DestinationHost::Name(name)) => write!(f, "{name}:{port}"),
        }
    }
}
