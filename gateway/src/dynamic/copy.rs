//! A node's copy of the document, and the file that keeps it across restarts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use piko_auth::RevocationList;
use piko_store::StoreHandle;
use piko_wire::TenantId;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::discarded::Discarded;
use super::store::StoreSource;
use super::url::UrlSource;
use crate::config::DynamicConfig;
use crate::dynamic::Document;
use crate::runtime::data_dir::{DataDir, DataDirError, DataFile};

const FILE: &str = "dynamic.json";
const FORMAT: u32 = 1;

pub(super) enum Source {
    Url(Box<UrlSource>),
    Store(StoreSource),
}

/// A node's copy of the document, together with the source that it follows.
pub(crate) struct LocalCopy {
    pub(super) source: Source,
    /// The document, or `None` until it has been read from the source or the file.
    pub(super) document: Option<Arc<Document>>,
    /// Whether requests may be served with this document, because nothing suggests that a later one exists.
    pub(super) is_current: bool,
    /// Whether the last read of the store has failed.
    pub(super) is_stale: bool,
    /// The revocations that were known before the last successful read of the store. The document already reflects
    /// them.
    reflected: Arc<RevocationList>,
    file: Option<DataFile<Saved>>,
    /// The document that the file is known to have.
    saved: Option<Arc<Document>>,
    /// The file's modification time after this process last wrote it.
    written_at: Option<SystemTime>,
    discarded: Discarded,
}

/// The contents of the file in `data_dir`.
#[derive(Clone, Serialize, Deserialize)]
struct Saved {
    from_store: bool,
    /// The document's identity in the store.
    id: Option<String>,
    document: Arc<Document>,
}

impl LocalCopy {
    /// Reads the saved copy. Returns `None` if no source is configured. An error message starts with its configuration
    /// key.
    pub(crate) fn load(
        config: &DynamicConfig,
        data_dir: Option<&DataDir>,
    ) -> Result<Option<LocalCopy>, String> {
        if !config.is_enabled() {
            return Ok(None);
        }
        let file = data_dir.map(|dir| dir.file::<Saved>(FILE, FORMAT));
        let saved = file.as_ref().map(DataFile::read).transpose().map_err(|e| e.to_string())?.flatten();
        let is_foreign = saved.as_ref().is_some_and(|saved| saved.from_store != config.store);
        let source = if config.store {
            let id = saved.as_ref().and_then(|saved| saved.id.clone());
            Source::Store(StoreSource::new(is_foreign, id))
        } else {
            let source = UrlSource::new(config).map_err(|e| format!("{}: {}", e.key, e.message))?;
            Source::Url(Box::new(source))
        };

        let document = saved.map(|saved| saved.document);
        Ok(Some(LocalCopy {
            source,
            saved: if is_foreign { None } else { document.clone() },
            document,
            is_current: false,
            is_stale: false,
            reflected: Arc::default(),
            file,
            written_at: None,
            discarded: Discarded::new(data_dir.cloned()),
        }))
    }

    /// Updates the document from the source. `known` are the node's revocations before the read.
    pub(super) async fn pull(
        &mut self,
        store: &StoreHandle,
        known: Arc<RevocationList>,
    ) -> Result<(), String> {
        match &mut self.source {
            Source::Url(source) => source.pull(&mut self.document).await,
            Source::Store(source) => {
                let store = store.current().ok_or("dynamic.store: needs store.url")?;
                self.is_stale = true;
                source.pull(&store, &mut self.document, &mut self.discarded).await?;
                self.is_stale = false;
                self.reflected = known;
                Ok(())
            }
        }
    }

    /// Returns the document's tenants that other nodes have deleted or replaced since it was read, as the revocations
    /// in `known` show.
    pub(super) fn superseded(&self, known: &RevocationList) -> BTreeSet<TenantId> {
        let tenants = known.entries().filter_map(|entry| {
            let id = entry.deleted_tenant()?;
            let revision = self.document.as_ref()?.tenant_revision(id)?;
            (entry.supersedes(revision) && self.reflected.get(entry) != Some(entry)).then(|| id.clone())
        });
        tenants.collect()
    }

    /// Writes the document to `data_dir`, unless it is there already.
    pub(super) async fn save(&mut self) -> Result<(), String> {
        let Some(file) = self.file.clone() else { return Ok(()) };
        let Some(document) = self.document.clone() else { return Ok(()) };
        if self.saved.as_ref().is_some_and(|saved| Arc::ptr_eq(saved, &document)) {
            return Ok(());
        }
        let (from_store, id) = match &self.source {
            Source::Store(source) => (!source.is_foreign, source.id.clone()),
            Source::Url(_) => (false, None),
        };

        // A file that this process did not write may be a restored backup, whose entries must not be lost silently.
        // That does not apply to a copy from a URL, which is only a cache.
        let existing = file.clone();
        let written_at = self.written_at;
        let found =
            blocking(move || if modified(&existing) == written_at { Ok(None) } else { existing.read() });
        if let Some(found) = found.await?
            && found.from_store
        {
            self.discarded.add(found.document, &document, "the source has replaced the copy in data_dir");
        }
        self.discarded.save().await?;

        let saved = Saved { from_store, id, document: document.clone() };
        self.written_at = blocking(move || file.overwrite(&saved).map(|()| modified(&file))).await?;
        self.saved = Some(document);
        Ok(())
    }
}

fn modified(file: &DataFile<Saved>) -> Option<SystemTime> {
    file.path().metadata().ok()?.modified().ok()
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DataDirError> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work).await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
}
