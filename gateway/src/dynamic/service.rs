//! The steps that keep a node's document in sync with its source and put it into effect. `node::polling` runs them.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use piko_auth::RevocationList;
use piko_policy::PolicyLoader;
use piko_store::StoreHandle;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use super::copy::LocalCopy;
use super::peers;
use super::polls::Polls;
use super::succession::close_superseded;
use crate::dynamic::{Document, Overlay};
use crate::replicated::reservations::Reservations;
use crate::replicated::revocation::Revocations;
use crate::replicated::{LinkedPeers, Replicator};

/// The maximum interval between polls while the node is not ready.
const STARTUP_INTERVAL: Duration = Duration::from_millis(500);

/// The receiver of compiled documents, which puts them into effect. The node's reloader implements it.
pub(crate) trait Publisher: Send + Sync {
    /// Puts an overlay into effect. If the file has been reloaded since the overlay was compiled, its document is
    /// applied to the new file.
    // This does not use `async_trait`, whose lifetime bounds make rustc take seconds to prove that the future is
    // `Send`.
    fn publish(&self, overlay: Arc<Overlay>) -> BoxFuture<'_, Result<(), String>>;
}

/// The node components that a dynamic source uses.
pub(crate) struct DynamicParts {
    /// Returns the overlay that is in effect at the time of the call.
    pub(crate) current_overlay: Box<dyn Fn() -> Arc<Overlay> + Send + Sync>,
    pub(crate) loader: Arc<PolicyLoader>,
    pub(crate) store: Arc<StoreHandle>,
    pub(crate) peers: Arc<LinkedPeers>,
    pub(crate) reservations: Arc<Reservations>,
    pub(crate) revocations: Arc<Replicator<Revocations>>,
}

/// A node's dynamic source, with its copy of the document.
pub(crate) struct Dynamic {
    pub(super) parts: DynamicParts,
    /// The node's copy of the document. The lock is held from a read of the source until its result is in effect.
    pub(super) copy: Mutex<LocalCopy>,
    /// Whether the source is the store, rather than a URL.
    pub(crate) uses_store: bool,
    /// The runtime of the admin port, on which peer requests read the store. The workers only wait for the result.
    pub(super) runtime: Handle,
    /// The reference is weak because the publisher holds the ports, which hold this `Dynamic`.
    publisher: OnceLock<Weak<dyn Publisher>>,
    pub(crate) polls: Polls,
    joined: Notify,
    is_loaded: watch::Sender<bool>,
    /// The error of the last poll, if it failed.
    error: parking_lot::Mutex<Option<String>>,
}

impl Dynamic {
    pub(crate) fn new(copy: LocalCopy, parts: DynamicParts) -> Arc<Dynamic> {
        let uses_store = (parts.current_overlay)().config.dynamic.store;
        Arc::new(Dynamic {
            parts,
            copy: Mutex::new(copy),
            uses_store,
            runtime: Handle::current(),
            publisher: OnceLock::new(),
            polls: Polls::default(),
            joined: Notify::new(),
            is_loaded: watch::Sender::new(false),
            error: parking_lot::Mutex::default(),
        })
    }

    /// Reads the source until the first document is in effect. This and all later documents go to `publisher`.
    pub(crate) async fn load_first(&self, publisher: Weak<dyn Publisher>) {
        self.publisher.get_or_init(|| publisher);
        if self.uses_store {
            self.joined.notified().await;
        }
        while !self.try_load_first().await {
            sleep(self.interval().min(STARTUP_INTERVAL)).await;
        }
    }

    /// Waits until the next poll is due, and runs it.
    pub(crate) async fn poll_when_due(&self) {
        let poll = async {
            let mut copy = self.copy.lock().await;
            self.sync(&mut copy).await
        };
        // `sync` has logged any error, and the next poll is the retry.
        let _ = self.polls.run_next(self.interval(), poll).await;
    }

    /// Requests that every other node read its source now.
    pub(crate) async fn notify_peers(&self) {
        peers::sync_all(&self.parts.peers).await;
    }

    fn interval(&self) -> Duration {
        self.overlay().config.dynamic.interval.get()
    }

    /// Reacts to a tenant's deletion that this node has missed, as soon as its revocation arrives. It never returns.
    pub(crate) async fn follow_deletions(&self) {
        loop {
            let changed = self.parts.revocations.local.changed();
            let mut copy = self.copy.lock().await;
            // Errors are ignored, because the next poll repeats either step and reports its error.
            if copy.is_stale {
                let _ = self.apply(&mut copy).await;
            } else if !copy.superseded(&self.revocations()).is_empty() {
                let _ = self.sync(&mut copy).await;
            }
            drop(copy);
            changed.await;
        }
    }

    pub(super) fn revocations(&self) -> Arc<RevocationList> {
        self.parts.revocations.local.current()
    }

    /// Signals that the node has joined the cluster. The first read of the store waits for this, because the store may
    /// have lost entries that only other nodes still have.
    pub(crate) fn joined(&self) {
        self.joined.notify_one();
    }

    /// Waits until a document is in effect.
    pub(crate) async fn loaded(&self) {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.is_loaded.subscribe().wait_for(|is_loaded| *is_loaded).await;
    }

    /// Returns the error of the last poll, if it failed.
    pub(crate) fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Reads the source, and returns whether a document is now in effect. If the source is unavailable, that may be the
    /// saved copy.
    async fn try_load_first(&self) -> bool {
        let others = if self.uses_store { peers::sync_all(&self.parts.peers).await } else { Vec::new() };
        let mut copy = self.copy.lock().await;
        let pulled = copy.pull(&self.parts.store, self.revocations()).await;
        let revision = copy.document.as_ref().map(|document| document.revision);
        let result = match revision.map(|revision| peers::check_not_ahead(&others, revision)) {
            Some(Ok(())) => {
                copy.is_current = true;
                self.apply(&mut copy).await.and(pulled)
            }
            Some(Err(ahead)) => pulled.and(Err(ahead)),
            None => pulled,
        };
        self.report(&result);
        *self.is_loaded.borrow()
    }

    /// Reads the source, and applies what has changed.
    pub(super) async fn sync(&self, copy: &mut LocalCopy) -> Result<(), String> {
        let pulled = copy.pull(&self.parts.store, self.revocations()).await;
        let result = self.apply(copy).await.and(pulled);
        // Until the copy is current, the reported error must keep explaining why the node is not ready.
        if copy.is_current {
            self.report(&result);
        }
        result
    }

    /// Puts the copy's document into effect and saves it.
    pub(super) async fn apply(&self, copy: &mut LocalCopy) -> Result<(), String> {
        self.apply_compiled(copy, None).await
    }

    /// Does the same as [`Dynamic::apply`], but reuses `overlay` if the caller has already compiled the document.
    pub(super) async fn apply_compiled(
        &self,
        copy: &mut LocalCopy,
        overlay: Option<Arc<Overlay>>,
    ) -> Result<(), String> {
        if !copy.is_current {
            return Ok(());
        }
        let Some(mut document) = copy.document.clone() else { return Ok(()) };
        if copy.is_stale {
            close_superseded(&mut document, &copy.superseded(&self.revocations()), self.overlay().file());
        }

        if self.overlay().document.as_ref() != Some(&document) {
            let overlay = match overlay {
                Some(overlay) => overlay,
                None => self.compile(document).await?,
            };
            let publisher = self.publisher.get().and_then(Weak::upgrade).ok_or("the node is not running")?;
            publisher.publish(overlay).await?;
            self.is_loaded.send_replace(true);
        }
        copy.save().await
    }

    /// Returns the overlay that would result from a document, without putting it into effect.
    pub(super) async fn compile(&self, document: Arc<Document>) -> Result<Arc<Overlay>, String> {
        let running = self.overlay();
        let loader = self.parts.loader.clone();
        let compiled = spawn_blocking(move || running.with_document(document, &loader)).await;
        match compiled.map_err(|e| e.to_string())? {
            Ok(overlay) => Ok(Arc::new(overlay)),
            Err(invalid) => Err(format!("{}: {}", invalid.key, invalid.message)),
        }
    }

    pub(crate) fn overlay(&self) -> Arc<Overlay> {
        (self.parts.current_overlay)()
    }

    /// Records the result of a poll. Only a change is logged, so that an outage takes two lines.
    fn report(&self, result: &Result<(), String>) {
        let error = result.as_ref().err();
        let previous = std::mem::replace(&mut *self.error.lock(), error.cloned());
        if previous.as_ref() == error {
            return;
        }
        match (error, *self.is_loaded.borrow()) {
            (Some(error), true) => warn!(error, "dynamic: keeping the last good document"),
            (Some(error), false) => warn!(error, "dynamic: not ready until a document is loaded"),
            (None, _) => info!("dynamic: the source is available again"),
        }
    }
}
