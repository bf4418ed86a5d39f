//! The listeners that a cluster wants, and the objects that they come from.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use kube::core::ObjectMeta;
use piko_agent::config::ListenerConfig;
use piko_agent::discovery::{Discovered, Labels, Listing, Problem};
use piko_wire::{EndpointId, MAX_ENDPOINT_LEN};
use sha2::{Digest as _, Sha256};

/// How far a watched copy can be trusted, from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    #[default]
    Current,
    Failing,
    Stale,
    /// No list has succeeded.
    Unread,
    /// The API server responds with 403 or 404.
    Denied,
}

/// The input of a plan. In its maps, the empty namespace stands for all.
#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) class: String,
    pub(crate) services: Vec<Arc<Service>>,
    pub(crate) ingresses: Vec<Arc<Ingress>>,
    /// By the namespace and name of their Service.
    pub(crate) slices: HashMap<(String, String), Vec<Arc<EndpointSlice>>>,
    pub(crate) slice_health: BTreeMap<String, Health>,
    /// The namespaces that are closed because the agent cannot read them, and why.
    pub(crate) unreadable: BTreeMap<String, String>,
    /// The objects may lack a guard that another replica has seen.
    pub(crate) is_stale: bool,
    /// See [`Plan::decisions`].
    pub(crate) decisions: BTreeSet<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    /// All objects of the class.
    pub(crate) objects: Vec<Object>,
    pub(crate) listeners: Vec<Planned>,
    pub(crate) unreadable: BTreeMap<String, String>,
    /// Digests of what the objects alone do not determine: aliases, and the keys of shared hosts. They are recorded
    /// with the claims, so that all replicas agree.
    pub(crate) decisions: BTreeSet<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct Planned {
    pub(crate) found: Discovered,
    /// Indexes into [`Plan::objects`], oldest first. Never empty, and all of one namespace.
    pub(crate) objects: Vec<usize>,
    /// That of its oldest object, served or not.
    pub(super) created: i64,
    /// Clients reach it at the nodes' address, as its objects describe.
    pub(crate) has_address: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Object {
    pub(crate) kind: ObjectKind,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    /// In Unix seconds.
    pub(super) created: i64,
    /// Why it is not published, or not all of it.
    pub(crate) problems: Vec<String>,
    /// Nothing of it is served.
    pub(crate) is_closed: bool,
    /// Where it is served differently than it may expect.
    pub(crate) notes: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObjectKind {
    Service,
    Ingress,
}

impl Cluster {
    pub(super) fn slice_health(&self, namespace: &str) -> Health {
        self.slice_health.get(namespace).or(self.slice_health.get("")).copied().unwrap_or_default()
    }
}

impl Plan {
    /// Adds an object, and returns its index.
    pub(super) fn add(&mut self, kind: ObjectKind, meta: &ObjectMeta, cluster: &Cluster) -> usize {
        let [namespace, name, uid] =
            [&meta.namespace, &meta.name, &meta.uid].map(|text| text.clone().unwrap_or_default());
        let created = meta.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second());
        let unreadable = cluster.unreadable.get(&namespace).or(cluster.unreadable.get(""));
        let problems = Vec::from_iter(unreadable.cloned());
        let is_closed = unreadable.is_some();
        self.objects.push(Object {
            kind,
            namespace,
            name,
            uid,
            created,
            problems,
            is_closed,
            notes: Vec::new(),
        });
        self.objects.len() - 1
    }

    /// Replaces a generated endpoint with the one that a host under the nodes' domain selects, unless that is another
    /// namespace's.
    pub(super) fn apply_alias(&mut self, cluster: &Cluster, object: usize, config: &mut ListenerConfig) {
        if cluster.decisions.is_empty() {
            return;
        }
        let suffix = format!(".{}", self.objects[object].namespace);
        for host in config.hosts.iter().map(|host| normal_host(host)) {
            let names = host.match_indices('.').map(|(at, _)| &host[..at]);
            let mut names = names.filter(|name| !name.contains('.') || name.ends_with(&suffix));
            if let Some(name) = names.find(|name| cluster.decisions.contains(&alias(&host, name)))
                && config.endpoint_id.ends_with(&suffix)
            {
                self.decisions.insert(alias(&host, name));
                config.endpoint_id = name.to_owned();
                return;
            }
        }
    }

    pub(crate) fn listing(&self) -> Listing {
        let mut listing = Listing::default();
        listing.listeners.extend(self.listeners.iter().map(|listener| listener.found.clone()));
        for object in &self.objects {
            listing
                .problems
                .extend(object.problems.iter().map(|reason| Problem::new(&object.to_string(), reason)));
        }
        let unreadable = self.unreadable.iter();
        listing
            .problems
            .extend(unreadable.map(|(name, reason)| Problem::new(&format!("Namespace {name}"), reason)));
        listing
    }
}

impl Object {
    pub(super) fn close(&mut self, reason: String) {
        self.problems.push(reason);
        self.is_closed = true;
    }

    /// The annotated endpoint, or else `NAME.NAMESPACE`, which no other namespace can produce.
    pub(super) fn endpoint(&self, labels: &Labels, name: &str) -> Result<String, String> {
        match labels.get("endpoint") {
            Some(own) if own.contains('.') => {
                Err(format!("piko/endpoint: {own:?} has a dot; use a single label"))
            }
            own => Ok(own.map_or_else(|| self.endpoint_or(None, name), str::to_owned)),
        }
    }

    /// Like [`Object::endpoint`], but skips an invalid annotation.
    pub(super) fn endpoint_or(&self, annotated: Option<&str>, name: &str) -> String {
        let namespace = &self.namespace;
        match annotated.filter(|own| !own.contains('.') && own.parse::<EndpointId>().is_ok()) {
            Some(own) => own.to_owned(),
            None if name.len() + namespace.len() < MAX_ENDPOINT_LEN => format!("{name}.{namespace}"),
            None => format!("{}.{namespace}", digest(name)),
        }
    }
}

pub(crate) fn normal_host(host: &str) -> String {
    host.trim_end_matches('.').to_ascii_lowercase()
}

/// The decision that a host is under the nodes' domain, and selects this endpoint.
pub(crate) fn alias(host: &str, endpoint: &str) -> String {
    digest(&format!("{host}={endpoint}"))
}

/// A short name for a text, the same in every replica.
pub(crate) fn digest(text: &str) -> String {
    Sha256::digest(text).iter().take(12).map(|byte| format!("{byte:02x}")).collect()
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}/{}", self.kind, self.namespace, self.name)
    }
}
