//! This node's ACME certificates and account: in memory, on the proxy port and in `data_dir`, one file each.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use piko_net::tls::ServerTls;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio_rustls::rustls::sign::CertifiedKey;
use tracing::error;

use super::record::{ACCOUNT, Record, is_obsolete, now};
use super::seal::Sealers;
use crate::runtime::data_dir::{DataDir, DataDirError, DataFile};

const DIRECTORY: &str = "certificates";
const FILE_FORMAT: u32 = 1;
/// Bounds memory and disk, since agents choose names. A record takes about 5 KiB.
const MAX_RECORDS: usize = 50_000;
/// Longer names are shortened, to fit the file system's limit of 255 bytes.
const MAX_FILE_STEM: usize = 200;

#[derive(Serialize, Deserialize)]
struct Stored {
    /// Whether the record's key is sealed with the cluster secret.
    encrypted: bool,
    record: Record,
}

pub(super) struct Store {
    dir: DataDir,
    sealers: Sealers,
    state: Mutex<State>,
    /// Serializes writes.
    saving: Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The configured directory URL.
    directory: String,
    /// The port that serves the certificates.
    tls: Option<ServerTls>,
    records: HashMap<String, Arc<Record>>,
    certified: HashMap<String, Arc<CertifiedKey>>,
    /// The XOR of the records' digests.
    digest: u64,
    /// Records that are not on disk yet, with the last error.
    unsaved: HashMap<String, Option<String>>,
}

impl State {
    /// The configured certificate authority wins, so that moving from a staging directory replaces its certificates.
    fn supersedes(&self, directory: &str, revision: (i64, i64), current: &Record) -> bool {
        (directory == self.directory, revision) > (current.directory == self.directory, current.revision())
    }

    fn set_certified(&mut self, name: &str, certified: Option<Arc<CertifiedKey>>) {
        match certified {
            Some(certified) => self.certified.insert(name.to_owned(), certified),
            None => self.certified.remove(name),
        };
        self.publish(name);
        if let Some(suffix) = name.strip_prefix('*')
            && self.tls.is_some()
        {
            for covered in self.certified.keys().filter(|name| name.ends_with(suffix)) {
                self.publish(covered);
            }
        }
    }

    fn publish(&self, name: &str) {
        let Some(tls) = &self.tls else { return };
        let certified = match self.certified.get(name) {
            Some(certified) if !self.yields_to_wildcard(name) => Some(certified.clone()),
            _ => None,
        };
        tls.set_managed(name, certified);
    }

    /// Whether a certificate is from another authority, and a wildcard of the configured one covers its name. No order
    /// replaces it then, and handshakes would prefer it.
    fn yields_to_wildcard(&self, name: &str) -> bool {
        let wildcard = || self.records.get(&format!("*.{}", name.split_once('.')?.1));
        self.records.get(name).is_some_and(|record| record.directory != self.directory)
            && wildcard().is_some_and(|record| record.directory == self.directory && record.version > now())
    }
}

impl Store {
    /// Reads the stored certificates. An unreadable file is logged and skipped, so that the others keep working.
    pub(super) fn load(data_dir: &DataDir, sealers: Sealers) -> Result<Store, DataDirError> {
        let dir = data_dir.subdirectory(DIRECTORY)?;
        let store = Store { dir, sealers, state: Mutex::default(), saving: Mutex::default() };
        for file in store.dir.files::<Stored>(FILE_FORMAT)? {
            match store.read(&file) {
                Ok(None) => {}
                Ok(Some((record, is_current))) => {
                    let name = record.name.clone();
                    // A key from before the current cluster secret is written again.
                    if store.insert(record) == Ok(true) && is_current {
                        store.state.lock().unsaved.remove(&name);
                    }
                }
                Err(error) => error!(%error, "ignoring a stored certificate"),
            }
        }
        Ok(store)
    }

    pub(super) fn set_directory(&self, directory: &str) {
        let mut state = self.state.lock();
        directory.clone_into(&mut state.directory);
        for name in state.certified.keys() {
            state.publish(name);
        }
    }

    /// Starts or stops serving the certificates.
    pub(super) fn serve_on(&self, tls: Option<ServerTls>) {
        let mut state = self.state.lock();
        if let Some(previous) = &state.tls {
            for name in state.certified.keys() {
                previous.set_managed(name, None);
            }
        }
        state.tls = tls;
        for name in state.certified.keys() {
            state.publish(name);
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<Arc<Record>> {
        self.state.lock().records.get(name).cloned()
    }

    /// The version of a record, or 0 if there is none.
    pub(super) fn version(&self, name: &str) -> i64 {
        self.get(name).map_or(0, |record| record.version)
    }

    pub(super) fn records(&self) -> Vec<Arc<Record>> {
        self.state.lock().records.values().cloned().collect()
    }

    /// Equal on nodes that have the same records.
    pub(super) fn digest(&self) -> u64 {
        self.state.lock().digest
    }

    /// Why a record could not be written.
    pub(super) fn save_error(&self, name: &str) -> Option<String> {
        self.state.lock().unsaved.get(name).cloned().flatten()
    }

    /// Whether there is room for a record of this name.
    pub(super) fn has_room(&self, name: &str) -> bool {
        let state = self.state.lock();
        state.records.len() < MAX_RECORDS || state.records.contains_key(name)
    }

    /// Whether [`Store::insert`] would take such a record.
    pub(super) fn wants(&self, name: &str, directory: &str, revision: (i64, i64)) -> bool {
        !is_obsolete(name, revision.1, now())
            && self.has_room(name)
            && self
                .get(name)
                .is_none_or(|current| self.state.lock().supersedes(directory, revision, &current))
    }

    /// Starts to use a record. Returns `false` if the current one is at least as good.
    pub(super) fn insert(&self, record: Record) -> Result<bool, String> {
        let certified = (record.name != ACCOUNT).then(|| record.certified_key()).transpose()?;
        let mut state = self.state.lock();
        if let Some(current) = state.records.get(&record.name).cloned() {
            if !state.supersedes(&record.directory, record.revision(), &current) {
                return Ok(false);
            }
            state.digest ^= digest(&current);
        }
        state.digest ^= digest(&record);
        state.unsaved.entry(record.name.clone()).or_default();
        let name = record.name.clone();
        state.records.insert(name.clone(), Arc::new(record));
        state.set_certified(&name, certified.map(Arc::new));
        Ok(true)
    }

    /// Writes new records and deletes obsolete ones. A record that cannot be written stays in use, and the next call
    /// tries again.
    pub(super) async fn save(self: &Arc<Self>) {
        let store = self.clone();
        // Fails only if the runtime is shutting down.
        let _ = tokio::task::spawn_blocking(move || store.save_blocking()).await;
    }

    fn save_blocking(&self) {
        let _saving = self.saving.lock();
        self.remove_obsolete();
        let unsaved = self.state.lock().unsaved.clone();
        for (name, previous_error) in unsaved {
            let Some(record) = self.get(&name) else { continue };
            let result = self.write(&record);
            let mut state = self.state.lock();
            match result {
                Ok(()) if state.records.get(&name).is_some_and(|current| Arc::ptr_eq(current, &record)) => {
                    state.unsaved.remove(&name);
                }
                // Replaced in the meantime.
                Ok(()) => {}
                Err(error) => {
                    if previous_error.as_ref() != Some(&error) {
                        error!(%name, %error, "cannot store a certificate; keeping it in memory");
                    }
                    state.unsaved.insert(name, Some(error));
                }
            }
        }
    }

    fn remove_obsolete(&self) {
        let now = now();
        let mut removed = Vec::<Arc<Record>>::new();
        {
            let mut state = self.state.lock();
            removed.extend(state.records.values().filter(|r| is_obsolete(&r.name, r.version, now)).cloned());
            for record in &removed {
                state.records.remove(&record.name);
                state.unsaved.remove(&record.name);
                state.digest ^= digest(record);
                state.set_certified(&record.name, None);
            }
        }
        for record in removed {
            let file = self.file(&record.name);
            if self.read(&file).is_ok()
                && let Err(error) = file.remove()
            {
                error!(%error, "cannot delete an expired certificate");
            }
        }
    }

    /// Reads a file, and decrypts and checks its key. Also returns whether the key is stored as it would be now.
    fn read(&self, file: &DataFile<Stored>) -> Result<Option<(Record, bool)>, String> {
        let stored = file.read().map_err(|error| error.to_string())?;
        let Some(Stored { encrypted, mut record }) = stored else { return Ok(None) };
        let path = file.path().display();
        let mut is_current = self.sealers.current.is_none();
        if encrypted {
            (record.key, is_current) = self.sealers.open(&record.name, &record.key).ok_or_else(|| {
                format!(
                    "data_dir: {path} is corrupt or encrypted with another cluster secret; set \
                     cluster.previous_secret to that secret, or move the file away"
                )
            })?;
        }
        if record.name != ACCOUNT {
            let corrupt =
                |error| format!("data_dir: {path} is corrupt: {error}; restore it, or move it away");
            record.certified_key().map_err(corrupt)?;
        }
        Ok(Some((record, is_current)))
    }

    fn write(&self, record: &Record) -> Result<(), String> {
        let file = self.file(&record.name);
        // A damaged file, or a key under another secret, is kept beside the new one. A newer format stays in place.
        if let Err(error) = self.read(&file) {
            let number = match file.read() {
                Ok(Some(old)) => old.record.version,
                Err(DataDirError::Corrupt { .. }) => 0,
                _ => return Err(error),
            };
            file.rename_to_old(number).map_err(|error| error.to_string())?;
        }
        self.dir.create().map_err(|error| error.to_string())?;
        let mut record = record.clone();
        record.key = self.sealers.seal(&record.name, &record.key);
        file.write(&Stored { encrypted: self.sealers.current.is_some(), record })
            .map_err(|error| error.to_string())
    }

    fn file(&self, name: &str) -> DataFile<Stored> {
        let safe = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '-' | '.') { c } else { '_' };
        let mut stem: String = name.chars().map(safe).collect();
        if stem.len() > MAX_FILE_STEM {
            stem.truncate(MAX_FILE_STEM);
            stem.push_str(&hex::encode(&Sha256::digest(name)[..16]));
        }
        self.dir.file(&format!("{stem}.json"), FILE_FORMAT)
    }
}

fn digest(record: &Record) -> u64 {
    let digest = Sha256::digest(format!("{} {} {:?}", record.name, record.directory, record.revision()));
    digest.iter().take(8).fold(0, |value, byte| (value << 8) | u64::from(*byte))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::fs;

    use super::*;

    const NAME: &str = "app.example.com";

    fn open(root: &tempfile::TempDir) -> Store {
        let store = Store::load(&DataDir::open(root.path()).unwrap(), Sealers::default()).unwrap();
        store.set_directory("ca");
        store
    }

    fn record(directory: &str, year: i32) -> Record {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new([NAME.to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        Record::certificate(NAME, directory, params.self_signed(&key).unwrap().pem(), key.serialize_pem())
            .unwrap()
    }

    #[test]
    fn the_latest_expiry_of_the_configured_authority_wins_and_survives_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let store = open(&root);
        assert_eq!(store.insert(record("staging", 2300)), Ok(true));
        assert_eq!(store.insert(record("ca", 2200)), Ok(true));
        assert_eq!(store.insert(record("ca", 2100)), Ok(false));
        store.save_blocking();
        let restarted = open(&root);
        assert_eq!(restarted.version(NAME), record("ca", 2200).version);
        assert_eq!(restarted.digest(), store.digest());
    }

    #[test]
    fn a_file_under_another_secret_is_kept_beside_its_replacement() {
        let root = tempfile::tempdir().unwrap();
        let old = record("ca", 2100);
        let file = open(&root).file(NAME);
        let kept = file.path().with_extension(format!("{}.old", old.version));
        file.write(&Stored { encrypted: true, record: old }).unwrap();
        let contents = fs::read(file.path()).unwrap();
        let store = open(&root);
        assert_eq!(store.insert(record("ca", 2200)), Ok(true));
        store.save_blocking();
        assert_eq!(open(&root).version(NAME), record("ca", 2200).version);
        assert_eq!(fs::read(kept).unwrap(), contents);
    }

    #[test]
    fn a_file_of_a_newer_format_is_reported_and_kept() {
        let newer = r#"{"format": 2, "data": {}}"#;
        let root = tempfile::tempdir().unwrap();
        let path = open(&root).file(NAME).path().to_owned();
        fs::write(&path, newer).unwrap();
        let store = open(&root);
        assert_eq!(store.insert(record("ca", 2200)), Ok(true));
        store.save_blocking();
        assert!(store.save_error(NAME).unwrap().contains("has format 2"));
        assert_eq!(fs::read_to_string(&path).unwrap(), newer);
        fs::remove_file(&path).unwrap();
        store.save_blocking();
        assert_eq!(store.save_error(NAME), None);
    }
}
