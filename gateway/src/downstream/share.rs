//! A connection's part of its tenant's share of the proxy port.

use std::sync::{Arc, Weak};

use http::Version;
use parking_lot::Mutex;
use piko_net::limiter::{ConnState, StateHandle};
use piko_policy::share::{Share, Shares, Tenant};

/// A connection has no tenant of its own. While it has requests in flight, it counts once, for the tenant of the first.
pub(crate) struct ConnectionShare {
    port: StateHandle,
    /// The share that the requests in flight hold together. The last one to end releases it.
    held: Mutex<Weak<Share>>,
}

impl ConnectionShare {
    pub(super) fn new(port: StateHandle) -> ConnectionShare {
        ConnectionShare { port, held: Mutex::default() }
    }

    /// Returns the guard for one request, unless the tenant has used up its share.
    pub(crate) fn acquire(&self, shares: &Shares, tenant: &Tenant, version: Version) -> Option<Arc<Share>> {
        let held = &mut *self.held.lock();
        if let Some(share) = held.upgrade() {
            return Some(share);
        }

        let Some(share) = shares.try_acquire(tenant, self.port.max_connections()) else {
            // An HTTP/1 connection drains and lingers before it closes, and a full port must be able to evict it
            // meanwhile.
            if version < Version::HTTP_2 {
                self.port.set(ConnState::Closing);
            }
            return None;
        };
        let share = Arc::new(share);
        *held = Arc::downgrade(&share);
        Some(share)
    }
}
