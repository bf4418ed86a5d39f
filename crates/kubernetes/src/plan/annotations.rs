//! The annotations of other controllers. A guard among them is translated, or closes its object.

use std::collections::BTreeMap;

use piko_agent::discovery::foreign::{self, Scope, has_any, items};
use piko_agent::discovery::{Labels, Syntax};

use super::types::ObjectKind;

/// The predecessor of `spec.ingressClassName`.
pub(super) const CLASS: &str = "kubernetes.io/ingress.class";
/// The predecessor of `spec.loadBalancerSourceRanges`.
pub(super) const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// The names of lists of client addresses.
const ADDRESS_LISTS: [&str; 6] = [
    "whitelist-source-range",
    "allowlist-source-range",
    "inbound-cidrs",
    "allow-list",
    "whitelist",
    "ip_whitelist",
];

type Annotations = BTreeMap<String, String>;

fn split(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or((name, name))
}

fn is_for_controller(name: &str) -> bool {
    foreign::is_controller(split(name).0)
}

fn is_guard(kind: ObjectKind, name: &str, value: &str) -> bool {
    let scope = match is_for_controller(name) {
        true if kind == ObjectKind::Ingress => Scope::Route,
        true => Scope::Proxy,
        false if has_any(name, "load-balancer loadbalancer service.beta") => Scope::Proxy,
        false => Scope::Unknown,
    };
    let (prefix, key) = split(name);
    !matches!(prefix, "piko" | "checksum") && foreign::is_guard(scope, key, value)
}

/// Whether a plan may depend on the annotation.
pub(crate) fn is_relevant_annotation(name: &str, value: &str) -> bool {
    [CLASS, SOURCE_RANGES].contains(&name)
        || has_any(name, "piko")
        || is_for_controller(name)
        || is_guard(ObjectKind::Ingress, name, value)
}

fn is_ignored(labels: &Labels, name: &str) -> bool {
    labels.get("ignore_annotations").is_some_and(|list| items(list).contains(name))
}

/// Parses an object's annotations, and notes those of other controllers that have no effect.
pub(super) fn parse(kind: ObjectKind, all: &Annotations, notes: &mut Vec<String>) -> Result<Labels, String> {
    let mut labels = Syntax::KUBERNETES.parse(all)?;
    let mut guards = Vec::new();
    let mut others = Vec::new();
    for (name, value) in all {
        if is_ignored(&labels, name) || (kind == ObjectKind::Service && name == SOURCE_RANGES) {
            continue;
        }
        if is_for_controller(name) && ADDRESS_LISTS.contains(&split(name).1) {
            if items(value).is_empty() {
                return Err(format!("{name}: is empty; set a value, or remove it"));
            }
            labels.set_default("allow_ips", &Vec::from_iter(items(value)).join(","));
            if labels.get("allow_ips").map(items) != Some(items(value)) {
                return Err(format!("{name}: differs from another address list; keep one"));
            }
        } else if is_guard(kind, name, value) {
            guards.push(name.as_str());
        } else if is_for_controller(name) {
            others.push(name.as_str());
        }
    }
    if !others.is_empty() {
        let others = others.join(", ");
        let hint = if has_any(&others, "protocol secure-backends passthrough") {
            "; piko/scheme sets the backend's protocol"
        } else {
            ""
        };
        notes.push(format!("these annotations have no effect: {others}{hint}"));
    }
    refuse(&guards, "replace them with piko/allow_ips, piko/basic_auth or piko/logins").map(|()| labels)
}

/// Refuses the guards on a backend Service that an Ingress with `labels` would bypass. Those of a Service that Piko
/// publishes belong to its own listeners.
pub(super) fn check_backend(all: &Annotations, is_published: bool, labels: &Labels) -> Result<(), String> {
    let is_bypassed = |(name, value): &(&String, &String)| match Syntax::KUBERNETES.parse([(*name, *value)]) {
        Ok(own) if own.is_empty() => {
            is_for_controller(name)
                && !name.contains("load-balancer")
                && is_guard(ObjectKind::Service, name, value)
        }
        _ if is_published => false,
        Ok(own) => {
            Labels::GUARDS.iter().any(|key| own.get(key).is_some_and(|value| labels.get(key) != Some(value)))
        }
        Err(_) => true,
    };
    let names = all.iter().filter(is_bypassed).map(|(name, _)| name.as_str());
    refuse(&names.filter(|name| !is_ignored(labels, name)).collect::<Vec<_>>(), "move them to the Ingress")
}

fn refuse(guards: &[&str], hint: &str) -> Result<(), String> {
    if guards.is_empty() {
        return Ok(());
    }
    Err(format!(
        "has annotations that may be guards, and would not be enforced; {hint}, or list them in its \
         piko/ignore_annotations: {}",
        guards.join(",")
    ))
}
