//! This node's claims in `data_dir`. After a restart, the first agent to reconnect could otherwise take any name.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::claim::Record;
use super::store::Reservations;
use crate::runtime::data_dir::{DataDir, DataFile};

const FORMAT: u32 = 1;
/// Minimum time between two writes, which agents cause.
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Serialize, Deserialize)]
struct Saved {
    #[serde(flatten)]
    record: Record,
    /// Seconds. The time while the node is down does not count, since its agents cannot reconnect then.
    remaining: u64,
}

pub(crate) struct SavedClaims {
    file: DataFile<Vec<Saved>>,
    reservations: Arc<Reservations>,
}

impl SavedClaims {
    /// Reserves the claims of the last run. They last only minutes, so a damaged file does not fail the start.
    pub(crate) fn restore(data_dir: &DataDir, reservations: Arc<Reservations>) -> SavedClaims {
        let file = data_dir.file::<Vec<Saved>>("claims.json", FORMAT);
        match file.read() {
            Ok(None) => {}
            Ok(Some(all)) => reservations
                .reserve(all.into_iter().map(|saved| (saved.record, Duration::from_secs(saved.remaining)))),
            Err(error) => warn!(%error, "cannot reserve the hosts and ports that agents held"),
        }
        SavedClaims { file, reservations }
    }

    /// Writes each change, until stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        loop {
            let is_last = stop.is_cancelled();
            tokio::select! {
                biased;
                () = self.reservations.unsaved.notified() => {}
                () = stop.cancelled() => return,
            }
            let result = self.write().await;
            if let Err(error) = &result {
                warn!(error, "cannot save the hosts and ports that agents hold");
                self.reservations.unsaved.notify_one();
            }
            if is_last {
                return;
            }
            stop.run_until_cancelled(sleep(if result.is_ok() { WRITE_INTERVAL } else { RETRY_INTERVAL }))
                .await;
        }
    }

    async fn write(&self) -> Result<(), String> {
        let all = self.reservations.remaining().into_iter();
        let all = all.map(|(record, remaining)| Saved { record, remaining: remaining.as_secs() }).collect();
        let file = self.file.clone();
        spawn_blocking(move || file.overwrite(&all))
            .await
            .map_err(|e| e.to_string())?
            .map_err(|e| e.to_string())
    }
}
