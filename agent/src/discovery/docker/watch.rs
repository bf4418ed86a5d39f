//! The loop that lists the containers again whenever the engine reports a change.

use std::convert::Infallible;
use std::time::Duration;

use piko_units::{Backoff, Invalid};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::containers::listing;
use super::engine::{Engine, EngineError};
use crate::config::DockerConfig;
use crate::discovery::listing::{Listing, Source};
use crate::reconcile::Reconciler;

/// Events within this time cause one listing.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The delay of a second listing after an event. The engine sends some events before its list shows the change.
const RECHECK: Duration = Duration::from_millis(500);
/// The time between listings without events, in case a proxy has silently dropped the stream.
const RESYNC: Duration = Duration::from_secs(10);
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// A Docker engine as a source of listeners.
#[non_exhaustive]
pub struct Docker {
    engine: Engine,
    network: String,
}

impl Docker {
    /// Creates the source, without connecting.
    ///
    /// # Errors
    /// If `host` is invalid.
    pub fn new(config: &DockerConfig) -> Result<Docker, Invalid> {
        Ok(Docker { engine: Engine(config.address()?), network: config.network.clone() })
    }

    /// Lists the containers once.
    ///
    /// # Errors
    /// If the engine is unreachable, or refuses a call.
    pub async fn list(&self) -> Result<Listing, String> {
        let containers = async {
            self.engine.events().await?;
            self.engine.containers().await
        };
        let containers = containers.await.map_err(|error| format!("{}: {error}", self.engine.0))?;
        Ok(listing(containers, &self.network))
    }

    /// Keeps the reconciler's listeners in line with the containers.
    pub async fn follow(self, reconciler: &Reconciler) -> Infallible {
        let mut backoff = RECONNECT;
        loop {
            let Err(error) = self.watch(reconciler).await;
            reconciler.unreachable(Source::Docker, &format!("{}: {error}", self.engine.0));
            sleep(backoff.next_delay()).await;
        }
    }

    async fn watch(&self, reconciler: &Reconciler) -> Result<Infallible, EngineError> {
        // Subscribes first, so that no change falls between the list and the stream.
        let mut events = self.engine.events().await?;
        let mut wait = RECHECK;
        loop {
            reconciler.update(Source::Docker, listing(self.engine.containers().await?, &self.network));
            let Ok(event) = timeout(wait, events.more()).await else {
                wait = RESYNC;
                continue;
            };
            event?;
            let deadline = Instant::now() + DEBOUNCE;
            while Instant::now() < deadline
                && let Ok(Ok(())) = timeout_at(deadline, events.more()).await
            {}
            wait = RECHECK;
        }
    }
}
