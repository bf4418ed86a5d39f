//! The claims in `data_dir`. After a restart, the first agent to reconnect could otherwise take any name. The file has
//! those of the other nodes too, since they may return later than this one.

use std::sync::Arc;
use std::time::Duration;

use piko_units::unix_millis;
use piko_wire::NodeId;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::claim::{Claim, Record};
use super::state::{Local, MAX_CLAIMS, Remote};
use super::store::{RESERVATION, Reservations};
use crate::runtime::data_dir::{DataDir, DataDirError, DataFile};

const FILE_NAME: &str = "claims.json";
const FORMAT: u32 = 1;
/// Minimum time between two writes, which agents cause.
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Saved {
    #[serde(flatten)]
    record: Record,
    /// Seconds. The time while the node is down does not count, since its agents cannot reconnect then.
    remaining: u64,
    /// `None` for this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<NodeId>,
}

pub(crate) struct SavedClaims {
    file: DataFile<Vec<Saved>>,
    reservations: Arc<Reservations>,
}

impl SavedClaims {
    /// Reserves the claims of the last run. Without them, another tenant could take a reserved host, so any failure is an
    /// error.
    pub(crate) fn restore(
        data_dir: &DataDir,
        reservations: Arc<Reservations>,
    ) -> Result<SavedClaims, DataDirError> {
        let file = data_dir.file::<Vec<Saved>>(FILE_NAME, FORMAT);
        if let Some(all) = file.read()? {
            reservations.restore(all);
        }
        Ok(SavedClaims { file, reservations })
    }

    /// Checks that [`SavedClaims::restore`] would succeed.
    pub(crate) fn check(data_dir: &DataDir) -> Result<(), DataDirError> {
        data_dir.file::<Vec<Saved>>(FILE_NAME, FORMAT).read().map(drop)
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
        let all = self.reservations.to_saved();
        let file = self.file.clone();
        spawn_blocking(move || file.overwrite(&all))
            .await
            .map_err(|e| e.to_string())?
            .map_err(|e| e.to_string())
    }
}

impl Reservations {
    pub(super) fn to_saved(&self) -> Vec<Saved> {
        let state = self.state.lock();
        let now = Instant::now();
        let saved = |record, expires: Option<Instant>, node| Saved {
            record,
            remaining: expires.map_or(RESERVATION, |at| at - now).as_secs(),
            node,
        };
        let held = state.local.values().filter(|local| !local.lost);
        let held = held.map(|local| saved(local.claim.export(), local.expires, None));
        let removed = state.removed_records().map(|(record, expires)| saved(record, Some(expires), None));
        let remote = state.remote.iter().flat_map(|(id, remote)| {
            let expires = remote.left.map(|at| at + RESERVATION);
            remote.claims.iter().map(move |claim| saved(claim.export(), expires, Some(id.clone())))
        });
        held.chain(removed).chain(remote).collect()
    }

    /// Reserves what an earlier process knew. The claims count as new, so they lose to any that were made meanwhile.
    pub(super) fn restore(&self, all: Vec<Saved>) {
        let state = &mut *self.state.lock();
        let since = unix_millis();
        let now = Instant::now();
        for Saved { mut record, remaining, node } in all.into_iter().filter(|saved| saved.remaining > 0) {
            let expires = now + Duration::from_secs(remaining).min(RESERVATION);
            state.removed.extend(record.former.take().map(|name| (expires, [name].into())));
            let Some(claim) = record.parse() else { continue };
            let claim = Claim { active: false, yields: true, ..claim };
            if let Some(node) = node {
                let left = Some(expires.checked_sub(RESERVATION).unwrap_or(now));
                let remote =
                    state.remote.entry(node).or_insert(Remote { left, is_saved: true, ..Remote::default() });
                if remote.is_saved {
                    remote.claims.push(claim);
                }
            } else if state.local.len() < MAX_CLAIMS {
                let key = (claim.endpoint.clone(), claim.resource.clone());
                let made = claim.since;
                let claim = Claim { since, ..claim };
                state
                    .local
                    .insert(key, Local { claim, listeners: 0, made, expires: Some(expires), lost: false });
            }
        }
        self.rebuild(state);
        self.announce(state);
    }
}
