//! The [`Overlay`] type, and the queries about its entries, errors and warnings.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use piko_auth::AuthConfig;
use piko_policy::DynamicEntry;
use piko_units::Invalid;
use piko_wire::{EndpointKey, TenantId};

use super::claims::CLOSED_TENANT;
use super::digest;
use super::entry::{Checked, Endpoint};
use super::scope::Scope;
use crate::config::{Config, EndpointConfig, exposure, warnings};
use crate::dynamic::document::{Document, EntryKey};
use crate::dynamic::format::TenantEntry;
use crate::replicated::reservations::ReservationTable;

/// The maximum number of characters of an error message, which may quote an entry.
const MAX_MESSAGE: usize = 1000;
/// The maximum number of warnings in a response, or in the log for one change.
const MAX_WARNINGS: usize = 100;

/// The configuration file and the dynamic document, compiled together. It is immutable: a reload or another document
/// builds a new one.
pub(crate) struct Overlay {
    /// The file, extended by the dynamic `proxy.tenants`. The dynamic endpoints contribute only their ports.
    pub(crate) config: Arc<Config>,
    /// The document, or `None` while the node waits for it. Without a dynamic source, it is an empty document.
    pub(crate) document: Option<Arc<Document>>,
    /// The domains, hosts and ports of the file and the document.
    pub(crate) hosts: Arc<ReservationTable>,
    pub(crate) policies: Vec<DynamicEntry>,
    /// The dynamic `upstream.tenants`. Unlike the file's, they leave `upstream.auth` in effect for other agents.
    pub(crate) agent_tenants: Vec<(TenantId, AuthConfig)>,
    pub(crate) errors: BTreeMap<EntryKey, EntryError>,
    /// The patterns that are not served, with the reasons.
    pub(super) closed: BTreeMap<String, String>,
    pub(super) scope: Arc<Scope>,
    pub(super) endpoints: HashMap<EntryKey, Arc<Checked<Endpoint>>>,
    pub(super) tenants: HashMap<EntryKey, Arc<Checked<TenantEntry>>>,
    pub(super) digest: OnceLock<u64>,
}

/// The reason why an entry is not in effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EntryError {
    pub(crate) message: String,
    /// Whether the entry's endpoints, or the address that it contests, are closed. If not, the file's entry applies
    /// instead, or the entry names no endpoint.
    pub(crate) closed: bool,
    /// Whether the file has an entry of the same name.
    pub(crate) is_in_file: bool,
}

impl EntryError {
    pub(crate) fn new(message: String) -> EntryError {
        EntryError { message, closed: true, is_in_file: false }
    }

    pub(super) fn invalid(Invalid { key, message }: &Invalid) -> EntryError {
        EntryError::new(format!("{key:.MAX_MESSAGE$}: {message:.MAX_MESSAGE$}"))
    }

    pub(super) fn in_file(key: &str) -> EntryError {
        let message = format!("{key}: is set in the file, which wins; change it there");
        EntryError { message, closed: false, is_in_file: true }
    }
}

impl Overlay {
    /// Creates an overlay that has none of the document's entries yet. Without a document, it closes every endpoint.
    pub(super) fn of_file(scope: Arc<Scope>, document: Option<Arc<Document>>) -> Overlay {
        let mut policies = Vec::new();
        if document.is_none() {
            policies.push(DynamicEntry::closed("*", "the dynamic document is not loaded yet"));
        }
        Overlay {
            config: scope.file.clone(),
            document,
            policies,
            agent_tenants: Vec::new(),
            errors: BTreeMap::new(),
            hosts: scope.hosts.clone(),
            closed: BTreeMap::new(),
            scope,
            endpoints: HashMap::new(),
            tenants: HashMap::new(),
            digest: OnceLock::new(),
        }
    }

    /// Returns the configuration file without the dynamic entries.
    pub(crate) fn file(&self) -> &Arc<Config> {
        &self.scope.file
    }

    /// Whether the node lacks its document, and serves nothing.
    pub(crate) fn is_waiting(&self) -> bool {
        self.document.is_none()
    }

    /// Returns the only tenants that are served, or `None` if all are.
    ///
    /// The agents of a deleted tenant stay connected, and without `proxy.auth` their hosts and ports would need no
    /// token. A node cannot distinguish such a tenant from one that it never knew, so it serves neither.
    pub(crate) fn known_tenants(&self) -> Option<HashSet<TenantId>> {
        let file = self.file();
        if !file.dynamic.is_enabled() || file.proxy.auth.is_enabled() {
            return None;
        }
        let ids =
            file.proxy.tenants.keys().map(String::as_str).chain(self.tenants.keys().map(EntryKey::name));
        Some(ids.chain([CLOSED_TENANT]).filter_map(|id| id.parse().ok()).collect())
    }

    /// Returns whether two overlays of one file have the same tenants, so that the ports' guards can be kept.
    pub(crate) fn has_same_tenants(&self, other: &Overlay) -> bool {
        self.agent_tenants == other.agent_tenants && self.config.proxy.tenants == other.config.proxy.tenants
    }

    /// Returns the keys of the document's entries.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &EntryKey> {
        self.document.iter().flat_map(|document| document.entries()).map(|(key, _)| key)
    }

    /// A dynamic entry of `proxy.endpoints`, if it is well-formed.
    pub(super) fn entry(&self, key: &EntryKey) -> Option<&EndpointConfig> {
        Some(&self.endpoints.get(key)?.result.as_ref().ok()?.config)
    }

    /// Returns the entries of `proxy.endpoints` from the file and the document.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&str, &EndpointConfig)> {
        let file = self.file().proxy.endpoints.iter().map(|(name, entry)| (name.as_str(), entry));
        file.chain(self.keys().filter_map(|key| Some((key.name(), self.entry(key)?))))
    }

    /// Describes each entry that has an error now, and had none in `before`.
    pub(crate) fn errors_since(&self, before: &Overlay) -> impl Iterator<Item = String> {
        let new = self.errors.iter().filter(|(key, _)| !before.errors.contains_key(*key));
        new.map(|(key, error)| {
            let state = if error.closed { "now closed" } else { "not in effect" };
            format!("{key} is {state}: {}", error.message)
        })
    }

    /// Returns the warnings that the entries `keys` would get if they were in the file.
    pub(crate) fn warnings<'k>(&self, keys: impl Iterator<Item = &'k EntryKey>) -> Vec<String> {
        let (tenants, keys): (Vec<_>, Vec<_>) = keys.partition(|key| key.is_tenant());
        let entries: Vec<_> =
            keys.into_iter().filter_map(|key| Some((key.name(), self.entry(key)?))).collect();
        let mut all = exposure::of_entries(&self.config.proxy, &entries);
        all.extend(warnings::of_entries(&self.config.proxy, &entries, &[]));
        if !tenants.is_empty() {
            // A new tenant may fall under a pattern that was written earlier.
            for (pattern, _) in self.entries() {
                if let Some(warning) =
                    warnings::matched_tenants(pattern, tenants.iter().map(|key| key.name()))
                    && !all.contains(&warning)
                {
                    all.push(warning);
                }
            }
        }

        bounded(&all)
    }

    /// Returns the warnings about the entries after a reload of the file, starting with those that it has closed.
    pub(crate) fn reload_warnings(&self, before: &Overlay) -> Vec<String> {
        let errors: Vec<_> = self.errors_since(before).collect();
        [bounded(&errors), self.warnings(self.keys())].concat()
    }

    /// Returns the pattern of the endpoints that an entry is meant for. It is `None` if the entry's name is invalid, or
    /// is the name of an endpoint in the file.
    pub(super) fn pattern_of(&self, key: &EntryKey) -> Option<String> {
        let name = key.name().trim();
        if key.is_tenant() {
            // An ID such as `*` must not become a pattern.
            return name.parse::<TenantId>().is_ok().then(|| format!("{name}/*"));
        }
        let is_valid = name.replace(['*', '?'], "x").parse::<EndpointKey>().is_ok();
        (is_valid && !self.file().proxy.endpoints.contains_key(name)).then(|| name.to_owned())
    }

    /// The compiled entries that `next` no longer has.
    pub(crate) fn removed_in<'o>(&'o self, next: &'o Overlay) -> impl Iterator<Item = &'o DynamicEntry> {
        let removed = self.changed_keys(next).filter(|key| !next.endpoints.contains_key(key));
        removed.filter_map(|key| Some(&self.endpoints.get(key)?.result.as_ref().ok()?.compiled))
    }

    /// Returns the keys whose records differ between the two documents. There are none if either document is missing.
    pub(crate) fn changed_keys<'o>(&'o self, other: &'o Overlay) -> impl Iterator<Item = &'o EntryKey> {
        let documents = self.document.as_deref().zip(other.document.as_deref());
        documents.into_iter().flat_map(|(own, theirs)| own.differences(theirs)).map(|(key, ..)| key)
    }

    /// Returns the digest of the file's policies and the document. The result is cached, so `key` must be the same in
    /// every call.
    pub(crate) fn digest(&self, key: Option<&[u8; 32]>) -> u64 {
        *self.digest.get_or_init(|| self.scope.digest.with(self.file(), self.document.as_deref(), key))
    }

    /// Returns an identifier of the document that is the same on all nodes. For a polled document it is a hash, because
    /// each node assigns its own revisions to that.
    pub(crate) fn revision(&self) -> Option<String> {
        if !self.file().dynamic.is_enabled() {
            return None;
        }
        let document = self.document.as_ref()?;
        if self.file().dynamic.store {
            Some(document.revision.to_string())
        } else {
            Some(format!("{:012x}", digest::truncate(&digest::of_document(document))))
        }
    }
}

/// Limits the number and the length of warnings.
fn bounded(all: &[String]) -> Vec<String> {
    let mut shown: Vec<_> =
        all.iter().take(MAX_WARNINGS).map(|warning| format!("{warning:.MAX_MESSAGE$}")).collect();
    if all.len() > MAX_WARNINGS {
        shown.push(format!("and {} more warnings", all.len() - MAX_WARNINGS));
    }
    shown
}
