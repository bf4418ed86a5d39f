//! `proxy.trusted_proxies`: the peers that may report a client's address.

use std::net::IpAddr;
use std::slice;
use std::sync::Arc;

use piko_policy::Networks;
use piko_units::Invalid;

const LOOPBACK: [&str; 2] = ["127.0.0.0/8", "::1/128"];
const RFC_1918: [&str; 3] = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"];
/// Link-local, carrier-grade NAT and unique local networks (RFC 3927, 4291, 6598, 4193).
const OTHER_PRIVATE: [&str; 4] = ["169.254.0.0/16", "fe80::/10", "100.64.0.0/10", "fc00::/7"];

/// The proxies trusted to report a client's address: `proxy.trusted_proxies`.
#[derive(Debug, Clone, Default)]
pub struct TrustedProxies(Arc<Lists>);

#[derive(Debug, Default)]
struct Lists {
    trusted: Networks,
    /// The proxies whose report of an address can pass an allow list. If the list includes every default range, those
    /// are loopback and the entries that the operator has added. It is `None` for any other list, in which the operator
    /// has chosen all entries, so all of them vouch.
    vouching: Option<Networks>,
    /// Whether the list has all three ranges of RFC 1918, as the default and most copies of other proxies' defaults do.
    has_private_ranges: bool,
}

/// How many peers a list lets report an address that they may have made up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrustScope {
    /// It has only the proxies that the operator chose.
    Chosen,
    /// It has every private network.
    Private,
    /// It has the whole internet.
    Everyone,
}

impl TrustedProxies {
    /// Parses networks such as `10.0.0.0/8` and single addresses.
    ///
    /// # Errors
    /// Returns an error that names the invalid entry.
    pub fn parse(networks: &[String]) -> Result<TrustedProxies, Invalid> {
        let trusted = parse(networks)?;
        let mut vouching = None;
        if trusted.includes(&parse(&default_ranges())?) {
            vouching = Some(parse(&vouching_entries(networks)?)?);
        }
        let has_private_ranges = trusted.includes(&parse(&RFC_1918.map(str::to_owned))?);
        Ok(TrustedProxies(Arc::new(Lists { trusted, vouching, has_private_ranges })))
    }

    /// Returns whether `ip` is trusted. IPv4-mapped addresses (`::ffff:10.0.0.1`) are matched as IPv4.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.0.trusted.contains(ip)
    }

    /// Whether an address that `proxy` reports may admit a request. A private address alone proves nothing: it may belong
    /// to a client on the same network, or to a relay that passes on its clients' headers.
    pub(crate) fn vouches(&self, proxy: IpAddr) -> bool {
        self.0.vouching.as_ref().unwrap_or(&self.0.trusted).contains(proxy)
    }

    pub(crate) fn scope(&self) -> TrustScope {
        if self.0.trusted.is_universal() {
            TrustScope::Everyone
        } else if self.0.has_private_ranges {
            TrustScope::Private
        } else {
            TrustScope::Chosen
        }
    }
}

/// The default of `proxy.trusted_proxies`.
pub(super) fn default_ranges() -> Vec<String> {
    LOOPBACK.into_iter().chain(RFC_1918).chain(OTHER_PRIVATE).map(str::to_owned).collect()
}

/// Returns the entries other than the default's private ranges, however those are spelled.
fn vouching_entries(entries: &[String]) -> Result<Vec<String>, Invalid> {
    let mut private = Vec::new();
    for range in RFC_1918.into_iter().chain(OTHER_PRIVATE) {
        private.push(parse(&[range.to_owned()])?);
    }
    let mut vouching = Vec::new();
    for entry in entries {
        if !private.contains(&parse(slice::from_ref(entry))?) {
            vouching.push(entry.clone());
        }
    }
    Ok(vouching)
}

fn parse(networks: &[String]) -> Result<Networks, Invalid> {
    Networks::parse(networks).map_err(|message| Invalid::new("proxy.trusted_proxies", message))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn with_default(further: &[&str]) -> TrustedProxies {
        let further = further.iter().map(ToString::to_string);
        TrustedProxies::parse(&further.chain(default_ranges().into_iter().rev()).collect::<Vec<_>>()).unwrap()
    }

    fn vouches(list: &TrustedProxies, proxy: &str) -> bool {
        list.vouches(proxy.parse().unwrap())
    }

    #[test]
    fn only_loopback_and_further_entries_of_the_default_vouch() {
        let list = with_default(&["10.0.0.5", "198.51.100.0/24", "192.168.1.1/16"]);
        for proxy in ["127.0.0.9", "::1", "::ffff:127.0.0.1", "10.0.0.5", "198.51.100.7"] {
            assert!(vouches(&list, proxy), "{proxy}");
        }
        for proxy in ["10.0.0.6", "172.17.0.1", "192.168.1.1", "fd00::1", "100.64.0.1", "203.0.113.7"] {
            assert!(!vouches(&list, proxy), "{proxy}");
        }
        assert_eq!(list.scope(), TrustScope::Private);
    }

    #[test]
    fn every_entry_of_another_list_vouches() {
        let list = TrustedProxies::parse(&default_ranges()[1..]).unwrap();
        assert!(vouches(&list, "10.0.0.6"));
        assert!(!vouches(&list, "127.0.0.1"));
        assert_eq!(list.scope(), TrustScope::Private);
        assert_eq!(TrustedProxies::parse(&["10.0.0.0/8".to_owned()]).unwrap().scope(), TrustScope::Chosen);
        let everyone = with_default(&["0.0.0.0/0"]);
        assert!(vouches(&everyone, "10.0.0.6"));
        assert_eq!(everyone.scope(), TrustScope::Everyone);
    }
}
