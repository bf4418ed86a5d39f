//! Interchangeable instances of a service, and the order of failover among them.

use std::net::SocketAddr;
use std::sync::Arc;

/// One of a service's addresses.
#[derive(Debug, Clone)]
pub struct Replica {
    all: Arc<[SocketAddr]>,
    /// Less than the length of `all`.
    index: usize,
}

impl Replica {
    /// One replica for each address.
    pub fn all(addrs: &[SocketAddr]) -> Vec<Replica> {
        let all: Arc<[SocketAddr]> = addrs.into();
        (0..all.len()).map(|index| Replica { all: all.clone(), index }).collect()
    }

    /// Its own address.
    pub fn addr(&self) -> SocketAddr {
        self.all[self.index]
    }

    pub(super) fn has_others(&self) -> bool {
        self.all.len() > 1
    }

    /// All addresses, beginning `skip` positions after its own.
    pub(super) fn in_order(&self, skip: usize) -> Vec<SocketAddr> {
        self.all.iter().copied().cycle().skip(self.index + skip).take(self.all.len()).collect()
    }
}
