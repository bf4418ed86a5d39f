//! Per-address connection limit, so that one public address cannot fill a port.

use std::collections::HashMap;
use std::net::IpAddr;

use parking_lot::Mutex;

use crate::client_prefix;

/// Number of table shards, to reduce lock contention between workers.
const SHARDS: usize = 16;

/// Connection counts by [`limit_key`].
pub(super) struct PerAddress {
    /// The fraction of a port that one address may use, or `None` for no limit.
    share: Option<f64>,
    taken: [Mutex<HashMap<IpAddr, usize>>; SHARDS],
}

impl PerAddress {
    /// Limits each address to the fraction `share` (0 to 1) of a port's connections.
    pub(super) fn new(share: f64) -> PerAddress {
        PerAddress { share: (share < 1.0).then_some(share), taken: Default::default() }
    }

    /// Counts a new connection from `address` to a port that takes `capacity`.
    ///
    /// Returns the key to pass to [`PerAddress::release`], which is `None` for an exempt address. Fails if the address
    /// is at its limit.
    pub(super) fn take(&self, address: IpAddr, capacity: usize) -> Result<Option<IpAddr>, ()> {
        let Some(share) = self.share else { return Ok(None) };
        let Some(address) = limit_key(address) else { return Ok(None) };
        // However small the port, an address gets one connection.
        let max = ((capacity as f64 * share) as usize).max(1);
        let mut taken = self.taken[shard(address)].lock();
        let count = taken.entry(address).or_default();
        if *count >= max {
            return Err(());
        }
        *count += 1;
        Ok(Some(address))
    }

    /// Uncounts a connection, given the key that [`PerAddress::take`] returned for it.
    pub(super) fn release(&self, address: Option<IpAddr>) {
        let Some(address) = address else { return };
        let mut taken = self.taken[shard(address)].lock();
        if let Some(count) = taken.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                taken.remove(&address);
            }
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.taken.iter().all(|shard| shard.lock().is_empty())
    }
}

fn shard(address: IpAddr) -> usize {
    let last = match address {
        IpAddr::V4(v4) => v4.octets()[3],
        // The key is a /64 prefix, so this is its last byte that can be nonzero.
        IpAddr::V6(v6) => v6.octets()[7],
    };
    usize::from(last) % SHARDS
}

/// Returns the key that a connection counts against: the [`client_prefix`] of a public address. Returns `None` for
/// loopback, private, link-local and carrier-grade NAT addresses.
pub(super) fn limit_key(address: IpAddr) -> Option<IpAddr> {
    let is_internal = match address.to_canonical() {
        IpAddr::V4(v4) => {
            // Carrier-grade NAT uses 100.64.0.0/10 (RFC 6598).
            let is_carrier_nat = v4.octets()[0] == 100 && v4.octets()[1] & 0xc0 == 64;
            v4.is_loopback() || v4.is_private() || v4.is_link_local() || is_carrier_nat
        }
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local(),
    };
    (!is_internal).then(|| client_prefix(address))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn ipv6_addresses_are_grouped_by_prefix() {
        let key = |text: &str| limit_key(text.parse().unwrap());
        assert_eq!(key("2001:db8:1:2::1"), key("2001:db8:1:2:ffff::9"));
        assert_ne!(key("2001:db8:1:2::1"), key("2001:db8:1:3::1"));
        for private in ["::1", "fd00::1", "fe80::1", "127.0.0.1", "192.168.1.1", "100.64.0.1", "169.254.1.1"]
        {
            assert_eq!(key(private), None, "{private}");
        }
        assert_eq!(key("100.128.0.1"), Some("100.128.0.1".parse().unwrap()));
    }
}
