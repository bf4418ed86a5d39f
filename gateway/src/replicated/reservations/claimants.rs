//! The endpoints whose listeners on one node differ in their hosts or ports, as nodes tell each other.

use std::collections::{HashMap, HashSet};

use piko_wire::EndpointKey;

use super::claim::Claim;
use crate::names::{EndpointClaims, NodeClaims, Resource, ResourceKind};

/// The number of this node's listeners that have asked for a host, or for a port, by endpoint.
#[derive(Default)]
pub(super) struct Claimants(HashMap<(EndpointKey, ResourceKind), usize>);

impl Claimants {
    /// Counts a listener.
    pub(super) fn add<'a>(&mut self, endpoint: &EndpointKey, resources: impl Iterator<Item = &'a Resource>) {
        for kind in kinds(resources) {
            *self.0.entry((endpoint.clone(), kind)).or_default() += 1;
        }
    }

    /// Undoes [`Claimants::add`].
    pub(super) fn remove<'a>(
        &mut self,
        endpoint: &EndpointKey,
        resources: impl Iterator<Item = &'a Resource>,
    ) {
        for kind in kinds(resources) {
            let key = (endpoint.clone(), kind);
            let Some(count) = self.0.get_mut(&key) else { continue };
            *count -= 1;
            if *count == 0 {
                self.0.remove(&key);
            }
        }
    }

    /// The endpoints for which the node's active claims do not tell what each listener serves. Either a listener lacks one
    /// of them, or the listeners have asked only for what the configuration assigns. `held` has each claim with the number
    /// of its listeners.
    pub(super) fn mixed_endpoints<'a>(
        &self,
        held: impl Iterator<Item = (&'a Claim, usize)>,
    ) -> HashSet<&EndpointKey> {
        let mut fewest = HashMap::new();
        for (claim, listeners) in held.filter(|(_, listeners)| *listeners > 0) {
            let count = fewest.entry((&claim.endpoint, claim.resource.kind())).or_insert(listeners);
            *count = listeners.min(*count);
        }
        let mixed =
            self.0.iter().filter(|((endpoint, kind), all)| fewest.get(&(endpoint, *kind)) != Some(*all));
        mixed.map(|((endpoint, _), _)| endpoint).collect()
    }
}

fn kinds<'a>(resources: impl Iterator<Item = &'a Resource>) -> HashSet<ResourceKind> {
    resources.map(Resource::kind).collect()
}

/// Groups another node's active claims by endpoint.
pub(super) fn by_endpoint(claims: &[Claim], mixed: Vec<EndpointKey>) -> NodeClaims {
    let mut grouped = HashMap::<_, Vec<_>>::new();
    for claim in claims.iter().filter(|claim| claim.active) {
        grouped.entry(&claim.endpoint).or_default().push(claim.resource.clone());
    }
    let mut all = NodeClaims::new();
    for (endpoint, resources) in grouped {
        all.insert(
            endpoint.clone(),
            EndpointClaims { active: resources.into_iter().collect(), is_mixed: false },
        );
    }
    for endpoint in mixed {
        all.entry(endpoint).or_default().is_mixed = true;
    }
    all
}
