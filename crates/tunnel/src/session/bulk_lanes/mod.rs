//! Bulk lanes: further connections of a tunnel or peer link, to which the node moves transfers that delay other
//! streams.
//!
//! Streams on one TCP connection share its queues, its congestion window and the wait for each lost packet. Which
//! stream will be large is not known when it opens, so all start on the tunnel, and small ones never leave it.
//!
//! Transfers share one lane at first (`relief.rs`). A lane that cannot fill the line passes some of them on to others
//! (`split.rs`).

mod relief;
mod split;

use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use super::carrier;
use super::node::Opener;
use crate::flow::transfer::Transfer;
use crate::limits::MAX_BULK_LANES;

/// The minimum time between two samples of a connection's transfers.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// How long transfers wait for a new lane before they make do with the open ones.
const LANE_TIMEOUT: Duration = Duration::from_secs(3);

/// The bulk lanes of one tunnel or peer link.
#[derive(Default)]
pub struct BulkLanes {
    lanes: Mutex<Vec<Lane>>,
    /// The number of lanes that there should be, or 0 once the dialer has read it.
    wanted: AtomicUsize,
    /// The waker of the task that waits in [`BulkLanes::wanted`].
    dialer: AtomicWaker,
}

struct Lane {
    opener: Opener,
    /// A reference count, with a clone for this entry, for its [`BulkLane`], and for each transfer that has used the
    /// lane.
    users: Arc<()>,
    /// The transfers that were sent here. Some may have ended or moved on.
    transfers: Vec<Weak<Transfer>>,
    /// The number of new lanes for which this one waits, to pass transfers on to them.
    missing_lanes: usize,
}

/// A lane's registration. Pass it to [`BulkLanes::split_when_saturated`], and finally to [`BulkLanes::remove`].
pub struct BulkLane {
    opener: Opener,
    users: Arc<()>,
}

impl Lane {
    fn is(&self, lane: &BulkLane) -> bool {
        Arc::ptr_eq(&self.users, &lane.users)
    }

    fn is_healthy(&self) -> bool {
        !self.opener.windows().line().is_suspended()
    }

    fn is_free(&self) -> bool {
        self.is_healthy() && self.active_transfers().is_empty()
    }

    /// Returns the transfers that compete for this lane, or are on their way to it.
    fn active_transfers(&self) -> Vec<Arc<Transfer>> {
        let is_here = |transfer: &Transfer| {
            transfer.lanes.lock().last().is_some_and(|users| Arc::ptr_eq(users, &self.users))
        };
        let mut transfers: Vec<_> = self.transfers.iter().filter_map(Weak::upgrade).collect();
        transfers.retain(|transfer| is_here(transfer) && transfer.is_active());
        transfers
    }

    /// Starts moving transfers to this lane. One whose move fails stays where it is.
    fn admit(&mut self, transfers: impl IntoIterator<Item = Arc<Transfer>>) {
        for transfer in transfers {
            transfer.lanes.lock().push(self.users.clone());
            self.transfers.push(Arc::downgrade(&transfer));
            let opener = self.opener.clone();
            // The task is detached, since it must outlive the first connection. It ends with the transfer or the lane.
            tokio::spawn(async move {
                let moved = async {
                    carrier::open(&transfer, opener.ready().await.ok()?, opener.windows().clone()).await
                };
                if moved.await.is_none() {
                    transfer.lanes.lock().pop();
                }
            });
        }
        self.transfers.retain(|transfer| transfer.strong_count() > 0);
        // A transfer that returns to this lane is listed twice by now.
        self.transfers.sort_unstable_by_key(Weak::as_ptr);
        self.transfers.dedup_by_key(|transfer| transfer.as_ptr());
    }
}

impl BulkLanes {
    /// Returns the number of lanes.
    pub fn count(&self) -> usize {
        self.lanes.lock().len()
    }

    /// Registers a lane. Returns `None` if there are [`MAX_BULK_LANES`] already.
    pub fn add(&self, opener: Opener) -> Option<BulkLane> {
        let mut lanes = self.lanes.lock();
        if lanes.len() >= MAX_BULK_LANES {
            return None;
        }
        let users = Arc::new(());
        lanes.push(Lane {
            opener: opener.clone(),
            users: users.clone(),
            transfers: Vec::new(),
            missing_lanes: 0,
        });
        Some(BulkLane { opener, users })
    }

    /// Moves no more transfers to the lane.
    pub fn remove(&self, lane: &BulkLane) {
        self.lanes.lock().retain(|other| !other.is(lane));
    }

    /// Removes the lane if it has no transfer, and returns whether it did.
    pub fn remove_if_unused(&self, lane: &BulkLane) -> bool {
        // Two references belong to the entry and to its `BulkLane`.
        let is_unused = |other: &mut Lane| other.is(lane) && Arc::strong_count(&other.users) <= 2;
        self.lanes.lock().extract_if(.., is_unused).count() > 0
    }

    /// Waits until lanes are missing, and returns how many there should be. Only one task may call it. It is cancel
    /// safe.
    pub fn wanted(&self) -> impl Future<Output = usize> {
        poll_fn(|cx| {
            self.dialer.register(cx.waker());
            match self.wanted.swap(0, SeqCst) {
                0 => Poll::Pending,
                count => Poll::Ready(count),
            }
        })
    }

    fn request(&self, count: usize) {
        self.wanted.fetch_max(count.min(MAX_BULK_LANES), SeqCst);
        self.dialer.wake();
    }
}
