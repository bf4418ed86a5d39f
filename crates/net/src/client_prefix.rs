//! The unit that per-client limits count.

use std::net::{IpAddr, Ipv6Addr};

/// Returns an IPv4 address itself, also if it is mapped, and the /64 of an IPv6 address, which is the smallest
/// allocation to one customer.
pub fn client_prefix(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}
