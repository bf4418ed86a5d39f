//! The unit that per-client limits count.

use std::net::{IpAddr, Ipv6Addr};

/// Returns the key under which a client is counted. That is the address itself for IPv4, even if it is mapped to IPv6,
/// and the /64 for IPv6, which is the smallest allocation to one customer.
pub fn client_prefix(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}
