//! The record of which namespace holds each host, public port and chosen endpoint.
//!
//! The age of objects cannot decide that, since an old object can be edited to name another's host. Nor can a replica's
//! memory, which another replica does not share. So the record is a ConfigMap, which changes by compare-and-swap.

use std::collections::{BTreeMap, HashMap, HashSet};

use k8s_openapi::api::core::v1::ConfigMap;
use piko_agent::discovery::Claim;

use crate::plan::{Object, Plan, Planned};

/// Maximum size of the record, in bytes. A ConfigMap holds 1 MiB.
pub(crate) const MAX_SIZE: usize = 1_000_000;
/// Maximum listeners of a namespace: a quarter of an agent's. Otherwise one old Ingress with many hosts could displace
/// the listeners of all other namespaces.
pub(crate) const MAX_NAMESPACE_LISTENERS: usize = 2_500;
/// Maximum size of a namespace's part of the record, for the same reason.
const MAX_NAMESPACE_SIZE: usize = MAX_SIZE / 4;
const KEY: &str = "claims";

/// The `NAMESPACE/NAME` of each claim's holder. Stored as lines such as `host shop.example.org shop/web`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Claims(BTreeMap<String, String>);

/// What one namespace has.
#[derive(Default)]
struct Usage {
    listeners: usize,
    /// Its bytes in the record.
    size: usize,
}

impl Usage {
    /// The limit that another listener would exceed, whose claims add `growth` bytes.
    fn excess(&self, growth: usize) -> Option<String> {
        if self.listeners >= MAX_NAMESPACE_LISTENERS {
            return Some(format!("the namespace exceeds the limit of {MAX_NAMESPACE_LISTENERS} listeners"));
        }
        (growth > 0 && self.size + growth > MAX_NAMESPACE_SIZE)
            .then(|| format!("the namespace's hosts and ports exceed {} kB", MAX_NAMESPACE_SIZE / 1000))
    }
}

impl Claims {
    pub(crate) fn read(map: &ConfigMap) -> Claims {
        let lines = map.data.iter().filter_map(|data| data.get(KEY)).flat_map(|text| text.lines());
        let pairs = lines.filter_map(|line| line.rsplit_once(' '));
        Claims(pairs.map(|(claim, holder)| (claim.to_owned(), holder.to_owned())).collect())
    }

    pub(crate) fn to_data(&self) -> BTreeMap<String, String> {
        let text = self.0.iter().map(|(claim, holder)| format!("{claim} {holder}\n")).collect();
        BTreeMap::from([(KEY.to_owned(), text)])
    }

    /// Removes the listeners that want what another namespace holds, and returns the record for the others. It grows to
    /// at most `max_size` bytes; a listener that would exceed that is refused with `when_full`.
    pub(crate) fn assign(&self, plan: &mut Plan, max_size: usize, when_full: &str) -> Claims {
        let mut next = self.still_wanted(plan);
        let line_size = |claim: &str, holder: &str| claim.len() + holder.len() + 2;
        let mut usage: HashMap<String, Usage> = HashMap::new();
        for (claim, holder) in &next.0 {
            usage.entry(namespace(holder).to_owned()).or_default().size += line_size(claim, holder);
        }
        let mut size: usize = usage.values().map(|own| own.size).sum();
        plan.listeners.retain(|listener| {
            let object = &plan.objects[listener.objects[0]];
            let (claims, holder) = (claims(listener), holder(object));
            let own = usage.entry(object.namespace.clone()).or_default();
            let new = claims.iter().map(Claim::to_string).filter(|claim| !next.0.contains_key(claim));
            let growth: usize = new.map(|claim| line_size(&claim, &holder)).sum();
            let refusal = claims
                .iter()
                .find_map(|claim| next.conflict(claim, &object.namespace))
                .or_else(|| own.excess(growth))
                .or_else(|| (growth > 0 && size + growth > max_size).then(|| when_full.into()));
            if let Some(reason) = refusal {
                listener.objects.iter().for_each(|index| plan.objects[*index].problems.push(reason.clone()));
                return false;
            }
            (size, own.size, own.listeners) = (size + growth, own.size + growth, own.listeners + 1);
            next.0.extend(claims.iter().map(|claim| (claim.to_string(), holder.clone())));
            true
        });
        next
    }

    /// An object with a problem keeps its claims, so that a typing error does not hand its host to another namespace.
    fn still_wanted(&self, plan: &Plan) -> Claims {
        let broken: HashSet<_> =
            plan.objects.iter().filter(|object| !object.problems.is_empty()).map(holder).collect();
        let mut wanted = HashSet::new();
        for listener in &plan.listeners {
            let namespace = plan.objects[listener.objects[0]].namespace.as_str();
            wanted.extend(claims(listener).iter().map(|claim| (claim.to_string(), namespace)));
        }
        let mut kept = self.clone();
        kept.0.retain(|claim, holder| {
            broken.contains(holder) || wanted.contains(&(claim.clone(), namespace(holder)))
        });
        kept
    }

    fn conflict(&self, claim: &Claim, own: &str) -> Option<String> {
        // The most specific holder decides: a later wildcard takes nothing from a name that was there first.
        let mut candidates = std::iter::once(claim.clone()).chain(claim.wildcards());
        let (held, holder) = candidates.find_map(|claim| self.0.get_key_value(&claim.to_string()))?;
        (namespace(holder) != own).then(|| format!("{held} belongs to the namespace {}", namespace(holder)))
    }
}

fn claims(listener: &Planned) -> Vec<Claim> {
    let mut claims = Claim::of(&listener.found.config);
    // A generated endpoint ends in its namespace.
    claims.retain(|claim| !matches!(claim, Claim::Endpoint(name) if name.contains('.')));
    claims
}

fn holder(object: &Object) -> String {
    format!("{}/{}", object.namespace, object.name)
}

fn namespace(holder: &str) -> &str {
    holder.split_once('/').map_or(holder, |(namespace, _)| namespace)
}
