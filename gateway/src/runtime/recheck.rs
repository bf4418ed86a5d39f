//! The signal for all open connections to check their credentials again, and the count of those that close. Connections
//! count themselves, so they need no registry.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a count waits for a stalled worker. Less than a peer waits for the response.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// A node's signal.
#[derive(Default)]
pub(crate) struct Rechecks {
    next: ArcSwap<watch::Sender<Round>>,
}

/// A recheck that has started. The default is none at all, which closes nothing.
#[derive(Default)]
pub(crate) struct Recheck(Option<Arc<watch::Sender<Round>>>);

/// A connection's part in the next recheck, which counts as finished once this is dropped.
pub(crate) struct Subscription(watch::Receiver<Round>);

/// Who has opened a connection, which selects the port's keys.
#[derive(Clone, Copy)]
pub(crate) enum Holder {
    Agent,
    Client,
    Operator,
}

/// What a recheck has closed.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Closed {
    pub(crate) tunnels: usize,
    /// The requests, connections and flows of clients and operators.
    pub(crate) connections: usize,
}

#[derive(Default)]
struct Round {
    is_started: bool,
    closed: Mutex<Closed>,
}

impl Rechecks {
    /// Has every connection check its credentials. Call it once the change is in effect.
    pub(crate) fn start(&self) -> Recheck {
        let round = self.next.swap(Arc::default());
        round.send_modify(|round| round.is_started = true);
        Recheck(Some(round))
    }

    /// Returns a function that starts a recheck, for a task that watches a file or a key set.
    pub(crate) fn trigger(self: &Arc<Self>) -> impl Fn() + Send + Sync + use<> {
        let rechecks = self.clone();
        move || drop(rechecks.start())
    }

    /// Subscribe before a check, or a change could fall between the two.
    pub(crate) fn subscribe(&self) -> Subscription {
        Subscription(self.next.load().subscribe())
    }
}

impl Recheck {
    /// Waits until every connection has checked its credentials.
    pub(crate) async fn closed(&self) -> Closed {
        let Some(round) = &self.0 else { return Closed::default() };
        let _ = timeout(COUNT_TIMEOUT, round.closed()).await;
        *round.borrow().closed.lock()
    }
}

impl Subscription {
    pub(crate) async fn started(&mut self) {
        // Cannot fail: a round is marked before its sender is dropped.
        let _ = self.0.wait_for(|round| round.is_started).await;
    }

    /// Counts the connection as closed by this recheck.
    pub(crate) fn record(self, holder: Holder) {
        let round = self.0.borrow();
        let mut closed = round.closed.lock();
        match holder {
            Holder::Agent => closed.tunnels += 1,
            Holder::Client | Holder::Operator => closed.connections += 1,
        }
    }
}
