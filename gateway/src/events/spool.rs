//! Undelivered webhook events in the data directory, between a shutdown and the next start.

use tokio::task::spawn_blocking;
use tracing::{error, info, warn};

use super::webhooks::{Undelivered, Webhooks};
use crate::runtime::data_dir::{DataDir, DataFile};

const FORMAT: u32 = 1;

/// Without a data directory, it keeps nothing.
#[derive(Clone)]
pub(crate) struct Spool(Option<DataFile<Vec<Undelivered>>>);

impl Spool {
    pub(crate) fn new(data_dir: Option<&DataDir>) -> Spool {
        Spool(data_dir.map(|dir| dir.file("webhooks.json", FORMAT)))
    }

    /// Queues the events of the last run.
    pub(super) fn restore(&self, webhooks: &Webhooks) {
        let Some(file) = &self.0 else { return };
        let restored = file.read().and_then(|all| {
            for undelivered in all.into_iter().flatten() {
                let events = undelivered.records.len();
                match webhooks.adopt(&undelivered) {
                    true => info!(events, "resuming the delivery of webhook events"),
                    false => warn!(events, "dropping the events of a webhook that is no longer configured"),
                }
            }
            file.remove()
        });
        if let Err(error) = restored {
            error!(%error, "cannot restore undelivered webhook events");
        }
    }

    pub(super) async fn save(&self, all: Vec<Undelivered>) {
        let events: usize = all.iter().map(|undelivered| undelivered.records.len()).sum();
        match self.0.clone() {
            _ if events == 0 => {}
            None => warn!(events, "shutting down with undelivered webhook events; set data_dir to keep them"),
            Some(file) => match spawn_blocking(move || file.write(&all)).await {
                Ok(Ok(())) => info!(events, "saved undelivered webhook events for the next start"),
                Ok(Err(error)) => error!(events, %error, "cannot save undelivered webhook events"),
                Err(error) => error!(events, %error, "cannot save undelivered webhook events"),
            },
        }
    }
}
