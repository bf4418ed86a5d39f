//! The loop that lists the containers again whenever the engine reports a change.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::time::Duration;

use piko_units::{Backoff, Invalid};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::engine::{Engine, EngineError};
use super::inventory::Inventory;
use crate::config::{Address, DockerConfig};
use crate::reconcile::Reconciler;
use crate::reconcile::listing::{Listing, Source};

/// Events within this time cause one listing.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The delay of a second listing after an event. The engine sends some events before its list shows the change.
const RECHECK: Duration = Duration::from_millis(500);
/// The time between listings without events, in case a proxy has silently dropped the stream.
const RESYNC: Duration = Duration::from_secs(10);
/// The minimum of `stale_after`. With less, addresses would expire between two listings.
const MIN_STALE_AFTER: Duration = Duration::from_secs(1);
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// A Docker engine as a source of listeners.
#[non_exhaustive]
pub struct Docker {
    address: Address,
    network: String,
    stale_after: Duration,
}

impl Docker {
    /// Creates the source, without connecting.
    ///
    /// # Errors
    /// Fails if `host` is invalid.
    pub fn new(config: &DockerConfig) -> Result<Docker, Invalid> {
        let stale_after =
            config.stale_after.limit().map_or(Duration::MAX, |limit| limit.max(MIN_STALE_AFTER));
        Ok(Docker { address: config.address()?, network: config.network.clone(), stale_after })
    }

    /// Lists the containers once.
    ///
    /// # Errors
    /// Fails if the engine is unreachable, or refuses a call.
    pub async fn list(&self) -> Result<Listing, String> {
        let mut inventory = Inventory::default();
        let describe = |error: EngineError| format!("{}: {error}", self.address);
        let (engine, _) = Engine::open(&self.address).await.map_err(describe)?;
        inventory.refresh(&engine).await.map_err(describe)?;
        Ok(inventory.listing(&self.network))
    }

    /// Keeps the reconciler's listeners in line with the containers. Returns why the agent should exit, if only a
    /// restart can help: a mounted socket stays dead once the engine has replaced it.
    pub async fn follow(self, reconciler: &Reconciler) -> String {
        let (contact, contacts) = watch::channel(Instant::now());
        tokio::select! {
            reason = self.reconnect(reconciler, &contact) => reason,
            never = self.expire(reconciler, contacts) => match never {},
        }
    }

    /// Closes the listeners whenever the last contact is too old, also while a call hangs.
    async fn expire(&self, reconciler: &Reconciler, mut contacts: watch::Receiver<Instant>) -> Infallible {
        loop {
            if timeout(self.stale_after, contacts.changed()).await.is_err() {
                let reason =
                    "its address is stale: the engine is unreachable for discovery.docker.stale_after";
                reconciler.expire(Source::Docker, reason);
                // This cannot fail, because the caller holds the sender.
                let _ = contacts.changed().await;
            }
        }
    }

    async fn reconnect(&self, reconciler: &Reconciler, contact: &watch::Sender<Instant>) -> String {
        let mut backoff = RECONNECT;
        let mut inventory = Inventory::default();
        loop {
            let Err(error) = self.watch(reconciler, &mut inventory, contact).await;
            let message = format!("{}: {error}", self.address);
            reconciler.unreachable(Source::Docker, &message);
            inventory.forget_signals();
            if matches!((&self.address, &error), (Address::Unix(_), EngineError::Connect(e)) if e.kind() == ErrorKind::ConnectionRefused)
                && contact.borrow().elapsed() / 2 > self.stale_after
                && !reconciler.is_serving()
            {
                return format!(
                    "discovery.docker.host: {message}; exiting, so that a restart mounts the engine's new socket"
                );
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn watch(
        &self,
        reconciler: &Reconciler,
        inventory: &mut Inventory,
        contact: &watch::Sender<Instant>,
    ) -> Result<Infallible, EngineError> {
        // The subscription comes first, so that no change falls between the list and the stream.
        let (engine, mut events) = Engine::open(&self.address).await?;
        let mut had_event = true;
        loop {
            inventory.refresh(&engine).await?;
            contact.send_replace(Instant::now());
            reconciler.update(Source::Docker, inventory.listing(&self.network));
            let is_changing = std::mem::take(&mut had_event) || inventory.services.is_expiring();
            let wait = if is_changing { RECHECK } else { RESYNC };
            let mut deadline = Instant::now() + wait.min(self.stale_after / 3);
            while Instant::now() < deadline
                && let Ok(more) = timeout_at(deadline, events.more()).await
            {
                // The end of the stream counts as contact too, since the stream has reported every change until then.
                contact.send_replace(Instant::now());
                for event in more? {
                    if inventory.on_event(&event) {
                        reconciler.update(Source::Docker, inventory.listing(&self.network));
                    }
                }
                had_event = true;
                deadline = deadline.min(Instant::now() + DEBOUNCE);
            }
        }
    }
}
