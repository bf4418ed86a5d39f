//! The upstreams of an agent that shuts down, which get requests only while their endpoints have no other.

use super::{ListenerOptions, Registration};
use crate::route::state::CandidateState;
use crate::route::upstream::{LAST_RESORT, Upstream};

impl Registration {
    /// Replaces the upstream with one of priority [`LAST_RESORT`]. The new one is added before the old one is
    /// withdrawn, so the route never lacks an upstream.
    pub(crate) fn demote(&mut self) {
        let old = &self.upstream;
        let options = ListenerOptions {
            priority: LAST_RESORT,
            policy: old.policy.clone(),
            claims: old.claims.clone(),
            ..ListenerOptions::default()
        };
        let upstream = Upstream::new(old.target.clone(), old.route.clone(), options);
        upstream.set_down(old.is_down());
        upstream.set_basic_auth(old.has_basic_auth());
        self.registry.change(&old.route, |all| all.push(upstream.clone()));
        *self = Registration { registry: self.registry.clone(), upstream };
    }

    /// Returns whether the route has a healthy upstream, on any node, that is not a last resort.
    pub(crate) fn has_replacement(&self) -> bool {
        let local = self.registry.lookup(self.route());
        let remote = self.registry.table.remote(self.route());
        let mut local = local.iter().flat_map(|all| all.iter());
        let mut remote = remote.iter().flat_map(|routes| routes.iter());
        local.any(|other| other.priority < LAST_RESORT && CandidateState::of(other) == CandidateState::Good)
            || remote.any(|peer| peer.listed.priority < LAST_RESORT && peer.listed.good() > 0)
    }
}
