//! The listeners that a cluster wants, and the objects that they come from.

use std::fmt;

use kube::core::ObjectMeta;
use piko_agent::discovery::{Discovered, Labels, Listing, Problem};
use piko_wire::MAX_ENDPOINT_LEN;
use sha2::{Digest as _, Sha256};

#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    /// All objects of the class.
    pub(crate) objects: Vec<Object>,
    pub(crate) listeners: Vec<Planned>,
}

#[derive(Debug, Clone)]
pub(crate) struct Planned {
    pub(crate) found: Discovered,
    /// Indexes into [`Plan::objects`], oldest first. Never empty, and all of one namespace.
    pub(crate) objects: Vec<usize>,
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
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObjectKind {
    Service,
    Ingress,
}

impl Plan {
    /// Adds an object, and returns its index.
    pub(super) fn add(&mut self, kind: ObjectKind, meta: &ObjectMeta) -> usize {
        let [namespace, name, uid] =
            [&meta.namespace, &meta.name, &meta.uid].map(|text| text.clone().unwrap_or_default());
        let created = meta.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second());
        self.objects.push(Object { kind, namespace, name, uid, created, problems: Vec::new() });
        self.objects.len() - 1
    }

    pub(crate) fn listing(&self) -> Listing {
        let mut listing = Listing::default();
        listing.listeners.extend(self.listeners.iter().map(|listener| listener.found.clone()));
        for object in &self.objects {
            listing
                .problems
                .extend(object.problems.iter().map(|reason| Problem::new(&object.to_string(), reason)));
        }
        listing
    }
}

impl Object {
    /// The annotated endpoint, or else `NAME.NAMESPACE`, which no other namespace can produce.
    pub(super) fn endpoint(&self, labels: &Labels, name: &str) -> Result<String, String> {
        let namespace = &self.namespace;
        match labels.get("endpoint") {
            Some(own) if own.contains('.') => {
                Err(format!("piko/endpoint: {own:?} has a dot; use a single label"))
            }
            Some(own) => Ok(own.to_owned()),
            None if name.len() + namespace.len() < MAX_ENDPOINT_LEN => Ok(format!("{name}.{namespace}")),
            None => Ok(format!("{}.{namespace}", digest(name))),
        }
    }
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
