//! The address of an HTTP request's client.
//!
//! A node appends the address of its own peer to `X-Forwarded-For`, so the last entry is the only one that no client
//! can choose. `X-Real-IP` is of no use here: a node leaves it as a trusted proxy sent it, and many proxies pass on the
//! client's.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use http::HeaderMap;
use ipnet::IpNet;
use piko_units::Invalid;

/// The maximum number of `X-Forwarded-For` entries to examine, as on a node.
const MAX_HOPS: usize = 64;

/// The address of a request's client, in the extensions of every request that
/// [`Handle::serve`](crate::Handle::serve) passes to a service.
///
/// The port is 0 if it is unknown, as it is for HTTP. The address is `0.0.0.0` if the node reported none. Behind a load
/// balancer, see [`Builder::trusted_proxies`](crate::Builder::trusted_proxies).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClientAddr(pub SocketAddr);

impl ClientAddr {
    pub(crate) fn or_unspecified(addr: Option<SocketAddr>) -> ClientAddr {
        ClientAddr(addr.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into()))
    }

    /// Returns the client's IP address, without the port.
    pub fn ip(&self) -> IpAddr {
        self.0.ip()
    }
}

impl From<ClientAddr> for SocketAddr {
    fn from(client: ClientAddr) -> SocketAddr {
        client.0
    }
}

impl fmt::Display for ClientAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The proxies in front of the nodes whose `X-Forwarded-For` entries are believed.
#[derive(Debug, Clone, Default)]
pub(crate) struct TrustedProxies(Arc<[IpNet]>);

impl TrustedProxies {
    pub(crate) fn parse(ranges: &[String]) -> Result<TrustedProxies, Invalid> {
        let parse = |(i, text): (usize, &String)| {
            text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).map_err(|_| {
                let message =
                    format!("{text:?} is not an IP address or a CIDR range; use a form like 10.0.0.0/8");
                Invalid::new(format!("trusted_proxies[{i}]"), message)
            })
        };
        ranges.iter().enumerate().map(parse).collect::<Result<_, _>>().map(TrustedProxies)
    }

    /// Returns the client's address, by walking `X-Forwarded-For` from right to left up to the first untrusted address.
    pub(crate) fn client(&self, headers: &HeaderMap) -> Option<SocketAddr> {
        // The node folds the header into one line. It is read as bytes, since only its end needs to be valid text.
        let line = headers.get_all("x-forwarded-for").into_iter().next_back()?;
        let mut client = None;
        for ip in line.as_bytes().rsplit(|byte| *byte == b',').take(MAX_HOPS).map_while(address) {
            client = Some(SocketAddr::new(ip, 0));
            if !self.0.iter().any(|range| range.contains(&ip)) {
                break;
            }
        }
        client
    }
}

/// Parses an entry of `X-Forwarded-For`, such as `192.0.2.1`, `192.0.2.1:80`, `2001:db8::1`, `[2001:db8::1]` or
/// `[2001:db8::1]:80`.
pub(crate) fn address(item: &[u8]) -> Option<IpAddr> {
    let item = str::from_utf8(item.trim_ascii()).ok()?;
    let with_port = |_| item.parse::<SocketAddr>().map(|addr| addr.ip());
    item.trim_matches(['[', ']']).parse().or_else(with_port).ok().map(|ip| ip.to_canonical())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn client(trusted: &[&str], forwarded_for: &[u8]) -> Option<String> {
        let trusted: Vec<_> = trusted.iter().map(ToString::to_string).collect();
        let mut headers = HeaderMap::new();
        headers.insert("x-forwarded-for", HeaderValue::from_bytes(forwarded_for).unwrap());
        headers.insert("x-real-ip", HeaderValue::from_static("6.6.6.6"));
        TrustedProxies::parse(&trusted).unwrap().client(&headers).map(|addr| addr.ip().to_string())
    }

    #[test]
    fn only_entries_of_the_node_and_of_trusted_proxies_count() {
        assert_eq!(client(&[], b"6.6.6.6, 192.0.2.1, 10.0.0.1").unwrap(), "10.0.0.1");
        assert_eq!(client(&["10.0.0.0/8"], b"6.6.6.6, 192.0.2.1:80, 10.0.0.1").unwrap(), "192.0.2.1");
        assert_eq!(client(&["10.0.0.1"], b"\xff, [2001:db8::1], 10.0.0.1").unwrap(), "2001:db8::1");
        assert_eq!(client(&["10.0.0.1"], b"6.6.6.6, unknown, 10.0.0.1").unwrap(), "10.0.0.1");
        assert_eq!(client(&[], b"6.6.6.6, unknown"), None);
    }

    #[test]
    fn an_invalid_range_is_named() {
        let invalid = TrustedProxies::parse(&["::1".into(), "10.0.0.0/33".into()]).unwrap_err();
        assert_eq!(invalid.key, "trusted_proxies[1]");
    }
}
