//! Bulk lanes: further connections of a tunnel or peer link, to which the node moves transfers that delay other streams.
//!
//! Streams on one TCP connection share its queues, its congestion window and the wait for each lost packet. Which stream
//! will be large is not known when it opens, so all start on the tunnel, and small ones never leave it.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::Poll;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::carrier;
use super::node::Opener;
use crate::flow::transfer::Transfer;
use crate::limits::MAX_BULK_LANES;

/// Minimum time between two samples of a connection's transfers.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// A connection is congested if two PINGs in a row are delayed by this much. Less is not worth a handshake.
const MAX_DELAY: Duration = Duration::from_millis(15);
/// Above this many bytes per sample (about 330 Mbit/s), the delay is from a lack of CPU.
const FAST: u64 = 8 << 20;
/// Sampling stops after this long without progress.
const QUIET: Duration = Duration::from_secs(5);
/// How long a transfer waits for a lane of its own before it shares one.
const LANE_TIMEOUT: Duration = Duration::from_secs(3);

/// The bulk lanes of one tunnel or peer link.
#[derive(Default)]
pub struct BulkLanes {
    lanes: Mutex<Vec<Lane>>,
    wanted: AtomicUsize,
    dialer: AtomicWaker,
}

struct Lane {
    opener: Opener,
    /// Has a clone for this entry, for its [`BulkLane`], and for each transfer.
    users: Arc<()>,
}

/// A lane's registration. Pass it to [`BulkLanes::remove`].
pub struct BulkLane(Arc<()>);

fn transfers(users: &Arc<()>) -> usize {
    Arc::strong_count(users).saturating_sub(2)
}

impl BulkLanes {
    /// The number of lanes.
    pub fn count(&self) -> usize {
        self.lanes.lock().len()
    }

    /// Returns `None` at [`MAX_BULK_LANES`].
    pub fn add(&self, opener: Opener) -> Option<BulkLane> {
        let (mut lanes, users) = (self.lanes.lock(), Arc::new(()));
        (lanes.len() < MAX_BULK_LANES).then(|| {
            lanes.push(Lane { opener, users: users.clone() });
            BulkLane(users)
        })
    }

    /// Moves no more transfers to the lane.
    pub fn remove(&self, lane: &BulkLane) {
        self.lanes.lock().retain(|other| !Arc::ptr_eq(&other.users, &lane.0));
    }

    /// Removes the lane if it has no transfer, and returns whether it did.
    pub fn remove_if_unused(&self, lane: &BulkLane) -> bool {
        let is_unused = |other: &mut Lane| Arc::ptr_eq(&other.users, &lane.0) && transfers(&other.users) == 0;
        self.lanes.lock().extract_if(.., is_unused).count() > 0
    }

    /// Waits until lanes are missing, and returns how many there should be. For one task. Cancel safe.
    pub fn wanted(&self) -> impl Future<Output = usize> {
        poll_fn(|cx| {
            self.dialer.register(cx.waker());
            match self.wanted.swap(0, SeqCst) {
                0 => Poll::Pending,
                count => Poll::Ready(count),
            }
        })
    }

    /// Moves transfers off a connection whenever they congest it.
    pub async fn relieve(&self, connection: &Opener) -> Infallible {
        while connection.windows().can_move() {
            connection.windows().transferring.notified().await;
            // Boxed to keep an idle tunnel small.
            Box::pin(self.sample(connection)).await;
        }
        std::future::pending().await
    }

    /// Returns when the connection's transfers have paused.
    async fn sample(&self, connection: &Opener) {
        let (windows, requests) = (connection.windows(), connection.requests());
        let mut congested_since = None;
        loop {
            // A transfer that has the connection to itself would only lose its congestion window.
            let is_shared = connection.streams() > 1 || connection.requests() != requests;
            let is_delayed = async {
                is_shared
                    && timeout(windows.line().min_rtt() + MAX_DELAY, windows.line().queueing_delay())
                        .await
                        .is_err()
            };
            let (is_delayed, ()) = tokio::join!(is_delayed, sleep(SAMPLE_INTERVAL));
            let heavy = heaviest(windows.transfers());
            match congested_since {
                _ if !is_delayed || heavy.is_empty() => congested_since = None,
                None => congested_since = Some(Instant::now()),
                Some(since) => self.assign(heavy, since.elapsed() >= LANE_TIMEOUT),
            }
            if timeout(QUIET, windows.transferring.notified()).await.is_err() {
                return;
            }
        }
    }

    fn assign(&self, heavy: Vec<Arc<Transfer>>, may_share: bool) {
        let lanes = self.lanes.lock();
        let (may_share, mut missing) = (may_share || lanes.len() == MAX_BULK_LANES, 0);
        for transfer in heavy {
            let healthy = lanes.iter().filter(|lane| !lane.opener.windows().line().is_suspended());
            let lane = healthy.min_by_key(|lane| transfers(&lane.users));
            let Some(Lane { opener, users }) = lane.filter(|lane| may_share || transfers(&lane.users) == 0)
            else {
                missing += 1;
                continue;
            };
            *transfer.lane.lock() = Some(users.clone());
            let opener = opener.clone();
            // Detached, since it must outlive the first connection. It ends with the transfer or the lane.
            tokio::spawn(async move {
                let moved = async {
                    carrier::open(&transfer, opener.ready().await.ok()?, opener.windows().clone()).await
                };
                if moved.await.is_none() {
                    *transfer.lane.lock() = None;
                }
            });
        }
        if missing > 0 {
            self.wanted.store(MAX_BULK_LANES.min(lanes.len() + missing), SeqCst);
            self.dialer.wake();
        }
    }
}

/// The transfers that should move. Beside them, a session that has merely been open for long stays.
fn heaviest(all: Vec<Arc<Transfer>>) -> Vec<Arc<Transfer>> {
    let mut recent: Vec<_> = all.into_iter().map(|transfer| (transfer.take_recent(), transfer)).collect();
    recent.retain(|(_, transfer)| transfer.is_movable());
    let bytes = || recent.iter().map(|(bytes, _)| *bytes);
    let threshold =
        if bytes().sum::<u64>() > FAST { u64::MAX } else { bytes().max().unwrap_or_default() / 4 };
    recent.into_iter().filter(|(bytes, _)| *bytes > threshold).map(|(_, transfer)| transfer).collect()
}
