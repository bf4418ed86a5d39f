//! The services that one tunnel's streams may reach.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::RwLock;

use crate::service::Service;

/// Services by endpoint, shared by a tunnel and its lanes. One with a policy is here only once the tunnel's node has
/// confirmed that it enforces the policy.
#[derive(Clone, Default)]
pub(crate) struct Services(Arc<RwLock<HashMap<String, Arc<Service>>>>);

impl Services {
    pub(crate) fn get(&self, endpoint: &str) -> Option<Arc<Service>> {
        self.0.read().get(endpoint).filter(|service| !service.removed.load(Relaxed)).cloned()
    }

    pub(crate) fn insert(&self, service: Arc<Service>) {
        self.0.write().insert(service.endpoint.to_string(), service);
    }

    pub(crate) fn remove(&self, endpoint: &str) {
        self.0.write().remove(endpoint);
    }
}
