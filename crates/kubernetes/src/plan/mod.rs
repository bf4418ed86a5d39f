//! Translation of Services and Ingresses into listeners. It does no I/O.

mod ingress;
mod service;
mod types;

use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;
use kube::Resource;

pub(crate) use types::{Object, ObjectKind, Plan, Planned, digest};

/// Translates the objects of a class. Within a namespace, an older object comes first, and so wins a conflict.
pub(crate) fn plan(class: &str, mut services: Vec<Arc<Service>>, mut ingresses: Vec<Arc<Ingress>>) -> Plan {
    sort_by_age(&mut services);
    sort_by_age(&mut ingresses);
    let mut plan = Plan::default();
    service::add_all(&mut plan, class, &services);
    ingress::add_all(&mut plan, class, &ingresses, &services);
    plan.listeners.sort_by_key(|listener| plan.objects[listener.objects[0]].created);
    plan
}

fn sort_by_age<K: Resource>(objects: &mut [Arc<K>]) {
    objects.sort_by(|one, other| {
        let [one, other] =
            [one.meta(), other.meta()].map(|meta| (&meta.creation_timestamp, &meta.namespace, &meta.name));
        one.cmp(&other)
    });
}

/// Whether a plan may depend on the annotation.
pub(crate) fn is_relevant_annotation(name: &str) -> bool {
    [service::SOURCE_RANGES, ingress::CLASS].contains(&name) || name.to_ascii_lowercase().starts_with("piko")
}
