//! Translation of Services and Ingresses into listeners. It does no I/O.

mod annotations;
mod backend;
mod ingress;
mod paths;
mod service;
mod site;
mod types;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use kube::Resource;
use piko_agent::config::Protocol;
use piko_agent::discovery::HostRule;

pub(crate) use annotations::is_relevant_annotation;
pub(crate) use types::{Cluster, Health, Object, ObjectKind, Plan, Planned, alias, digest, normal_host};

/// Translates the objects of a class. Within a namespace, an older object comes first, and so wins a conflict.
pub(crate) fn plan(mut cluster: Cluster) -> Plan {
    sort_by_age(&mut cluster.services);
    sort_by_age(&mut cluster.ingresses);
    let mut plan = Plan::default();
    service::add_all(&mut plan, &cluster);
    ingress::add_all(&mut plan, &cluster);
    plan.listeners.sort_by_key(|listener| listener.created);
    exclude_named_hosts(&mut plan);
    if cluster.is_stale {
        // A standby for the replicas that still reach the API server.
        for Planned { found, .. } in &mut plan.listeners {
            found.config.priority = found.config.priority.saturating_add(1);
        }
    }
    plan.unreadable = cluster.unreadable;
    plan
}

/// A listener without hosts serves none that another of its namespace has, which may guard the same backend.
fn exclude_named_hosts(plan: &mut Plan) {
    let http = plan.listeners.iter_mut().filter(|listener| listener.found.config.protocol == Protocol::Http);
    let (hostless, named): (Vec<_>, Vec<_>) =
        http.partition(|listener| listener.found.config.hosts.is_empty());
    let endpoints: HashSet<_> =
        hostless.iter().map(|listener| listener.found.config.endpoint_id.clone()).collect();
    let mut hosts: HashMap<&str, Arc<BTreeSet<String>>> = HashMap::new();
    for listener in named {
        let config = &listener.found.config;
        // `ENDPOINT.DOMAIN` belongs to whichever of the two gets the endpoint.
        let is_contested = |host: &String| {
            endpoints.contains(&config.endpoint_id)
                && plan.decisions.contains(&alias(host, &config.endpoint_id))
        };
        let own = hosts.entry(&plan.objects[listener.objects[0]].namespace).or_default();
        Arc::make_mut(own)
            .extend(config.hosts.iter().map(|host| normal_host(host)).filter(|host| !is_contested(host)));
    }
    for listener in hostless {
        let others = hosts.get(plan.objects[listener.objects[0]].namespace.as_str());
        listener.found.host_rule = others.cloned().map_or(HostRule::Any, HostRule::Except);
    }
}

fn sort_by_age<K: Resource>(objects: &mut [Arc<K>]) {
    objects.sort_by(|one, other| {
        let [one, other] =
            [one.meta(), other.meta()].map(|meta| (&meta.creation_timestamp, &meta.namespace, &meta.name));
        one.cmp(&other)
    });
}
