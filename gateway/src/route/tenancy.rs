//! The tenants' shares of a node's ports, which apply once the node has a named tenant.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use piko_policy::share::{Shares, Tenant};

#[derive(Default)]
pub(crate) struct Tenancy {
    has_tenants: AtomicBool,
    /// The shares of the proxy port. Only connections with a request in flight count, since a full port evicts the
    /// others.
    pub(crate) proxy_port: Shares,
    pub(crate) public_ports: Shares,
    pub(crate) upstream_port: Shares,
}

impl Tenancy {
    /// Records that there is a named tenant.
    pub(crate) fn enable(&self) {
        self.has_tenants.store(true, Relaxed);
    }

    /// Returns the tenant whose shares apply, or `None` while the default tenant is the only one. Some tenants are
    /// named only by tokens, so the first named tenant that is passed here enables shares, as one in the configuration
    /// does.
    pub(crate) fn share_of<'t>(&self, tenant: &'t Tenant) -> Option<&'t Tenant> {
        if self.has_tenants.load(Relaxed) {
            return Some(tenant);
        }
        if tenant.is_some() {
            self.enable();
            return Some(tenant);
        }
        None
    }
}
