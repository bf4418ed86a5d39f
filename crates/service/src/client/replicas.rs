//! Interchangeable instances of a service, and the order of failover among them.

use std::net::SocketAddr;
use std::sync::Arc;

/// One of a service's addresses.
#[derive(Debug, Clone)]
pub struct Replica {
    all: Arc<[SocketAddr]>,
    /// The position of this replica's own address, which is less than the length of `all`.
    index: usize,
}

/// The replica that a connection tries first.
#[derive(Clone, Copy)]
pub(super) enum FirstReplica {
    Own,
    /// The one after its own, which is then tried last.
    Next,
}

impl Replica {
    /// Returns one replica for each address.
    pub fn all(addrs: &[SocketAddr]) -> Vec<Replica> {
        let all: Arc<[SocketAddr]> = addrs.into();
        (0..all.len()).map(|index| Replica { all: all.clone(), index }).collect()
    }

    /// Returns this replica's own address.
    pub fn addr(&self) -> SocketAddr {
        self.all[self.index]
    }

    pub(super) fn has_others(&self) -> bool {
        self.all.len() > 1
    }

    /// Returns all addresses, in the order in which to try them.
    pub(super) fn in_order(&self, first: FirstReplica) -> Vec<SocketAddr> {
        let start = match first {
            FirstReplica::Own => self.index,
            FirstReplica::Next => self.index + 1,
        };
        self.all.iter().copied().cycle().skip(start).take(self.all.len()).collect()
    }
}
