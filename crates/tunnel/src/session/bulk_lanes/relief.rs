//! The move of transfers from a tunnel or a worker's lane, where they delay other streams, to a bulk lane.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::{BulkLanes, LANE_TIMEOUT, Lane, SAMPLE_INTERVAL};
use crate::flow::lane_demand::MAX_DELAY;
use crate::flow::transfer::Transfer;
use crate::limits::MAX_BULK_LANES;
use crate::session::node::Opener;

/// Above this many bytes per sample (about 330 Mbit/s), the delay is from a lack of CPU.
const FAST: u64 = 8 << 20;
/// Sampling stops after this long without progress.
const QUIET: Duration = Duration::from_secs(5);

/// A lane, and the transfers that are about to move to it.
struct Candidate<'a> {
    lane: &'a mut Lane,
    /// The number of transfers that the lane has already.
    active: usize,
    added: Vec<Arc<Transfer>>,
}

impl<'a> Candidate<'a> {
    fn new(lane: &'a mut Lane) -> Self {
        let active = lane.active_transfers().len();
        Self { lane, active, added: Vec::new() }
    }

    fn load(&self) -> usize {
        self.active + self.added.len()
    }
}

impl BulkLanes {
    /// Moves transfers off a connection whenever they congest it.
    pub async fn relieve(&self, connection: &Opener) -> Infallible {
        while connection.windows().can_move() {
            connection.windows().transferring.notified().await;
            // The future is boxed to keep an idle tunnel small.
            Box::pin(self.sample(connection)).await;
        }
        std::future::pending().await
    }

    /// Samples the connection until its transfers have paused, and moves the heaviest while it is congested. That is
    /// when two PINGs in a row are delayed.
    async fn sample(&self, connection: &Opener) {
        let windows = connection.windows();
        let requests = connection.requests();
        let mut congested_since = None;
        loop {
            // A transfer that has the connection to itself would only lose its congestion window.
            let is_shared = connection.streams() > 1 || connection.requests() != requests;
            let is_delayed = async {
                if !is_shared {
                    return false;
                }
                timeout(windows.line().min_rtt() + MAX_DELAY, windows.line().queueing_delay()).await.is_err()
            };
            let (is_delayed, ()) = tokio::join!(is_delayed, sleep(SAMPLE_INTERVAL));
            let heavy = heaviest(connection);
            match congested_since {
                _ if !is_delayed || heavy.is_empty() => congested_since = None,
                None => congested_since = Some(Instant::now()),
                Some(since) if connection.ends().can_move_again || since.elapsed() >= LANE_TIMEOUT => {
                    self.share(heavy)
                }
                Some(_) => self.spread(heavy),
            }
            if timeout(QUIET, windows.transferring.notified()).await.is_err() {
                return;
            }
        }
    }

    /// Distributes transfers over the active lanes. The others stay empty, and so close eventually.
    fn share(&self, transfers: Vec<Arc<Transfer>>) {
        let mut lanes = self.lanes.lock();
        let count = lanes.len();
        let mut candidates: Vec<_> =
            lanes.iter_mut().filter(|lane| lane.is_healthy()).map(Candidate::new).collect();
        if candidates.iter().any(|candidate| candidate.active > 0) {
            candidates.retain(|candidate| candidate.active > 0);
        } else {
            candidates.truncate(1);
        }
        for transfer in transfers {
            let Some(least_loaded) = candidates.iter_mut().min_by_key(|candidate| candidate.load()) else {
                self.request(count + 1);
                return;
            };
            least_loaded.added.push(transfer);
        }
        for candidate in candidates {
            candidate.lane.admit(candidate.added);
        }
    }

    /// Gives each transfer a lane of its own, as far as there can be lanes. That is the safe choice if it cannot move
    /// again.
    fn spread(&self, mut transfers: Vec<Arc<Transfer>>) {
        let mut lanes = self.lanes.lock();
        for lane in lanes.iter_mut().filter(|lane| lane.is_free()) {
            lane.admit(transfers.pop());
        }
        let count = lanes.len();
        drop(lanes);
        if count == MAX_BULK_LANES {
            self.share(transfers);
        } else if !transfers.is_empty() {
            self.request(count + transfers.len());
        }
    }
}

/// Returns the transfers that should leave a connection. Beside them, a session that has merely been open for long
/// stays.
fn heaviest(connection: &Opener) -> Vec<Arc<Transfer>> {
    let all = connection.windows().transfers();
    let mut recent: Vec<_> = all.into_iter().map(|transfer| (transfer.take_recent(), transfer)).collect();
    recent.retain(|(_, transfer)| transfer.can_leave(connection.windows()));
    let bytes = || recent.iter().map(|(bytes, _)| *bytes);
    if bytes().sum::<u64>() > FAST {
        return Vec::new();
    }
    let threshold = bytes().max().unwrap_or_default() / 4;
    recent.into_iter().filter(|(bytes, _)| *bytes > threshold).map(|(_, transfer)| transfer).collect()
}
