//! Whether a node has tenants, and their shares of its ports.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use piko_policy::share::{Shares, Tenant};

#[derive(Default)]
pub(crate) struct Tenancy {
    has_tenants: AtomicBool,
    /// The connections to the proxy port that have a request in flight. A full port evicts the others.
    pub(crate) proxy_port: Shares,
    pub(crate) public_ports: Shares,
    pub(crate) upstream_port: Shares,
}

impl Tenancy {
    /// Records that there is a named tenant.
    pub(crate) fn enable(&self) {
        self.has_tenants.store(true, Relaxed);
    }

    /// The tenant whose shares apply, or `None` while the default tenant is the only one. Some are named only by tokens,
    /// so the first to come here counts like one in the configuration.
    pub(crate) fn share_of<'t>(&self, tenant: &'t Tenant) -> Option<&'t Tenant> {
        if !self.has_tenants.load(Relaxed) {
            tenant.as_ref()?;
            self.enable();
        }
        Some(tenant)
    }
}
