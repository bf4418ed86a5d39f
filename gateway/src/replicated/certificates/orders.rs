//! The state of orders: in flight, failed, interrupted and requested. All but the first survive a restart.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::error;

use super::backoff::OrderFailure;
use super::pace::Pace;
use super::record::now;
use super::seal::Sealers;
use super::turns::Turns;
use crate::config::AcmeChallenge;
use crate::runtime::data_dir::{DataDir, DataDirError, DataFile};

const FILE: &str = "orders.json";
const FILE_FORMAT: u32 = 1;
/// How long a failure is kept once nobody retries it, in seconds.
const RETENTION: i64 = 3600;
/// How long an interrupted order is resumed, in seconds. Those of Let's Encrypt expire after a week.
const PENDING_RETENTION: i64 = 7 * 24 * 3600;
/// Bounds the failures, since agents choose names.
const MAX_FAILURES: usize = 50_000;

/// The orders of one node, each with the key authorization that all nodes must serve.
pub(super) type InFlight = BTreeMap<String, Option<String>>;

/// An order that the authority has accepted. Not `Debug`, because it holds a private key.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Pending {
    pub(super) url: String,
    /// The account's URL.
    pub(super) account: String,
    pub(super) profile: String,
    pub(super) challenge: AcmeChallenge,
    /// PEM. It is stored sealed if the cluster has a secret.
    pub(super) key: String,
    /// The version of the certificate that the order replaces.
    pub(super) version: i64,
    pub(super) created: i64,
}

#[derive(Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Saved {
    pub(super) failures: HashMap<String, OrderFailure>,
    pending: HashMap<String, Pending>,
    /// The certificates that an operator wants renewed, with their revision.
    pub(super) requested: HashMap<String, (i64, i64)>,
    pub(super) pace: Pace,
    #[serde(skip_serializing_if = "Turns::is_empty")]
    pub(super) turns: Turns,
    /// The directory URL, and a digest of the other settings, when they last changed.
    pub(super) settings: (String, String),
}

pub(super) struct Orders {
    pub(super) in_flight: Mutex<InFlight>,
    /// The state, and whether it has changed since it was written.
    state: Mutex<(Saved, bool)>,
    /// The file and its last error. Locked during a write.
    file: Mutex<(DataFile<Saved>, Option<String>)>,
    sealers: Sealers,
}

impl Orders {
    /// An unreadable file is logged and ignored, since certificates can be ordered without it.
    pub(super) fn load(data_dir: &DataDir, sealers: Sealers) -> Arc<Orders> {
        let file = data_dir.file(FILE, FILE_FORMAT);
        let saved = file.read().inspect_err(|error| error!(%error, "ignoring the state of ACME orders"));
        let state = Mutex::new((saved.ok().flatten().unwrap_or_default(), false));
        Arc::new(Orders { in_flight: Mutex::default(), state, file: Mutex::new((file, None)), sealers })
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Saved) -> T) -> T {
        read(&self.state.lock().0)
    }

    /// Changes the state. `change` returns whether it did.
    pub(super) fn update(&self, change: impl FnOnce(&mut Saved) -> bool) -> bool {
        let (saved, is_dirty) = &mut *self.state.lock();
        let has_changed = change(saved);
        *is_dirty |= has_changed;
        has_changed
    }

    /// The last failure to replace the certificate of this version.
    pub(super) fn failure(&self, name: &str, version: i64) -> Option<OrderFailure> {
        self.read(|saved| saved.failures.get(name).filter(|failure| failure.version == version).cloned())
    }

    /// Takes a failure unless a later one is known.
    pub(super) fn merge(&self, name: String, failure: OrderFailure) {
        self.update(|Saved { failures, .. }| {
            let is_new = match failures.get(&name) {
                Some(known) => known.version != failure.version || known.attempts < failure.attempts,
                None => failures.len() < MAX_FAILURES,
            };
            let is_kept = is_new && failure.retry_at > now() - RETENTION;
            failures.extend(is_kept.then_some((name, failure)));
            is_kept
        });
    }

    /// The interrupted order to replace the certificate of this version.
    pub(super) fn pending(&self, name: &str, version: i64) -> Option<Pending> {
        let pending = self.read(|saved| saved.pending.get(name).cloned())?;
        let is_sealed = !pending.key.starts_with("-----");
        let key =
            if is_sealed { self.sealers.open(&pending.url, &pending.key)?.0 } else { pending.key.clone() };
        (pending.version == version).then_some(Pending { key, ..pending })
    }

    pub(super) fn set_pending(&self, name: &str, pending: Option<Pending>) {
        self.update(|saved| match pending {
            Some(pending) => {
                let key = self.sealers.seal(&pending.url, &pending.key);
                saved.pending.insert(name.to_owned(), Pending { key, ..pending });
                true
            }
            None => saved.pending.remove(name).is_some(),
        });
    }

    pub(super) fn remove_expired(&self) {
        let now = now();
        self.update(|Saved { failures, pending, requested, .. }| {
            let before = failures.len() + pending.len() + requested.len();
            failures.retain(|_, failure| failure.retry_at > now - RETENTION);
            pending.retain(|_, pending| pending.created > now - PENDING_RETENTION);
            requested.retain(|_, (_, expires)| *expires > now);
            failures.len() + pending.len() + requested.len() < before
        });
    }

    /// Writes the state if it has changed. After an error, the next call tries again.
    pub(super) async fn save(self: &Arc<Self>) {
        let orders = self.clone();
        // Fails only if the runtime is shutting down.
        let _ = tokio::task::spawn_blocking(move || orders.save_blocking()).await;
    }

    fn save_blocking(&self) {
        let (file, last_error) = &mut *self.file.lock();
        let saved = {
            let (saved, is_dirty) = &mut *self.state.lock();
            std::mem::take(is_dirty).then(|| saved.clone())
        };
        let Some(saved) = saved else { return };
        let result = match file.write(&saved) {
            Err(DataDirError::Corrupt { .. }) => file.rename_to_old(0).and_then(|()| file.write(&saved)),
            result => result,
        };
        let result = result.map_err(|error| error.to_string());
        if let Err(error) = &result {
            self.update(|_| true);
            if last_error.as_ref() != Some(error) {
                error!(%error, "cannot store the state of ACME orders; keeping it in memory");
            }
        }
        *last_error = result.err();
    }
}
