//! The dynamic document. Its entries have revisions, so that two copies merge without losing a write or reviving a
//! deleted entry.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use piko_config::limits::MAX_VALUES;
use piko_units::unix_millis;
use piko_wire::TenantId;
use serde::{Deserialize, Serialize};

/// The maximum size of a document in bytes, both as text and as the sum of its entries.
pub(crate) const MAX_DOCUMENT_BYTES: usize = piko_config::limits::MAX_BYTES;
const MAX_ENTRIES: usize = 50_000;
/// The size that the sections around the entries add to [`Document::export_size`].
const EMPTY_EXPORT_SIZE: ExportSize = ExportSize { entries: 0, bytes: 66, values: 6 };
/// The number of tombstones above which the older ones are dropped.
const MAX_TOMBSTONES: usize = if cfg!(test) { 4 } else { 10_000 };

const ENDPOINTS: &str = "endpoints/";
const TENANTS: &str = "tenants/";
/// The prefix of the tombstones that record the domains that tenants have lost. They cannot collide with a tenant,
/// because no ID has a slash, and release 0.4.0 keeps them like any other tombstone.
const FORMER_DOMAINS: &str = "tenants//";

/// The key of an entry: `endpoints/NAME` or `tenants/ID`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct EntryKey(Arc<str>);

/// The latest write of one entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) revision: u64,
    /// The entry as JSON with sorted keys, or `None` for a tombstone.
    pub(crate) json: Option<Arc<str>>,
}

/// The entries that one write changes. `None` deletes an entry.
pub(crate) type Edits = BTreeMap<EntryKey, Option<Arc<str>>>;

/// The dynamic endpoints and tenants, with the tombstones of deleted ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Document {
    /// The highest revision of any record, or 0 for a new document.
    pub(crate) revision: u64,
    /// Tombstones up to this revision have been dropped.
    pub(crate) horizon: u64,
    pub(crate) records: BTreeMap<EntryKey, Record>,
}

/// Upper bounds of the size of an export, which must be within the limits to be restored.
struct ExportSize {
    entries: usize,
    bytes: usize,
    values: usize,
}

impl EntryKey {
    pub(super) fn endpoint(name: &str) -> EntryKey {
        EntryKey([ENDPOINTS, name].concat().into())
    }

    pub(crate) fn tenant(id: &str) -> EntryKey {
        EntryKey([TENANTS, id].concat().into())
    }

    /// Returns the key of the tombstone that [`Document::with_orphans`] writes for a tenant. It never has an entry.
    fn orphans(id: &TenantId) -> EntryKey {
        EntryKey::tenant(&format!("{id}/orphans"))
    }

    pub(crate) fn parse(text: &str) -> Option<EntryKey> {
        let name = text.strip_prefix(ENDPOINTS).or(text.strip_prefix(TENANTS))?;
        (!name.is_empty()).then(|| EntryKey(text.into()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn is_tenant(&self) -> bool {
        self.0.starts_with(TENANTS)
    }

    /// Returns the tenant's ID, if this is the key of a tenant and the ID is valid.
    pub(crate) fn tenant_id(&self) -> Option<TenantId> {
        self.0.strip_prefix(TENANTS)?.parse().ok()
    }

    /// Returns the tenant of an endpoint or pattern, if its name starts with one.
    pub(super) fn endpoint_tenant(&self) -> Option<TenantId> {
        self.0.strip_prefix(ENDPOINTS)?.split_once('/')?.0.trim().parse().ok()
    }

    /// Returns the dotted key that this entry would have in the configuration file.
    pub(super) fn config_key(&self) -> String {
        format!("proxy.{}", self.0.replacen('/', ".", 1))
    }

    /// The endpoint's name or pattern, or the tenant's ID.
    pub(crate) fn name(&self) -> &str {
        self.0.split_once('/').map_or("", |(_, name)| name)
    }
}

impl fmt::Display for EntryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Document {
    /// An entry's revision and JSON.
    pub(crate) fn get(&self, key: &EntryKey) -> Option<(u64, &Arc<str>)> {
        self.records.get(key).and_then(|record| Some((record.revision, record.json.as_ref()?)))
    }

    /// The revision of a tenant's entry.
    pub(crate) fn tenant_revision(&self, id: &TenantId) -> Option<u64> {
        self.get(&EntryKey::tenant(id.as_str())).map(|(revision, _)| revision)
    }

    /// Returns the revision for a new write. It is taken from the clock, so that it is later than any revision that the
    /// store has lost and this node never saw.
    pub(crate) fn next_revision(&self) -> u64 {
        let now = unix_millis();
        now.max(self.revision.saturating_add(1))
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&EntryKey, &Arc<str>)> {
        self.records.iter().filter_map(|(key, record)| Some((key, record.json.as_ref()?)))
    }

    /// Returns the domains that tenants have lost. Only a document in the store records them.
    pub(crate) fn former_domains(&self) -> impl Iterator<Item = &str> {
        self.records
            .range(EntryKey(FORMER_DOMAINS.into())..)
            .map_while(|(key, _)| key.0.strip_prefix(FORMER_DOMAINS))
    }

    /// The tenants that are deleted, with the revisions that deleted them.
    pub(crate) fn deleted_tenants(&self) -> impl Iterator<Item = (TenantId, u64)> {
        let tombstones =
            self.records.range(EntryKey(TENANTS.into())..).filter(|(_, record)| record.json.is_none());
        tombstones.filter_map(|(key, record)| Some((key.tenant_id()?, record.revision)))
    }

    /// Records the domains that tenants lose as part of the latest write.
    pub(super) fn with_former_domains(mut self, domains: impl IntoIterator<Item = String>) -> Document {
        for domain in domains {
            let tombstone = Record { revision: self.revision, json: None };
            self.records.insert(EntryKey([FORMER_DOMAINS, &domain].concat().into()), tombstone);
        }
        self
    }

    /// Records that the latest write, a restore, has brought back entries that deleted tenants left.
    pub(super) fn with_orphans(mut self) -> Document {
        let written = self
            .records
            .iter()
            .filter(|(_, record)| record.revision == self.revision && record.json.is_some());
        let ids =
            written.filter_map(|(key, _)| key.endpoint_tenant()).filter(|id| self.orphaned_at(id).is_some());
        for id in ids.collect::<Vec<_>>() {
            self.records.insert(EntryKey::orphans(&id), Record { revision: self.revision, json: None });
        }
        self
    }

    /// If the tenant has a tombstone, returns the revision up to which the entries under its ID belong to the deleted
    /// tenant.
    pub(super) fn orphaned_at(&self, id: &TenantId) -> Option<u64> {
        let tombstone =
            self.records.get(&EntryKey::tenant(id.as_str())).filter(|record| record.json.is_none())?;
        let restored = self.records.get(&EntryKey::orphans(id));
        Some(restored.map_or(0, |record| record.revision).max(tombstone.revision))
    }

    /// Adds to `edits` the deletion of every entry that it does not name.
    pub(crate) fn delete_others(&self, edits: &mut Edits) {
        for (key, _) in self.entries() {
            edits.entry(key.clone()).or_default();
        }
    }

    /// Returns the document after one write, or `None` if the write changes nothing.
    ///
    /// # Errors
    /// Returns an error if the document would exceed a limit.
    pub(crate) fn edit(&self, edits: Edits) -> Result<Option<Document>, String> {
        self.edit_renewing(edits, |_| false)
    }

    /// Like [`Document::edit`], but the entries that `renews` selects get the new revision even if they are unchanged.
    pub(super) fn edit_renewing(
        &self,
        mut edits: Edits,
        renews: impl Fn(&EntryKey) -> bool,
    ) -> Result<Option<Document>, String> {
        edits.retain(|key, json| self.get(key).map(|(_, json)| json) != json.as_ref() || renews(key));
        if edits.is_empty() {
            return Ok(None);
        }

        let revision = self.next_revision();
        let mut next = Document { revision, ..self.clone() };
        next.records.extend(edits.into_iter().map(|(key, json)| (key, Record { revision, json })));
        next.drop_old_tombstones();
        next.check_limits(self)?;
        Ok(Some(next))
    }

    /// Checks that the document has not grown beyond a limit since `previous`. A merge or an earlier version may have
    /// exceeded a limit already, which must not prevent a deletion.
    fn check_limits(&self, previous: &Document) -> Result<(), String> {
        let size = self.export_size();
        let exceeds = |size, limit, unit| {
            Err(format!("the document would have {size} {unit}; the limit is {limit} {unit}"))
        };
        if size.entries > MAX_ENTRIES && size.entries > previous.export_size().entries {
            return exceeds(size.entries, MAX_ENTRIES, "entries");
        }
        if size.bytes > MAX_DOCUMENT_BYTES && size.bytes > previous.export_size().bytes {
            return exceeds(size.bytes, MAX_DOCUMENT_BYTES, "bytes");
        }
        if size.values > MAX_VALUES && size.values > previous.export_size().values {
            return exceeds(size.values, MAX_VALUES, "values");
        }
        Ok(())
    }

    fn export_size(&self) -> ExportSize {
        let mut size = EMPTY_EXPORT_SIZE;
        for (key, json) in self.entries() {
            size.entries += 1;
            size.bytes += key.0.len() + json.len();
            if key.is_tenant() {
                // An export repeats the ID, because a tenant has two sections.
                size.bytes += key.name().len();
            }
            size.values += count_values(json);
        }
        size
    }

    /// Once there are too many tombstones, drops those that at least half the limit of later ones follow. That spares
    /// the tombstones of the latest write, which other copies have yet to see.
    fn drop_old_tombstones(&mut self) {
        let tombstones = self.records.values().filter(|record| record.json.is_none());
        let mut revisions: Vec<_> = tombstones.map(|record| record.revision).collect();
        if revisions.len() <= MAX_TOMBSTONES {
            return;
        }
        let first_kept = revisions.len() - MAX_TOMBSTONES / 2;
        let (older, &mut oldest_kept, _) = revisions.select_nth_unstable(first_kept);
        // The tombstones of one write share a revision, and so stay or go together.
        let Some(horizon) = older.iter().copied().filter(|revision| *revision < oldest_kept).max() else {
            return;
        };
        self.horizon = self.horizon.max(horizon);
        self.records.retain(|_, record| record.json.is_some() || record.revision > horizon);
    }

    /// Merges two copies by taking the later write of each entry. If one copy lacks an entry that is older than its
    /// horizon, that entry was deleted.
    pub(crate) fn merge(&self, other: &Document) -> Document {
        let records = self.join(other).filter_map(|(key, own, theirs)| {
            let record = match (own, theirs) {
                (Some(only), None) if only.revision <= other.horizon => None,
                (None, Some(only)) if only.revision <= self.horizon => None,
                _ => own.max(theirs),
            };
            Some((key.clone(), record?.clone()))
        });
        let revision = self.revision.max(other.revision);
        let horizon = self.horizon.max(other.horizon);
        Document { revision, horizon, records: records.collect() }
    }

    /// Returns the keys whose records differ, each with its record in `self` and in `other`.
    pub(crate) fn differences<'d>(&'d self, other: &'d Document) -> impl Iterator<Item = Pair<'d>> {
        self.join(other).filter(|(_, own, theirs)| own != theirs)
    }

    /// Returns the keys of both documents in order, each with its record in `self` and in `other`.
    fn join<'d>(&'d self, other: &'d Document) -> impl Iterator<Item = Pair<'d>> {
        let mut own = self.records.iter().peekable();
        let mut theirs = other.records.iter().peekable();
        std::iter::from_fn(move || {
            let order = match (own.peek(), theirs.peek()) {
                (Some((a, _)), Some((b, _))) => a.cmp(b),
                (Some(_), None) => Ordering::Less,
                _ => Ordering::Greater,
            };
            let own = own.next_if(|_| order.is_le());
            let theirs = theirs.next_if(|_| order.is_ge());
            Some((own.or(theirs)?.0, own.map(|(_, record)| record), theirs.map(|(_, record)| record)))
        })
    }
}

/// Serializes an entry in the form of [`Record::json`].
pub(super) fn canonical(mut entry: serde_json::Value) -> Arc<str> {
    entry.sort_all_objects();
    entry.to_string().into()
}

/// Counts the scalars, lists and mappings in canonical JSON. It scans the bytes, because parsing every entry would slow
/// each write down.
fn count_values(json: &str) -> usize {
    let mut count = 1;
    let mut in_string = false;
    let mut bytes = json.as_bytes().iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => _ = bytes.next(),
            b',' | b'[' | b'{' if !in_string && !matches!(bytes.as_slice(), [b']' | b'}', ..]) => count += 1,
            _ => {}
        }
    }
    count
}

/// A key with its record in each of two documents.
type Pair<'d> = (&'d EntryKey, Option<&'d Record>, Option<&'d Record>);

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn write(document: &Document, name: u8, value: Option<u8>) -> Document {
        let edit = (EntryKey::endpoint(&name.to_string()), value.map(|value| value.to_string().into()));
        document.edit([edit].into()).unwrap().unwrap_or_else(|| document.clone())
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        /// An empty store and a stale replica are both earlier copies.
        #[test]
        fn an_earlier_copy_neither_removes_nor_revives_an_entry(writes: Vec<(u8, Option<u8>)>) {
            let mut history = vec![Document::default()];
            for (name, value) in writes {
                history.push(write(history.last().unwrap(), name % 12, value));
            }
            let latest = history.last().unwrap();
            for earlier in &history {
                prop_assert_eq!(&latest.merge(earlier), latest);
                prop_assert_eq!(&earlier.merge(latest), latest);
            }
        }
    }

    #[test]
    fn writes_on_both_sides_of_a_failover_are_kept() {
        let base = write(&Document::default(), 0, Some(0));
        let merged = write(&base, 1, Some(1)).merge(&write(&write(&base, 2, Some(2)), 0, None));
        let names: Vec<_> = merged.entries().map(|(key, _)| key.name()).collect();
        assert_eq!(names, ["1", "2"]);
    }

    #[test]
    fn the_tombstones_of_a_large_write_stay_until_enough_deletions_follow() {
        let mut document =
            (0..12).fold(Document::default(), |document, name| write(&document, name, Some(0)));
        let deletions = (0..10).map(|name: u8| (EntryKey::endpoint(&name.to_string()), None));
        document = document.edit(deletions.collect()).unwrap().unwrap();
        document = write(&document, 12, Some(0));
        document = write(&document, 11, None);
        assert!(document.records.contains_key(&EntryKey::endpoint("0")));
        document = write(&document, 10, None);
        assert_eq!(document.records.len(), 1 + MAX_TOMBSTONES / 2);
    }

    #[test]
    fn values_are_limited_across_writes() {
        assert_eq!(count_values(r#"{"a":[1,"\",["],"b":{}}"#), 5);
        let half: Arc<str> = format!("[{}0]", "0,".repeat(MAX_VALUES / 2)).into();
        let add =
            |to: &Document, name: &str| to.edit([(EntryKey::endpoint(name), Some(half.clone()))].into());
        let [a, b, c] = ["a", "b", "c"].map(|name| add(&Document::default(), name).unwrap().unwrap());
        assert!(add(&a, "b").unwrap_err().contains("the limit is 500000 values"));
        assert!(a.merge(&b).merge(&c).edit([(EntryKey::endpoint("a"), None)].into()).is_ok());
    }

    #[test]
    fn the_number_of_entries_is_limited() {
        let edits = (0..=MAX_ENTRIES).map(|i| (EntryKey::endpoint(&i.to_string()), Some("{}".into())));
        assert!(
            Document::default().edit(edits.collect()).unwrap_err().contains("the limit is 50000 entries")
        );
    }
}
