//! The record of which namespace holds each host, public port and chosen endpoint.
//!
//! The age of objects cannot decide that, since an old object can be edited to name another's host. Nor can a replica's
//! memory, which another replica does not share. So the record is a ConfigMap, which changes by compare-and-swap.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use k8s_openapi::api::core::v1::ConfigMap;
use piko_agent::discovery::{Claim, Closed};

use crate::plan::{Object, Plan, Planned, normal_host};

/// Maximum size of the record, in bytes. A ConfigMap holds 1 MiB.
pub(crate) const MAX_SIZE: usize = 1_000_000;
/// Maximum listeners of a namespace: a quarter of an agent's. Otherwise one old Ingress with many hosts could displace
/// the listeners of all other namespaces.
pub(crate) const MAX_NAMESPACE_LISTENERS: usize = 2_500;
/// Maximum size of a namespace's part of the record, for the same reason.
const MAX_NAMESPACE_SIZE: usize = MAX_SIZE / 4;
const KEY: &str = "claims";
const DECISIONS_KEY: &str = "decisions";
/// Maximum recorded decisions. They fill the rest of the ConfigMap.
const MAX_DECISIONS: usize = 1_900;

/// The `NAMESPACE/NAME` of each claim's holder. Stored as lines such as `host shop.example.org shop/web`.
/// The second field has [`Plan::decisions`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Claims(BTreeMap<String, String>, pub(crate) BTreeSet<String>);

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
        let lines = |key: &'static str| {
            map.data.iter().filter_map(move |data| data.get(key)).flat_map(|text| text.lines())
        };
        let pairs = lines(KEY).filter_map(|line| line.rsplit_once(' '));
        Claims(
            pairs.map(|(claim, holder)| (claim.to_owned(), holder.to_owned())).collect(),
            lines(DECISIONS_KEY).map(str::to_owned).collect(),
        )
    }

    pub(crate) fn to_data(&self) -> BTreeMap<String, String> {
        let text = self.0.iter().map(|(claim, holder)| format!("{claim} {holder}\n")).collect();
        let decisions = self.1.iter().map(|digest| format!("{digest}\n")).collect();
        BTreeMap::from([(KEY.to_owned(), text), (DECISIONS_KEY.to_owned(), decisions)])
    }

    /// Closes the listeners that want what another namespace holds, and returns the record for the others. It grows to
    /// at most `max_size` bytes; a listener that would exceed that is refused with `when_full`.
    pub(crate) fn assign(&self, plan: &mut Plan, max_size: usize, when_full: &str) -> Claims {
        // Which ports a closed Service wants is a guess, so it only keeps those that it had.
        plan.listeners.retain(|listener| {
            let holder = holder(&plan.objects[listener.objects[0]]);
            let is_new_port = |claim: &Claim| {
                matches!(claim, Claim::TcpPort(_) | Claim::UdpPort(_))
                    && self.0.get(&claim.to_string()) != Some(&holder)
            };
            let found = &listener.found;
            found.closed.is_none()
                || !found.config.hosts.is_empty()
                || !claims(listener).iter().any(is_new_port)
        });
        let mut next = self.still_wanted(plan);
        let mut refused = Vec::new();
        let mut assigned = HashSet::new();
        let line_size = |claim: &str, holder: &str| claim.len() + holder.len() + 2;
        let mut usage: HashMap<String, Usage> = HashMap::new();
        for (claim, holder) in &next.0 {
            usage.entry(namespace(holder).to_owned()).or_default().size += line_size(claim, holder);
        }
        let mut size: usize = usage.values().map(|own| own.size).sum();
        plan.listeners.retain(|listener| {
            let object = &plan.objects[listener.objects[0]];
            let claims = claims(listener);
            let holder = holder(object);
            let own = usage.entry(object.namespace.clone()).or_default();
            let new = claims.iter().map(Claim::to_string).filter(|claim| !next.0.contains_key(claim));
            let growth: usize = new.map(|claim| line_size(&claim, &holder)).sum();
            let refusal = claims
                .iter()
                .find_map(|claim| next.conflict(claim, &object.namespace))
                .or_else(|| own.excess(growth))
                .or_else(|| (growth > 0 && size + growth > max_size).then(|| when_full.into()));
            if let Some(reason) = refusal {
                for index in &listener.objects {
                    plan.objects[*index].problems.push(reason.clone());
                }
                let mut closed = listener.clone();
                closed.found.closed = Some(Closed::Denied(reason));
                refused.push(closed);
                return false;
            }
            size += growth;
            own.size += growth;
            own.listeners += 1;
            let first = claims.iter().filter(|claim| assigned.insert(Claim::clone(claim)));
            next.0.extend(first.map(|claim| (claim.to_string(), holder.clone())));
            true
        });
        // They keep their hosts from the namespace's own wildcards.
        for mut listener in refused {
            let config = &mut listener.found.config;
            let own = &plan.objects[listener.objects[0]].namespace;
            config.hosts.retain(|host| next.conflict(&Claim::Host(normal_host(host)), own).is_none());
            plan.listeners.push(listener);
        }
        next
    }

    /// A closed object keeps its claims, so that a typing error does not hand its host to another namespace.
    fn still_wanted(&self, plan: &Plan) -> Claims {
        let broken: HashSet<_> = plan.objects.iter().filter(|object| object.is_closed).map(holder).collect();
        let mut wanted = HashSet::new();
        for listener in &plan.listeners {
            let namespace = plan.objects[listener.objects[0]].namespace.as_str();
            wanted.extend(claims(listener).iter().map(|claim| (claim.to_string(), namespace)));
        }
        let mut kept = self.clone();
        kept.0.retain(|claim, holder| {
            broken.contains(holder)
                || plan.unreadable.contains_key(namespace(holder))
                || wanted.contains(&(claim.clone(), namespace(holder)))
        });
        kept.1.retain(|digest| plan.decisions.contains(digest) || !plan.unreadable.is_empty());
        let room = MAX_DECISIONS.saturating_sub(kept.1.len());
        kept.1.extend(plan.decisions.difference(&self.1).take(room).cloned());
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
