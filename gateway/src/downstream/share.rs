//! A connection's part of its tenant's share of the proxy port.

use std::sync::{Arc, Weak};

use http::Version;
use parking_lot::Mutex;
use piko_net::limiter::{ConnState, StateHandle};
use piko_policy::share::{Share, Shares, Tenant};

/// A connection has no tenant of its own. While it has requests in flight, it counts once, for the tenant of the first.
pub(crate) struct ConnectionShare {
    port: StateHandle,
    held: Mutex<Weak<Share>>,
}

impl ConnectionShare {
    pub(super) fn new(port: StateHandle) -> ConnectionShare {
        ConnectionShare { port, held: Mutex::default() }
    }

    /// Returns the guard for one request, unless the tenant has used up its share.
    pub(crate) fn acquire(&self, shares: &Shares, tenant: &Tenant, version: Version) -> Option<Arc<Share>> {
        let held = &mut *self.held.lock();
        held.upgrade().or_else(|| {
            let Some(share) = shares.try_acquire(tenant, self.port.max_connections()).map(Arc::new) else {
                // It drains and lingers before it closes, and a full port must be able to evict it meanwhile.
                if version < Version::HTTP_2 {
                    self.port.set(ConnState::Closing);
                }
                return None;
            };
            *held = Arc::downgrade(&share);
            Some(share)
        })
    }
}
