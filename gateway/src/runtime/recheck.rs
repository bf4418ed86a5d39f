//! The signal for all open connections to check their credentials again, and the count of those that close. Connections
//! count themselves, so they need no registry.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a count waits for a stalled worker. It is shorter than the time that a peer waits for the response.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// A node's recheck signal. Each recheck is a new round, which connections subscribe to before it starts.
#[derive(Default)]
pub(crate) struct Rechecks {
    next: ArcSwap<watch::Sender<Round>>,
}

/// A recheck that has started. The default value stands for no recheck, and reports nothing as closed.
#[derive(Default)]
pub(crate) struct Recheck(Option<Arc<watch::Sender<Round>>>);

/// A connection's subscription to the next recheck. Dropping it signals that the connection has finished its check.
pub(crate) struct Subscription(watch::Receiver<Round>);

/// The kind of party that has opened a connection, which selects the port whose keys apply.
#[derive(Clone, Copy)]
pub(crate) enum Holder {
    Agent,
    Client,
    Operator,
}

/// The number of tunnels and connections that a recheck has closed.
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
    /// Signals every connection to check its credentials. Call it once the change is in effect.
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

    /// Subscribes to the next recheck. Call it before checking the credentials, or a change could fall between the
    /// check and the subscription.
    pub(crate) fn subscribe(&self) -> Subscription {
        Subscription(self.next.load().subscribe())
    }
}

impl Recheck {
    /// Waits until every connection has checked its credentials, or for [`COUNT_TIMEOUT`], and returns what has closed.
    pub(crate) async fn closed(&self) -> Closed {
        let Some(round) = &self.0 else { return Closed::default() };
        let _ = timeout(COUNT_TIMEOUT, round.closed()).await;
        *round.borrow().closed.lock()
    }
}

impl Subscription {
    pub(crate) async fn started(&mut self) {
        // The wait cannot fail, because a round is marked as started before its sender is dropped.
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
