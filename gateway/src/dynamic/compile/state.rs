//! An overlay, and what it reports.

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

/// Maximum characters of an error message, which may quote an entry.
const MAX_MESSAGE: usize = 1000;
/// Maximum warnings in a response, or in the log for one change.
const MAX_WARNINGS: usize = 100;

/// Immutable: a reload or another document builds a new one.
pub(crate) struct Overlay {
    /// The file, with the dynamic `proxy.tenants`. Of dynamic endpoints it has only the ports.
    pub(crate) config: Arc<Config>,
    /// `None` while the node waits for it. Empty without a source.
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

/// Why an entry is not in effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EntryError {
    pub(crate) message: String,
    /// Its endpoints are closed, or the address that it contests. Otherwise the file's entry applies, or it names nothing.
    pub(crate) closed: bool,
    /// The file has an entry of the same name.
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
    /// An overlay that has none of the document's entries yet.
    pub(super) fn of_file(scope: Arc<Scope>, document: Option<Arc<Document>>) -> Overlay {
        let closed =
            document.is_none().then(|| DynamicEntry::closed("*", "the dynamic document is not loaded yet"));
        Overlay {
            config: scope.file.clone(),
            document,
            policies: closed.into_iter().collect(),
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

    pub(crate) fn file(&self) -> &Arc<Config> {
        &self.scope.file
    }

    /// Whether the node lacks its document, and serves nothing.
    pub(crate) fn is_waiting(&self) -> bool {
        self.document.is_none()
    }

    /// The tenants that are served, unless all are. The agents of a deleted tenant stay connected, and without
    /// `proxy.auth` their hosts and ports would need no token. A node cannot tell such a tenant from one that it never knew.
    pub(crate) fn known_tenants(&self) -> Option<HashSet<TenantId>> {
        let file = self.file();
        let ids =
            file.proxy.tenants.keys().map(String::as_str).chain(self.tenants.keys().map(EntryKey::name));
        (file.dynamic.is_enabled() && !file.proxy.auth.is_enabled())
            .then(|| ids.chain([CLOSED_TENANT]).filter_map(|id| id.parse().ok()).collect())
    }

    /// Whether the ports' keys are the same in both.
    pub(crate) fn has_same_tenants(&self, other: &Overlay) -> bool {
        self.agent_tenants == other.agent_tenants && self.config.proxy.tenants == other.config.proxy.tenants
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &EntryKey> {
        self.document.iter().flat_map(|document| document.entries()).map(|(key, _)| key)
    }

    /// A dynamic entry of `proxy.endpoints`, if it is well-formed.
    pub(super) fn entry(&self, key: &EntryKey) -> Option<&EndpointConfig> {
        Some(&self.endpoints.get(key)?.result.as_ref().ok()?.config)
    }

    /// `proxy.endpoints` of the file and the document.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&str, &EndpointConfig)> {
        let file = self.file().proxy.endpoints.iter().map(|(name, entry)| (name.as_str(), entry));
        file.chain(self.keys().filter_map(|key| Some((key.name(), self.entry(key)?))))
    }

    /// The warnings that these entries would get in the file.
    pub(crate) fn warnings<'k>(&self, keys: impl Iterator<Item = &'k EntryKey>) -> Vec<String> {
        let (tenants, keys): (Vec<_>, Vec<_>) = keys.partition(|key| key.is_tenant());
        let entries: Vec<_> =
            keys.into_iter().filter_map(|key| Some((key.name(), self.entry(key)?))).collect();
        let mut all = exposure::of_entries(&self.config.proxy, &entries);
        all.extend(warnings::of_entries(&self.config.proxy, &entries, &[]));
        // A new tenant may fall under an earlier pattern.
        for (pattern, _) in self.entries().take_while(|_| !tenants.is_empty()) {
            let warning = warnings::matched_tenants(pattern, tenants.iter().map(|key| key.name()));
            all.extend(warning.filter(|warning| !all.contains(warning)));
        }
        let more =
            (all.len() > MAX_WARNINGS).then(|| format!("and {} more warnings", all.len() - MAX_WARNINGS));
        all.iter().take(MAX_WARNINGS).map(|warning| format!("{warning:.MAX_MESSAGE$}")).chain(more).collect()
    }

    /// The endpoints that an entry is meant for, if its name shows that.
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

    pub(crate) fn changed_keys<'o>(&'o self, other: &'o Overlay) -> impl Iterator<Item = &'o EntryKey> {
        let documents = self.document.as_deref().zip(other.document.as_deref());
        documents.into_iter().flat_map(|(own, theirs)| own.differences(theirs)).map(|(key, ..)| key)
    }

    /// The digest of the file's policies and the document. `key` is the same in every call.
    pub(crate) fn digest(&self, key: Option<&[u8; 32]>) -> u64 {
        *self.digest.get_or_init(|| self.scope.digest.with(self.file(), self.document.as_deref(), key))
    }

    /// Names the document as all nodes do. The revisions of a polled one are this node's own.
    pub(crate) fn revision(&self) -> Option<String> {
        if !self.file().dynamic.is_enabled() {
            return None;
        }
        let document = self.document.as_ref()?;
        Some(match self.file().dynamic.store {
            true => document.revision.to_string(),
            false => format!("{:012x}", digest::truncate(&digest::of_document(document))),
        })
    }
}
