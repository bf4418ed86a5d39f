//! The listener for one host of a namespace, from the parts that its Ingresses add.

use std::sync::Arc;

use piko_agent::config::{ListenerConfig, Protocol};
use piko_agent::discovery::{Closed, Discovered, HostRule, Labels};

use super::paths::{self, Rule};
use super::types::{Cluster, Plan, Planned, digest};

/// Maximum paths of one host. A request is compared with each.
pub(super) const MAX_PATHS: usize = 1_000;
/// The keys that only nodes can apply, and so only to a whole host.
const HOST_KEYS: [&str; 3] = ["endpoint", "logins", "priority"];

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Site {
    Host(String),
    /// The rules without a host, of the Ingress of this name. Only its endpoint leads to them.
    Endpoint(String),
}

/// What one Ingress says about a site.
pub(super) struct Part {
    pub(super) object: usize,
    /// `None` if it is closed.
    pub(super) labels: Option<Labels>,
    /// `piko/endpoint`, which may be invalid.
    pub(super) endpoint: Option<String>,
    /// It has a guard, or annotations that are not understood.
    pub(super) may_guard: bool,
    /// It relies on the guards of the Ingress whose paths it repeats, and so never displaces that one.
    pub(super) is_canary: bool,
    /// The plain prefixes of its patterns.
    pub(super) patterns: Vec<Rule>,
    pub(super) paths: Vec<Rule>,
    pub(super) default_backend: Option<Rule>,
}

pub(super) fn too_many_paths() -> String {
    format!("a host exceeds the limit of {MAX_PATHS} paths")
}

/// `parts` is not empty, and has the oldest first.
pub(super) fn add(plan: &mut Plan, cluster: &Cluster, site: &Site, mut parts: Vec<Part>) {
    decide_host_keys(plan, cluster, site, &mut parts);
    let mut rules = merge(plan, &parts);
    let is_served =
        |part: &&Part| rules.iter().any(|(object, rule)| *object == part.object && rule.backend.is_some());
    let served: Vec<_> = parts.iter().filter(is_served).collect();
    let first = served.first().copied().unwrap_or(&parts[0]);
    let (Site::Host(name) | Site::Endpoint(name)) = site;
    let object = &plan.objects[first.object];
    let endpoint = object.endpoint_or(first.endpoint.as_deref(), &name.replace('*', "_"));
    let mut found = Discovered::new(object.to_string(), ListenerConfig::new(endpoint, "", Protocol::Http));
    let reason = || object.problems.first().cloned().unwrap_or_else(too_many_paths);
    found.closed = served.is_empty().then(|| Closed::Unavailable(reason()));
    if let Site::Host(host) = site {
        found.config.hosts = vec![host.clone()];
        found.host_rule = HostRule::OwnSingleLabel;
        plan.apply_alias(cluster, first.object, &mut found.config);
    }
    let has_address = matches!(site, Site::Host(_)) || !found.config.endpoint_id.contains('.');
    if !has_address && !served.is_empty() {
        plan.objects[first.object].notes.push(format!(
            "shared nodes have no catch-all host, so rules without a host get only the requests for the endpoint {}; \
             add a host, or set piko/endpoint",
            found.config.endpoint_id
        ));
    }
    share_keys(plan, &mut found.config, &mut rules);
    found.paths = rules.into_iter().map(|(_, rule)| rule).collect();
    let objects = std::iter::once(first).chain(served.into_iter().skip(1)).map(|part| part.object).collect();
    let created = plan.objects[parts[0].object].created;
    plan.listeners.push(Planned { found, objects, created, has_address });
}

/// Closes the parts whose [`HOST_KEYS`] are not the host's. Those stay while any Ingress has them, so that an edit or a
/// new Ingress closes no other.
fn decide_host_keys(plan: &mut Plan, cluster: &Cluster, site: &Site, parts: &mut [Part]) {
    let namespace = plan.objects[parts[0].object].namespace.clone();
    let keys = |part: &Part| {
        let values =
            part.labels.as_ref().map(|labels| HOST_KEYS.map(|key| labels.get(key).unwrap_or_default()))?;
        let (Site::Host(name) | Site::Endpoint(name)) = site;
        Some((values != [""; 3]).then(|| digest(&format!("{namespace} {name} {}", values.join("\n")))))
    };
    let rank = |keys: &Option<String>| {
        (keys.as_ref().is_none_or(|keys| !cluster.decisions.contains(keys)), keys.is_some())
    };
    let Some(chosen) = parts.iter().filter_map(keys).min_by_key(rank) else { return };
    for part in parts.iter_mut().filter(|part| keys(part).is_some_and(|own| own != chosen)) {
        for rule in part.paths.iter_mut().chain(&mut part.default_backend) {
            rule.backend = None;
        }
        plan.objects[part.object].problems.push(
            "piko/endpoint, piko/logins and piko/priority apply to a whole host; give all its Ingresses the same".into(),
        );
    }
    if matches!(site, Site::Host(_)) {
        plan.decisions.extend(chosen);
    }
}

/// The rules of all parts, each with its object. Closed paths stay, or a shorter one would serve them unguarded.
fn merge(plan: &mut Plan, parts: &[Part]) -> Vec<(usize, Rule)> {
    let mut wanted = Vec::new();
    for part in parts {
        // A pattern is narrower than its prefix, so its guard comes before an equal path.
        wanted.extend(
            part.patterns
                .iter()
                .map(|rule| (if part.may_guard && !part.is_canary { 0 } else { 2 }, part.object, rule)),
        );
        wanted.extend(part.paths.iter().map(|rule| (1 + u8::from(part.is_canary), part.object, rule)));
        wanted.extend(part.default_backend.iter().map(|rule| (3, part.object, rule)));
    }
    wanted.sort_by_key(|(rank, ..)| *rank);
    let mut rules: Vec<(usize, Rule)> = Vec::new();
    for (_, object, rule) in wanted {
        let config = |rule: &Rule| rule.backend.as_ref().map(|backend| backend.config.clone());
        match rules.iter().find(|(_, own)| (&own.path, own.kind) == (&rule.path, rule.kind)) {
            Some((owner, own)) if config(own) != config(rule) => {
                let is_default =
                    parts.iter().flat_map(|part| &part.default_backend).any(|own| std::ptr::eq(own, rule));
                if rule.backend.is_some() && !(is_default && *owner == object) {
                    let reason = format!(
                        "the path /{} belongs to {}",
                        rule.path.trim_start_matches('/'),
                        plan.objects[*owner]
                    );
                    plan.objects[object].problems.push(reason);
                }
            }
            _ if rules.len() > MAX_PATHS => {
                for part in parts.iter() {
                    plan.objects[part.object].problems.push(too_many_paths());
                }
                return vec![(object, paths::root())];
            }
            _ => rules.push((object, rule.clone())),
        }
    }
    rules
}

/// Moves what all backends have in common to the listener, where the nodes enforce it. Other guards stay by path.
fn share_keys(plan: &mut Plan, listener: &mut ListenerConfig, rules: &mut [(usize, Rule)]) {
    let all: Vec<_> = rules.iter().filter_map(|(_, rule)| Some(&rule.backend.as_ref()?.config)).collect();
    let Some(first) = all.first() else { return };
    listener.addr = first.addr.clone();
    listener.logins = first.logins.clone();
    listener.priority = first.priority;
    listener.timeout = first.timeout;
    if all.iter().all(|own| own.allow_ips == first.allow_ips) {
        listener.allow_ips.clone_from(&first.allow_ips);
    }
    if all.iter().all(|own| own.basic_auth == first.basic_auth) {
        listener.basic_auth.clone_from(&first.basic_auth);
    }
    for (object, rule) in rules {
        let Some(backend) = &mut rule.backend else { continue };
        let own = &mut Arc::make_mut(backend).config;
        own.endpoint_id.clone_from(&listener.endpoint_id);
        own.allow_ips.retain(|_| listener.allow_ips.is_empty());
        own.basic_auth.take_if(|_| listener.basic_auth.is_some());
        if !own.allow_ips.is_empty() {
            let note = "the address list covers only a part of the host, so it must also have any proxy in front of the nodes";
            plan.objects[*object].notes.push(note.into());
        }
        if !own.allow_ips.is_empty() || own.basic_auth.is_some() {
            rule.guards = Some(backend.origin.clone());
        }
    }
}
