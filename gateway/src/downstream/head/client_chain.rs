//! The chain of proxies that a request has passed, and the client at its end.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use http::header::{FORWARDED, HeaderName};
use piko_policy::ClientAddress;

use crate::config::TrustedProxies;

pub(super) const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// The maximum number of `X-Forwarded-For` entries to examine. No legitimate chain is longer.
const MAX_HOPS: usize = 64;

/// Walks `X-Forwarded-For` from right to left, up to the first untrusted address. If that one cannot be read, the
/// client is unknown: the proxy that reported it must not take its place in IP rules.
///
/// `proxy` is the sender of the PROXY protocol header that named `peer`, if there was one.
pub(super) fn resolve(
    headers: &HeaderMap,
    peer: IpAddr,
    proxy: Option<IpAddr>,
    trusted: &TrustedProxies,
) -> ClientAddress {
    let mut unvouched = Vec::new();
    if let Some(proxy) = proxy
        && !trusted.vouches(proxy)
    {
        unvouched.push(proxy.to_canonical());
    }

    let mut client = peer;
    for (hop, item) in entries(headers).enumerate() {
        if !trusted.contains(client) {
            break;
        }
        if !trusted.vouches(client) && !unvouched.contains(&client) {
            unvouched.push(client);
        }
        match address(item) {
            Some(reported) if hop < MAX_HOPS => client = reported,
            _ => return ClientAddress::default(),
        }
    }
    ClientAddress::reported(Some(client), unvouched)
}

/// Returns the client of a request that a node of release 0.3.0 or earlier relays, which has appended its own peer to
/// `X-Forwarded-For`.
pub(crate) fn relayed_client(headers: &HeaderMap, trusted: &TrustedProxies) -> ClientAddress {
    match entries(headers).next().and_then(address) {
        Some(peer) => resolve(headers, peer, None, trusted),
        None => ClientAddress::default(),
    }
}

/// Returns whether `X-Forwarded-For` has an entry.
pub(super) fn has_entries(headers: &HeaderMap) -> bool {
    entries(headers).next().is_some()
}

/// Returns whether `Forwarded` names anyone but `client`. Services parse that header loosely, so every `for=` counts,
/// even within another parameter.
pub(super) fn forwarded_disagrees(headers: &HeaderMap, client: Option<IpAddr>) -> bool {
    headers.get_all(FORWARDED).iter().any(|line| {
        let line = String::from_utf8_lossy(line.as_bytes()).to_ascii_lowercase().replace([' ', '\t'], "");
        line.split("for=").skip(1).any(|rest| {
            let node = rest.split([',', ';']).next().unwrap_or_default().trim_matches('"');
            client.is_none() || address(node.as_bytes()) != client
        })
    })
}

/// Returns the entries of `X-Forwarded-For`, nearest first. Empty ones do not count (RFC 9110, section 5.6.1.2).
fn entries(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(FOR).into_iter().rev();
    let items = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    items.filter(|item| !item.trim_ascii().is_empty())
}

/// Parses `192.0.2.1`, `192.0.2.1:80`, `2001:db8::1` or `[2001:db8::1]:80`.
fn address(item: &[u8]) -> Option<IpAddr> {
    let item = str::from_utf8(item).ok()?.trim();
    let with_port = || item.parse::<SocketAddr>().map(|address| address.ip());
    let in_brackets = || item.strip_prefix('[')?.strip_suffix(']')?.parse().ok();
    let address = item.parse().or_else(|_| with_port()).ok().or_else(in_brackets)?;
    Some(IpAddr::to_canonical(&address))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::config::ProxyConfig;

    fn reported(client: &str, unvouched: &[&str]) -> ClientAddress {
        ClientAddress::reported(client.parse().ok(), unvouched.iter().map(|ip| ip.parse().unwrap()).collect())
    }

    #[test]
    fn private_proxies_of_the_default_list_are_unvouched() {
        let trusted = TrustedProxies::parse(&ProxyConfig::default().trusted_proxies).unwrap();
        let client = |proxy: &str, peer: &str, chain: &str| {
            let headers = HeaderMap::from_iter([(FOR, chain.parse().unwrap())]);
            resolve(&headers, peer.parse().unwrap(), proxy.parse().ok(), &trusted)
        };
        assert_eq!(client("", "10.0.0.9", ""), reported("10.0.0.9", &[]));
        assert_eq!(client("", "127.0.0.1", "203.0.113.7"), reported("203.0.113.7", &[]));
        assert_eq!(client("", "10.0.0.9", "127.0.0.1"), reported("127.0.0.1", &["10.0.0.9"]));
        assert_eq!(client("", "127.0.0.1", "203.0.113.7, 10.0.0.9"), reported("203.0.113.7", &["10.0.0.9"]));
        assert_eq!(client("10.0.0.9", "203.0.113.7", "6.6.6.6"), reported("203.0.113.7", &["10.0.0.9"]));
        assert_eq!(client("127.0.0.1", "203.0.113.7", ""), reported("203.0.113.7", &[]));
    }

    #[test]
    fn forwarded_agrees_only_if_it_names_nobody_else() {
        let disagrees = |value: &str| {
            let headers = HeaderMap::from_iter([(FORWARDED, value.parse().unwrap())]);
            forwarded_disagrees(&headers, "2001:db8::7".parse().ok())
        };
        for value in ["proto=https;host=a", r#"For="[2001:db8::7]:80";proto=https"#] {
            assert!(!disagrees(value), "{value}");
        }
        for value in
            ["for=6.6.6.6", r#"for="[2001:db8::7]", FOR = 6.6.6.6"#, "host=for=6.6.6.6", "for=unknown"]
        {
            assert!(disagrees(value), "{value}");
        }
    }
}
