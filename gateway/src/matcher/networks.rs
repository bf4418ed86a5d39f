//! Sets of IP networks.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

/// Disjoint networks in order, so that a lookup in a long block list is a binary search.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Networks(Vec<IpNet>);

impl Networks {
    /// Parses networks and single addresses. The error quotes the invalid one.
    pub(crate) fn parse(list: &[String]) -> Result<Networks, String> {
        let parse = |text: &String| {
            let network =
                text.parse().or_else(|_| text.parse().map(|ip: IpAddr| IpNet::from(ip.to_canonical())));
            network.map_err(|_| {
                format!("{text:?} is not a valid network; expected a value like 10.0.0.0/8 or fd00::/8")
            })
        };
        let mut networks = IpNet::aggregate(&list.iter().map(parse).collect::<Result<_, _>>()?);
        networks.sort_unstable_by_key(IpNet::network);
        Ok(Networks(networks))
    }

    pub(crate) fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        let after = self.0.partition_point(|network| network.network() <= ip);
        after.checked_sub(1).is_some_and(|at| self.0[at].contains(&ip))
    }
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
