//! The `dynamic.store` source, which keeps the document as one hash in the shared store and changes it only by
//! compare-and-set.
//!
//! Each field is named after an entry's key. Its value is `REVISION JSON`, without the JSON for a tombstone. A node
//! merges what it reads with its own copy, and writes back what the store has lost, so neither an empty server nor a
//! stale replica removes an entry. A copy of a different document is never merged.

use std::collections::HashMap;
use std::sync::Arc;

use piko_store::{Store, StoreError};
use tracing::warn;

use super::discarded::Discarded;
use crate::dynamic::{Document, EntryKey, Record};

const KEY: &str = "config";
/// The field with a random value that identifies the document for life. Release 0.4.0 neither writes nor removes it.
const ID: &str = ".id";
/// The field with a random value that every write replaces. Revisions cannot serve for that, because they would repeat
/// after a failover.
const VERSION: &str = ".version";
/// The field with the version before the last write.
const PREVIOUS: &str = ".previous";
/// The field with the records of the last write, which spare a node at the [`PREVIOUS`] version from reading the whole
/// hash. It is empty if the write was too large or removed fields.
const CHANGES: &str = ".changes";
const HORIZON: &str = ".horizon";
/// The maximum size of [`CHANGES`] in bytes. It is small because every poll reads that field.
const MAX_CHANGES: usize = 32 << 10;
/// The maximum number of attempts to refill the store while other nodes do the same.
const MAX_REFILLS: usize = 3;

pub(super) struct StoreSource {
    /// The version at which the store had exactly this node's document, if that is known. A missing hash has the empty
    /// version.
    version: Option<String>,
    /// Whether this node's document came from a URL. Such a document may fill an empty store, but is not merged into
    /// one that has a document.
    pub(super) is_foreign: bool,
    /// The [`ID`] of this node's document.
    pub(super) id: Option<String>,
}

impl StoreSource {
    pub(super) fn new(is_foreign: bool, id: Option<String>) -> StoreSource {
        StoreSource { version: None, is_foreign, id }
    }

    /// Brings `document` and the store up to date with each other. `document` may advance despite an error.
    pub(super) async fn pull(
        &mut self,
        store: &Store,
        document: &mut Option<Arc<Document>>,
        discarded: &mut Discarded,
    ) -> Result<(), String> {
        if let Some(current) = document.as_mut()
            && self.follow(store, current).await?
        {
            return Ok(());
        }
        for _ in 0..MAX_REFILLS {
            if self.merge_and_refill(store, document, discarded).await? {
                return Ok(());
            }
        }
        Err("dynamic.store: the store lacks entries, and keeps changing".into())
    }

    /// Reads the whole hash, merges it into `document`, and writes back what the store lacks. Returns `false` if
    /// another node wrote first.
    async fn merge_and_refill(
        &mut self,
        store: &Store,
        document: &mut Option<Arc<Document>>,
        discarded: &mut Discarded,
    ) -> Result<bool, String> {
        self.version = None;
        let mut fields = store.hash(KEY).await.map_err(unavailable)?;
        let version = fields.remove(VERSION).unwrap_or_default();
        let id = fields.remove(ID);
        let stored = decode(&fields)?;
        let is_empty = version.is_empty();

        if !is_empty
            && let Some(own) = document.take_if(|own| !self.is_same_document(own, &stored, id.as_deref()))
        {
            discarded.add(own, &stored, "this node's copy is not of the store's document");
            self.id = None;
            self.is_foreign = false;
        }

        let merged = Arc::new(document.as_ref().map_or_else(|| stored.clone(), |own| own.merge(&stored)));
        *document = Some(merged.clone());
        let lacks_id = id.is_none() && !is_empty;
        if id.is_some() {
            self.id = id;
        }
        if *merged == stored && !lacks_id {
            self.version = Some(version);
            return Ok(true);
        }

        // The store's copy is kept before the write, because the write may succeed without a response.
        let stored = Arc::new(stored);
        discarded.add(stored.clone(), &merged, "the store is older than this node's copy");
        if !self.commit(store, &version, &stored, &merged).await? {
            return Ok(false);
        }
        let entries = merged.differences(&stored).count();
        if entries > 0 {
            warn!(entries, "dynamic.store: the store lacked entries; restored them from this node's copy");
        }
        Ok(true)
    }

    /// Returns whether `own` and `stored` are copies of the same document. If an ID is missing, a record that both have
    /// counts as proof.
    fn is_same_document(&self, own: &Document, stored: &Document, stored_id: Option<&str>) -> bool {
        if self.is_foreign {
            return false;
        }
        match (self.id.as_deref(), stored_id) {
            (Some(id), Some(stored_id)) => id == stored_id,
            _ => own.records.iter().any(|(key, record)| stored.records.get(key) == Some(record)),
        }
    }

    /// Catches up from [`CHANGES`] if the store is at most one write ahead. Returns `false` if the whole hash must be
    /// read instead.
    async fn follow(&mut self, store: &Store, document: &mut Arc<Document>) -> Result<bool, String> {
        let Some(known) = &self.version else { return Ok(false) };
        let fields = store.hash_fields(KEY, &[VERSION, PREVIOUS, CHANGES]).await.map_err(unavailable)?;
        let Ok([version, previous, changes]) = <[_; 3]>::try_from(fields) else { return Ok(false) };
        if version.as_deref().unwrap_or_default() == known {
            return Ok(true);
        }
        if previous.as_ref() != Some(known) {
            return Ok(false);
        }
        let Some(changes) = changes.and_then(|json| serde_json::from_str(&json).ok()) else {
            return Ok(false);
        };

        let changes = decode(&changes)?;
        let next = Arc::make_mut(document);
        next.revision = next.revision.max(changes.revision);
        next.records.extend(changes.records);
        self.version = version;
        Ok(true)
    }

    /// Replaces `current`, which must be the result of the last [`StoreSource::pull`], with `next`. Returns `false` if
    /// another node wrote first.
    pub(super) async fn push(
        &mut self,
        store: &Store,
        current: &Document,
        next: &Document,
    ) -> Result<bool, String> {
        let Some(version) = self.version.clone() else { return Ok(false) };
        self.commit(store, &version, current, next).await
    }

    /// Writes the records in which `next` differs from `stored`, if the store is still at `version`. Returns whether it
    /// was.
    async fn commit(
        &mut self,
        store: &Store,
        version: &str,
        stored: &Document,
        next: &Document,
    ) -> Result<bool, String> {
        let records = next
            .differences(stored)
            .map(|(key, record, _)| (key.as_str(), record.map(encode).unwrap_or_default()));
        let mut fields: Vec<_> = records.collect();
        let is_small =
            fields.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() <= MAX_CHANGES;
        let only_sets = next.horizon == stored.horizon && fields.iter().all(|(_, value)| !value.is_empty());
        let changes = if is_small && only_sets {
            let by_key: HashMap<_, _> = fields.iter().cloned().collect();
            serde_json::to_string(&by_key).unwrap_or_default()
        } else {
            String::new()
        };

        let next_version = hex::encode(rand::random::<[u8; 16]>());
        let id = self.id.clone().unwrap_or_else(|| next_version.clone());
        fields.extend([
            (ID, id.clone()),
            (VERSION, next_version.clone()),
            (PREVIOUS, version.to_owned()),
            (CHANGES, changes),
            (HORIZON, next.horizon.to_string()),
        ]);

        let is_written = store.update_hash(KEY, (VERSION, version), &fields).await.map_err(unavailable)?;
        if is_written {
            self.version = Some(next_version);
            self.id = Some(id);
            self.is_foreign = false;
        }
        Ok(is_written)
    }
}

fn unavailable(error: StoreError) -> String {
    format!("dynamic.store: {error}")
}

fn encode(Record { revision, json }: &Record) -> String {
    format!("{revision} {}", json.as_deref().unwrap_or_default())
}

/// Decodes the fields of the hash. Fields that are not entries are ignored, since a later version may add some.
fn decode(fields: &HashMap<String, String>) -> Result<Document, String> {
    let horizon = fields.get(HORIZON).and_then(|horizon| horizon.parse().ok()).unwrap_or_default();
    let mut document = Document { horizon, ..Document::default() };
    for (key, value) in fields {
        let Some(key) = EntryKey::parse(key) else { continue };
        let parts = value.split_once(' ').and_then(|(revision, json)| Some((revision.parse().ok()?, json)));
        let (revision, json) = parts.ok_or_else(|| {
            format!("dynamic.store: the field {key} of the hash `{KEY}` was not written by a node; delete the hash")
        })?;
        document.revision = document.revision.max(revision);
        document.records.insert(key, Record { revision, json: (!json.is_empty()).then(|| json.into()) });
    }
    Ok(document)
}
