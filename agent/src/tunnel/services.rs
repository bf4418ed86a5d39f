//! The services that one tunnel's streams may reach.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;
use piko_tunnel::liveness::lifecycle::SILENCE;
use tokio::time::Instant;

use crate::service::Service;

/// The services by endpoint, shared by a tunnel and its lanes. A stream reaches only a service whose policy the
/// tunnel's node has enforced on it. During a reload, that may be a replaced one.
#[derive(Clone, Default)]
pub(crate) struct Services(Arc<RwLock<HashMap<String, Vec<Version>>>>);

/// One listener of an endpoint. In an endpoint's list, the newest is last.
struct Version {
    id: u64,
    service: Arc<Service>,
    /// Whether a node that tags no streams has confirmed that it enforces the policy.
    is_confirmed: bool,
}

impl Services {
    /// Returns the service that a stream for `endpoint` may reach.
    ///
    /// `tag` returns the ID of the listener whose policy the stream has passed. It returns `None` if that listener has
    /// no policy, or if the node is of release 0.3.0.
    ///
    /// `silence_end` returns when the last silence on the stream's connection ended. An outage does not extend the life
    /// of a replaced listener, although the node still routes by it.
    pub(crate) fn get(
        &self,
        endpoint: &str,
        tag: impl FnOnce() -> Option<u64>,
        silence_end: impl Fn() -> Instant,
    ) -> Option<Arc<Service>> {
        let is_live = |version: &&Version| {
            !version.service.is_gone()
                && version.service.replaced_at.get().is_none_or(|at| silence_end() < *at + SILENCE)
        };
        let all = self.0.read();
        let versions = all.get(endpoint)?;
        let newest = versions.last().filter(is_live)?;
        if newest.service.policy.is_none() {
            return Some(newest.service.current());
        }

        let mut live = versions.iter().rev().filter(is_live);
        let found = match tag() {
            Some(id) => {
                let passed = versions.iter().find(|version| version.id == id)?;
                live.find(|version| version.id == id || version.service.policy == passed.service.policy)
            }
            None => {
                let unguarded = live.clone().find(|version| version.service.policy.is_none());
                unguarded.or_else(|| live.find(|version| version.is_confirmed))
            }
        };
        found.map(|version| version.service.current())
    }

    /// Adds a listener, in front of any that it replaces.
    pub(crate) fn insert(&self, id: u64, service: Arc<Service>) {
        let mut all = self.0.write();
        let versions = all.entry(service.endpoint.to_string()).or_insert_with(|| Vec::with_capacity(1));
        versions.push(Version { id, service, is_confirmed: false });
    }

    /// Records that a node that tags no streams enforces this listener's policy.
    pub(crate) fn confirm(&self, endpoint: &str, id: u64) {
        let mut all = self.0.write();
        if let Some(version) = all.get_mut(endpoint).into_iter().flatten().find(|version| version.id == id) {
            version.is_confirmed = true;
        }
    }

    pub(crate) fn remove(&self, endpoint: &str) {
        self.0.write().remove(endpoint);
    }

    /// Keeps only the newest listener of each endpoint.
    pub(crate) fn drop_replaced(&self) {
        for versions in self.0.write().values_mut() {
            versions.drain(..versions.len().saturating_sub(1));
        }
    }
}
