//! A write through the configuration API: checked against the latest document, stored, and applied on every node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use piko_auth::Revocation;
use piko_policy::normal_domain;
use piko_wire::EndpointKey;
use serde::Serialize;
use tokio::time::sleep;

use super::copy::Source;
use super::peers::{self, NodeResult, Synced};
use super::service::Dynamic;
use super::succession::{self, Successors};
use crate::config::weakened::WeakenedGuard;
use crate::dynamic::{Document, Edits, EntryError, EntryKey, KeyChange, Overlay, diff, restore_secrets};
use crate::names::Resource;

/// Attempts of one write while other nodes write too.
const MAX_ATTEMPTS: u64 = 20;
/// Maximum side effects listed in one response.
const MAX_SIDE_EFFECTS: usize = 100;

/// Hosts and ports, with the endpoints whose agents hold them.
type Contested = BTreeMap<Resource, EndpointKey>;

#[derive(Clone, Copy)]
pub(crate) struct WriteOptions {
    pub(crate) dry_run: bool,
    /// The entries are those of an export. One that is invalid or contested is stored all the same, and stays closed.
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

#[derive(Serialize)]
pub(crate) struct Written {
    /// Of the document. A dry run leaves it as it is.
    pub(crate) revision: String,
    dry_run: bool,
    pub(crate) changes: Vec<Change>,
    weakened_guards: Vec<WeakenedGuard>,
    pub(crate) warnings: Vec<String>,
    /// The number in a restored export.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revocations: Option<usize>,
    /// The entries that the write names, whether or not they change.
    #[serde(skip)]
    keys: Vec<EntryKey>,
    /// Empty after a dry run.
    nodes: Vec<NodeResult>,
    #[serde(skip)]
    pub(crate) document: Arc<Document>,
}

#[derive(Serialize)]
pub(crate) struct Change {
    pub(crate) entry: EntryKey,
    /// `created`, `updated` or `deleted`.
    pub(crate) action: &'static str,
    keys: Vec<KeyChange>,
}

impl Dynamic {
    /// Stores what `edit` returns for the latest document. Except for a restore, it is refused as a whole if it makes any
    /// entry invalid. Do not cancel it.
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
            // Also without a change, so that a client can repeat a write until every node confirms it.
            if !options.dry_run {
                let replies = peers::sync_all(&self.parts.peers).await.into_iter();
                let known = self.revocations();
                // A restore may replace a tenant with one that has an equal entry.
                let mut restored =
                    written.keys.iter().take_while(|_| options.is_restore).filter_map(EntryKey::tenant_id);
                let changes_tenant = restored.any(|id| known.deletions(&id).any(Revocation::is_replacement))
                    || written
                        .changes
                        .iter()
                        .any(|change| change.entry.is_tenant() && change.action != "created");
                written
                    .nodes
                    .extend(replies.map(|reply| {
                        reply.confirm(written.document.revision, &written.keys, changes_tenant)
                    }));
            }
            return Ok(written);
        }
        Err(WriteError::Store("other nodes keep writing at the same time".into()))
    }

    /// Returns `None` if another node wrote first.
    async fn try_write(
        &self,
        edit: &impl Fn(&Document) -> Result<Edits, WriteError>,
        WriteOptions { dry_run, is_restore }: WriteOptions,
    ) -> Result<Option<Written>, WriteError> {
        let copy = &mut *self.copy.lock().await;
        if !copy.is_current {
            return Err(WriteError::Starting);
        }
        copy.pull(&self.parts.store, self.revocations()).await.map_err(WriteError::Store)?;
        let mut result = self.settle(copy, None).await;
        let running = self.overlay();
        let current = copy.document.clone().unwrap_or_default();
        let mut edits = edit(&current)?;
        restore_secrets(&mut edits, &current)
            .map_err(|message| WriteError::Invalid(vec![EntryError::new(message)]))?;
        let revocations = self.revocations();
        let successors = Successors::of(&current, &edits, &revocations);
        if !is_restore {
            successors.check_no_inheritance(&current, &edits).map_err(WriteError::Invalid)?;
        }
        let mut changes = Vec::new();
        let mut weakened_guards = Vec::new();
        let mut document = current.clone();
        let keys: Vec<_> = edits.keys().cloned().collect();
        let mut warnings = None;
        let former = former_domains(&running, &edits);
        // Two owners may have equal entries, so only the revision shows that a node has the present one's.
        let is_replaced = |key: &EntryKey| {
            let stored = key.tenant_id().zip(current.get(key));
            is_restore && stored.is_some_and(|(id, (revision, _))| revocations.is_superseded(&id, revision))
        };
        if let Some(next) = current.edit_renewing(edits, is_replaced).map_err(WriteError::TooLarge)? {
            let next = if is_restore { next.with_orphans() } else { next };
            let next = Arc::new(next.with_former_domains(former));
            let overlay = self.compile(next.clone()).await.map_err(WriteError::Store)?;
            changes = describe(&current, &next);
            let contested = self.contested_claims(&overlay, &changes);
            if !is_restore {
                check_no_new_errors(&running, &overlay, &changes)?;
                check_uncontested(&contested, &changes)?;
            }
            weakened_guards = overlay.weakened_since(&running);
            let mut effects = self.side_effects(&running, &overlay, &contested);
            if !is_restore {
                effects.extend(successors.warnings());
            }
            effects.extend(succession::deletion_warnings(&next, running.file()));
            if effects.len() > MAX_SIDE_EFFECTS {
                let more = effects.split_off(MAX_SIDE_EFFECTS).len();
                effects
                    .push(format!("and {more} more; see `piko status config` and `piko token revocations`"));
            }
            warnings = Some([overlay.warnings(keys.iter()), effects].concat());
            if !dry_run {
                successors.wait_for_new_tokens().await;
                let Source::Store(source) = &mut copy.source else { return Err(WriteError::Starting) };
                let Some(store) = self.parts.store.current() else { return Err(WriteError::Starting) };
                if !source.push(&store, &current, &next).await.map_err(WriteError::Store)? {
                    return Ok(None);
                }
                copy.document = Some(next.clone());
                document = next;
                result = self.settle(copy, Some(overlay)).await;
            }
        }
        let mut warnings = warnings.unwrap_or_else(|| running.warnings(keys.iter()));
        if !is_restore {
            warnings.extend(succession::pending_warnings(&keys, &document, &revocations));
        }
        let error = result.err().or_else(|| peers::first_error(&self.port_errors(), &keys));
        let own = (!dry_run).then(|| NodeResult::new(self.parts.peers.table.local_id(), error));
        let revision = document.revision.to_string();
        let nodes = own.into_iter().collect();
        Ok(Some(Written {
            revision,
            dry_run,
            changes,
            weakened_guards,
            warnings,
            revocations: None,
            keys,
            nodes,
            document,
        }))
    }

    /// What the entries would take from the agents of other tenants, unless those are blocked or the write deletes them.
    fn contested_claims(&self, next: &Overlay, changes: &[Change]) -> Contested {
        let revocations = self.revocations();
        let deleted: BTreeSet<_> =
            changes.iter().filter(|change| change.action == "deleted").map(|change| &change.entry).collect();
        let mut contested = self.parts.reservations.table().contested_by(&next.hosts);
        contested.retain(|_, owner| {
            owner
                .tenant
                .as_ref()
                .is_none_or(|id| !revocations.blocks(id) && !deleted.contains(&EntryKey::tenant(id.as_str())))
        });
        contested
    }

    /// The entries and addresses that a deletion or a restore closes, copied keys, and the addresses that agents lose.
    fn side_effects(&self, running: &Overlay, next: &Overlay, contested: &Contested) -> Vec<String> {
        let shared = next.changed_keys(running).filter(|key| key.is_tenant()).take(MAX_SIDE_EFFECTS).filter_map(|key| {
            let (id, auth) = next.agent_tenants.iter().find(|(id, _)| id.as_str() == key.name())?;
            let (other, _) = next.agent_tenants.iter().find(|(other, same)| other != id && same == auth)?;
            Some(format!("{key} has the same upstream.auth as {other}, so a token without a tenant claim serves both"))
        });
        let closed = next.errors.iter().filter(|(key, _)| !running.errors.contains_key(*key));
        let closed = closed.map(|(key, error)| {
            format!(
                "{key} is {}: {}",
                if error.closed { "now closed" } else { "not in effect" },
                error.message
            )
        });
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

    /// The entries whose ports this node cannot open.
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
                // The write may have deleted a tenant.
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

/// The domains of the tenants that `edits` deletes. Without `proxy.domains`, they would fall to the default tenant.
fn former_domains(running: &Overlay, edits: &Edits) -> Vec<String> {
    let proxy = &running.config.proxy;
    let deleted =
        edits.iter().filter(|(key, json)| key.is_tenant() && json.is_none() && proxy.domains.is_empty());
    let tenants = deleted.filter_map(|(key, _)| proxy.tenants.get(key.name()));
    tenants.flat_map(|tenant| &tenant.domains).map(|domain| normal_domain(domain)).collect()
}

fn describe(current: &Document, next: &Document) -> Vec<Change> {
    let changes = next.differences(current).filter_map(|(key, after, before)| {
        let [before, after] = [before, after].map(|record| record?.json.as_deref());
        let action = match (before, after) {
            _ if before == after => return None,
            (None, _) => "created",
            (Some(_), Some(_)) => "updated",
            (Some(_), None) => "deleted",
        };
        Some(Change { entry: key.clone(), action, keys: diff(before, after) })
    });
    changes.collect()
}

/// Nothing blocks a deletion.
fn check_uncontested(contested: &Contested, changes: &[Change]) -> Result<(), WriteError> {
    if contested.is_empty() || changes.iter().all(|change| change.action == "deleted") {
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

/// An entry that a reload has made invalid does not block writes to others, and nothing blocks a deletion. `changes` is sorted.
fn check_no_new_errors(running: &Overlay, next: &Overlay, changes: &[Change]) -> Result<(), WriteError> {
    if changes.iter().all(|change| change.action == "deleted") {
        return Ok(());
    }
    let is_written = |key| changes.binary_search_by(|change| change.entry.cmp(key)).is_ok();
    let new = next.errors.iter().filter(|(key, _)| is_written(*key) || !running.errors.contains_key(*key));
    let new: Vec<_> = new.map(|(_, error)| error.clone()).collect();
    if new.is_empty() { Ok(()) } else { Err(WriteError::Invalid(new)) }
}
