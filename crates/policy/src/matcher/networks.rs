//! Sets of IP networks.

use std::fmt;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

/// Disjoint networks in order, so that a lookup in a long block list is a binary search.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Networks(Vec<IpNet>);

impl Networks {
    /// Parses networks and single addresses. The error quotes the invalid one.
    pub fn parse(list: &[String]) -> Result<Networks, String> {
        let parse = |text: &String| {
            let network = text.parse().or_else(|_| text.parse().map(|ip: IpAddr| IpNet::from(ip)));
            network.map(unmapped).map_err(|_| {
                format!("{text:?} is not a valid network; expected a value like 10.0.0.0/8 or fd00::/8")
            })
        };
        let mut networks = IpNet::aggregate(&list.iter().map(parse).collect::<Result<_, _>>()?);
        networks.sort_unstable_by_key(IpNet::network);
        Ok(Networks(networks))
    }

    /// The networks, in the same form for every spelling of the list.
    pub(crate) fn canonical(&self) -> Vec<String> {
        self.0.iter().map(IpNet::to_string).collect()
    }

    /// Whether the set has all of IPv4, or all of the global IPv6 addresses.
    pub fn is_universal(&self) -> bool {
        // 2000::/3 has every global unicast address (RFC 3587).
        let global = IpAddr::from([0x2000_u16, 0, 0, 0, 0, 0, 0, 0]);
        self.0.iter().any(|net| net.prefix_len() == 0 || (net.prefix_len() <= 3 && net.contains(&global)))
    }

    /// Whether the set has every address of `other`.
    pub fn includes(&self, other: &Networks) -> bool {
        other.0.iter().all(|inner| self.0.iter().any(|outer| outer.contains(inner)))
    }

    /// Whether any network has the address. An IPv4-mapped address is matched as IPv4.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        let after = self.0.partition_point(|network| network.network() <= ip);
        after.checked_sub(1).is_some_and(|at| self.0[at].contains(&ip))
    }
}

/// Converts a network within `::ffff:0:0/96` to IPv4, as addresses are (RFC 4291, section 2.5.5.2).
fn unmapped(network: IpNet) -> IpNet {
    let IpNet::V6(v6) = network else { return network };
    let v4 = || Ipv4Net::new(v6.addr().to_ipv4_mapped()?, v6.prefix_len().checked_sub(96)?).ok();
    v4().map_or(network, IpNet::V4)
}

impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN: usize = 4;
        let shown: Vec<_> = self.0.iter().take(SHOWN).map(IpNet::to_string).collect();
        f.write_str(&shown.join(", "))?;
        if self.0.len() > SHOWN { write!(f, " and {} more", self.0.len() - SHOWN) } else { Ok(()) }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn mapped_networks_match_ipv4_clients() {
        let networks = Networks::parse(&["::ffff:10.0.0.0/104".into(), "::ffff:c000:207".into()]).unwrap();
        assert_eq!(networks.to_string(), "10.0.0.0/8, 192.0.2.7/32");
        assert!(networks.contains("10.1.2.3".parse().unwrap()));
    }

    #[test]
    fn overlapping_networks_of_both_families() {
        let list = ["10.1.2.3/8", "10.5.0.0/16", "fd00::/8", "192.0.2.7"].map(String::from);
        let networks = Networks::parse(&list).unwrap();
        for ip in ["10.0.0.0", "10.200.0.1", "::ffff:10.5.0.1", "fd12::1", "192.0.2.7"] {
            assert!(networks.contains(ip.parse().unwrap()), "{ip}");
        }
        for ip in ["9.255.255.255", "11.0.0.0", "192.0.2.8", "::1", "fe00::"] {
            assert!(!networks.contains(ip.parse().unwrap()), "{ip}");
        }
    }
}
