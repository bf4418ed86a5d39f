//! Writes through the configuration API. A write is checked against the latest document, stored, and applied on every
//! node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use piko_auth::{Revocation, RevocationList};
use piko_policy::normal_domain;
use piko_wire::EndpointKey;
use piko_wire::rewrite::is_within_domain;
use serde::Serialize;
use tokio::time::sleep;

use super::copy::{LocalCopy, Source};
use super::peers::{self, NodeResult, Synced};
use super::service::Dynamic;
use super::succession::{self, Successors};
use crate::config::weakened::WeakenedGuard;
use crate::dynamic::{Document, Edits, EntryError, EntryKey, KeyChange, Overlay, diff, restore_secrets};
use crate::names::Resource;

/// The maximum number of attempts of one write while other nodes write too.
const MAX_ATTEMPTS: u64 = 20;
/// The maximum number of side effects that one response lists.
const MAX_SIDE_EFFECTS: usize = 100;

/// The hosts and ports that a write would take from agents, each with the endpoint whose agent holds it.
type Contested = BTreeMap<Resource, EndpointKey>;

#[derive(Clone, Copy)]
pub(crate) struct WriteOptions {
    pub(crate) dry_run: bool,
    /// Whether the entries come from an export. An invalid or contested entry is then stored anyway, and stays closed.
    pub(crate) is_restore: bool,
}

#[derive(Debug)]
pub(crate) enum WriteError {
    /// The node has no document yet.
    Starting,
    /// The write may or may not have been stored.
    Store(String),
    NoSuchEntry,
    PreconditionFailed,
    TooLarge(String),
    Invalid(Vec<EntryError>),
}

/// The result of a write, as the API responds with it.
#[derive(Serialize)]
pub(crate) struct Written {
    /// The document's revision after the write. A dry run leaves it unchanged.
    pub(crate) revision: String,
    dry_run: bool,
    pub(crate) changes: Vec<Change>,
    weakened_guards: Vec<WeakenedGuard>,
    pub(crate) warnings: Vec<String>,
    /// The number of revocations in a restored export.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revocations: Option<usize>,
    /// The entries that the write names, whether or not they change.
    #[serde(skip)]
    keys: Vec<EntryKey>,
    /// The result on each node. The list is empty after a dry run.
    nodes: Vec<NodeResult>,
    #[serde(skip)]
    pub(crate) document: Arc<Document>,
}

/// One entry that a write changes.
#[derive(Serialize)]
pub(crate) struct Change {
    pub(crate) entry: EntryKey,
    pub(crate) action: Action,
    keys: Vec<KeyChange>,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Action {
    Created,
    Updated,
    Deleted,
}

impl Action {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Action::Created => "created",
            Action::Updated => "updated",
            Action::Deleted => "deleted",
        }
    }
}

impl Written {
    /// Returns the result of a write to `keys` that has not changed `document` yet.
    fn unchanged(document: Arc<Document>, keys: Vec<EntryKey>, options: WriteOptions) -> Written {
        Written {
            revision: document.revision.to_string(),
            dry_run: options.dry_run,
            changes: Vec::new(),
            weakened_guards: Vec::new(),
            warnings: Vec::new(),
            revocations: None,
            keys,
            nodes: Vec::new(),
            document,
        }
    }
}

impl Dynamic {
    /// Stores the edits that `edit` returns for the latest document. Except for a restore, the write is refused as a
    /// whole if it makes any entry invalid. The returned future must not be canceled.
    pub(crate) async fn write(
        &self,
        edit: impl Fn(&Document) -> Result<Edits, WriteError>,
        options: WriteOptions,
    ) -> Result<Written, WriteError> {
        for attempt in 1..=MAX_ATTEMPTS {
            let Some(mut written) = self.try_write(&edit, options).await? else {
                sleep(Duration::from_millis(rand::random_range(0..10 * attempt))).await;
                continue;
            };
            // The nodes are queried even if nothing changed, so that a client can repeat a write until all confirm it.
            if !options.dry_run {
                self.confirm_on_peers(&mut written, options).await;
            }
            return Ok(written);
        }
        Err(WriteError::Store("other nodes keep writing at the same time".into()))
    }

    /// Makes the other nodes read the store, and adds their results to `written`.
    async fn confirm_on_peers(&self, written: &mut Written, options: WriteOptions) {
        let replies = peers::sync_all(&self.parts.peers).await;
        let known = self.revocations();
        // A restore may replace a tenant with one that has an equal entry, which is not listed as a change.
        let mut tenants = written.keys.iter().filter_map(EntryKey::tenant_id);
        let replaces_tenant =
            options.is_restore && tenants.any(|id| known.deletions(&id).any(Revocation::is_replacement));
        let changes_tenant = replaces_tenant
            || written
                .changes
                .iter()
                .any(|change| change.entry.is_tenant() && change.action != Action::Created);
        for reply in replies {
            written.nodes.push(reply.confirm(written.document.revision, &written.keys, changes_tenant));
        }
    }

    /// Makes one attempt to write, and applies the result on this node. Returns `None` if another node wrote first.
    async fn try_write(
        &self,
        edit: &impl Fn(&Document) -> Result<Edits, WriteError>,
        options: WriteOptions,
    ) -> Result<Option<Written>, WriteError> {
        let copy = &mut *self.copy.lock().await;
        if !copy.is_current {
            return Err(WriteError::Starting);
        }
        copy.pull(&self.parts.store, self.revocations()).await.map_err(WriteError::Store)?;
        let mut applied = self.apply(copy).await;
        let running = self.overlay();
        let current = copy.document.clone().unwrap_or_default();

        let mut edits = edit(&current)?;
        restore_secrets(&mut edits, &current)
            .map_err(|message| WriteError::Invalid(vec![EntryError::new(message)]))?;
        let revocations = self.revocations();
        let successors = Successors::of(&current, &edits, &revocations);
        if !options.is_restore {
            successors.check_no_inheritance(&current, &edits).map_err(WriteError::Invalid)?;
        }

        let mut written = Written::unchanged(current.clone(), edits.keys().cloned().collect(), options);
        if let Some(next) = next_document(&running, &current, edits, &revocations, options)? {
            let overlay = self.compile(next.clone()).await.map_err(WriteError::Store)?;
            written.changes = describe(&current, &next);
            let effects = self.review(&running, &overlay, &written.changes, &successors, options)?;
            written.weakened_guards = overlay.weakened_since(&running);
            written.warnings = [overlay.warnings(written.keys.iter()), effects].concat();
            if !options.dry_run {
                successors.wait_for_new_tokens().await;
                if !self.push(copy, &current, &next).await? {
                    return Ok(None);
                }
                written.revision = next.revision.to_string();
                written.document = next;
                applied = self.apply_compiled(copy, Some(overlay)).await;
            }
        } else {
            written.warnings = running.warnings(written.keys.iter());
        }

        if !options.is_restore {
            written.warnings.extend(succession::pending_warnings(
                &written.keys,
                &written.document,
                &revocations,
            ));
        }
        let error = applied.err().or_else(|| peers::first_error(&self.port_errors(), &written.keys));
        if !options.dry_run {
            written.nodes.push(NodeResult::new(self.parts.peers.table.local_id(), error));
        }
        Ok(Some(written))
    }

    /// Checks that the write that turns `running` into `next` is allowed, and returns warnings about its side effects.
    fn review(
        &self,
        running: &Overlay,
        next: &Overlay,
        changes: &[Change],
        successors: &Successors,
        options: WriteOptions,
    ) -> Result<Vec<String>, WriteError> {
        let contested = self.contested_claims(next, changes);
        if !options.is_restore {
            check_no_new_errors(running, next, changes)?;
            check_uncontested(&contested, changes)?;
        }

        let mut effects = self.side_effects(running, next, &contested);
        if !options.is_restore {
            effects.extend(successors.warnings());
        }
        if let Some(document) = &next.document {
            effects.extend(succession::deletion_warnings(document, running.file()));
        }
        if effects.len() > MAX_SIDE_EFFECTS {
            let more = effects.len() - MAX_SIDE_EFFECTS;
            effects.truncate(MAX_SIDE_EFFECTS);
            effects.push(format!("and {more} more; see `piko status config` and `piko token revocations`"));
        }
        Ok(effects)
    }

    /// Replaces `current` with `next`, in the store and then in `copy`. Returns `false` if another node wrote first.
    async fn push(
        &self,
        copy: &mut LocalCopy,
        current: &Document,
        next: &Arc<Document>,
    ) -> Result<bool, WriteError> {
        let Source::Store(source) = &mut copy.source else { return Err(WriteError::Starting) };
        let Some(store) = self.parts.store.current() else { return Err(WriteError::Starting) };
        let is_written = source.push(&store, current, next).await.map_err(WriteError::Store)?;
        if is_written {
            copy.document = Some(next.clone());
        }
        Ok(is_written)
    }

    /// Returns the hosts and ports that the entries would take from the agents of other tenants. Tenants that are
    /// blocked, or that the write deletes, do not count.
    fn contested_claims(&self, next: &Overlay, changes: &[Change]) -> Contested {
        let revocations = self.revocations();
        let deleted: BTreeSet<_> = changes
            .iter()
            .filter(|change| change.action == Action::Deleted)
            .map(|change| &change.entry)
            .collect();
        let mut contested = self.parts.reservations.table().contested_by(&next.hosts);
        contested.retain(|_, owner| {
            owner
                .tenant
                .as_ref()
                .is_none_or(|id| !revocations.blocks(id) && !deleted.contains(&EntryKey::tenant(id.as_str())))
        });
        contested
    }

    /// Describes what a write does beyond its own entries: the entries and addresses that a deletion or a restore
    /// closes, the keys that two tenants now share, and the addresses that agents lose.
    fn side_effects(&self, running: &Overlay, next: &Overlay, contested: &Contested) -> Vec<String> {
        let changed_tenants = next.changed_keys(running).filter(|key| key.is_tenant());
        let shared = changed_tenants.take(MAX_SIDE_EFFECTS).filter_map(|key| shared_key_warning(next, key));
        let closed = next.errors_since(running);
        let contested = contested.iter().map(|(resource, agent)| {
            let entry = next.hosts.owner(resource).map(|owner| format!("endpoints/{owner}"));
            let entry = entry.as_deref().unwrap_or("a tenant's domain or wildcard");
            format!(
                "{resource} is now closed: {entry} and an agent of {agent} both claim it; change the \
                 entry, or stop that agent and wait 5 minutes"
            )
        });
        closed
            .chain(contested)
            .chain(shared)
            .chain(self.parts.reservations.table().displaced_by(&next.hosts))
            .collect()
    }

    /// Returns the entries whose ports this node cannot open, each with its error.
    pub(crate) fn port_errors(&self) -> BTreeMap<EntryKey, String> {
        let overlay = self.overlay();
        let errors = self.parts.reservations.open_ports().into_iter().filter_map(|(port, error)| {
            let key = EntryKey::endpoint(&overlay.hosts.port(port)?.to_string());
            let message = format!("{}.port: {error}", key.config_key());
            Some((key, message))
        });
        errors.collect()
    }

    /// Handles another node's request to read the store. Returns `None` for any other peer request.
    pub(crate) async fn handle_peer_request(self: &Arc<Self>, method: &Method, path: &str) -> Option<Synced> {
        if (method, path) != (&Method::POST, peers::PATH) {
            return None;
        }
        if !self.uses_store {
            self.polls.request();
            return None;
        }
        let this = self.clone();
        let synced = self.runtime.spawn(async move {
            let copy = &mut *this.copy.lock().await;
            let error = this.sync(copy).await.err();
            if copy.is_stale {
                // The store is unreachable, but the write may have deleted a tenant, which the revocations would show.
                this.parts.revocations.pull_soon();
            }
            Synced {
                revision: copy.document.as_ref().map_or(0, |document| document.revision),
                error,
                closes_tunnels: true,
                revokes_deleted: true,
                port_errors: this.port_errors(),
            }
        });
        synced.await.ok()
    }
}

/// Returns the document that results from `edits`, or `None` if they change nothing.
fn next_document(
    running: &Overlay,
    current: &Document,
    edits: Edits,
    revocations: &RevocationList,
    options: WriteOptions,
) -> Result<Option<Arc<Document>>, WriteError> {
    let former = former_domains(running, &edits);
    // Two owners of an ID may have equal entries. A restore therefore gives a replaced tenant a new revision, which is
    // all that shows that a node has the present owner's entry.
    let is_replaced = |key: &EntryKey| {
        let stored = key.tenant_id().zip(current.get(key));
        options.is_restore
            && stored.is_some_and(|(id, (revision, _))| revocations.is_superseded(&id, revision))
    };
    let Some(mut next) = current.edit_renewing(edits, is_replaced).map_err(WriteError::TooLarge)? else {
        return Ok(None);
    };
    if options.is_restore {
        next = next.with_orphans();
    }
    Ok(Some(Arc::new(next.with_former_domains(former))))
}

/// Returns a warning if the agents of the tenant `key` have the same keys as those of another tenant.
fn shared_key_warning(overlay: &Overlay, key: &EntryKey) -> Option<String> {
    let (id, auth) = overlay.agent_tenants.iter().find(|(id, _)| id.as_str() == key.name())?;
    let (other, _) = overlay.agent_tenants.iter().find(|(other, same)| other != id && same == auth)?;
    Some(format!(
        "{key} has the same upstream.auth as {other}, so a token without a tenant claim serves both"
    ))
}

/// Returns the domains that `edits` takes from tenants, by deleting a tenant or by changing its list. Their hosts would
/// otherwise fall to the default tenant, or to the owner of a shorter domain.
fn former_domains(running: &Overlay, edits: &Edits) -> Vec<String> {
    let shared: Vec<_> = running.config.proxy.domains.iter().map(|domain| normal_domain(domain)).collect();
    let mut former = Vec::new();
    for (key, json) in edits.iter().filter(|(key, _)| key.is_tenant()) {
        let Some(tenant) = running.config.proxy.tenants.get(key.name()) else { continue };
        let kept = json.as_deref().map(listed_domains).unwrap_or_default();
        let is_kept = |domain: &str| longest_match(domain, &kept) > longest_match(domain, &shared);
        let domains = tenant.domains.iter().map(|domain| normal_domain(domain));
        former.extend(domains.filter(|domain| !is_kept(domain)));
    }
    former
}

/// Returns the length of the longest of `domains` that is or contains the host.
fn longest_match(host: &str, domains: &[String]) -> Option<usize> {
    domains.iter().filter(|domain| is_within_domain(host, domain)).map(String::len).max()
}

/// Returns the normalized domains in a tenant's entry, which has not been checked yet.
fn listed_domains(json: &str) -> Vec<String> {
    let entry: serde_json::Value = serde_json::from_str(json).unwrap_or_default();
    let domains = entry["proxy"]["domains"].as_array().into_iter().flatten();
    domains.filter_map(serde_json::Value::as_str).map(normal_domain).collect()
}

/// Lists the entries that differ between two documents, sorted by key.
fn describe(current: &Document, next: &Document) -> Vec<Change> {
    let changes = next.differences(current).filter_map(|(key, after, before)| {
        let before = before.and_then(|record| record.json.as_deref());
        let after = after.and_then(|record| record.json.as_deref());
        let action = match (before, after) {
            _ if before == after => return None,
            (None, _) => Action::Created,
            (Some(_), Some(_)) => Action::Updated,
            (Some(_), None) => Action::Deleted,
        };
        Some(Change { entry: key.clone(), action, keys: diff(before, after) })
    });
    changes.collect()
}

fn only_deletes(changes: &[Change]) -> bool {
    changes.iter().all(|change| change.action == Action::Deleted)
}

/// Refuses a write that would take a host or port from an agent. A write that only deletes is never refused.
fn check_uncontested(contested: &Contested, changes: &[Change]) -> Result<(), WriteError> {
    if contested.is_empty() || only_deletes(changes) {
        return Ok(());
    }
    let errors = contested.iter().map(|(resource, owner)| {
        EntryError::new(format!(
            "{resource} is claimed by an agent of {owner}; to take it, first add it to the entry \
             endpoints/{owner}, and remove it there in this write; or revoke the agent's token and \
             wait 5 minutes"
        ))
    });
    Err(WriteError::Invalid(errors.collect()))
}

/// Refuses a write that has an invalid entry or makes another one invalid. An entry that a reload has already made
/// invalid does not block writes to others, and a write that only deletes is never refused. `changes` must be sorted.
fn check_no_new_errors(running: &Overlay, next: &Overlay, changes: &[Change]) -> Result<(), WriteError> {
    if only_deletes(changes) {
        return Ok(());
    }
    let is_written = |key| changes.binary_search_by(|change| change.entry.cmp(key)).is_ok();
    let new = next.errors.iter().filter(|(key, _)| is_written(*key) || !running.errors.contains_key(*key));
    let new: Vec<_> = new.map(|(_, error)| error.clone()).collect();
    if new.is_empty() { Ok(()) } else { Err(WriteError::Invalid(new)) }
}
