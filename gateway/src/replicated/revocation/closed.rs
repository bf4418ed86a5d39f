//! The count of what one change of the revocations closes. Connections count themselves, so they need no registry.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a count waits for a stalled worker. Less than a peer waits for the response.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// Who has opened a connection with a token.
#[derive(Clone, Copy)]
pub(crate) enum Holder {
    Agent,
    Client,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Closed {
    tunnels: usize,
    /// Clients' requests, connections and flows.
    connections: usize,
}

/// One version of the list. A connection subscribes to it until it has checked its token against the next.
#[derive(Default)]
pub(super) struct Version {
    pub(super) is_replaced: bool,
    closed: Mutex<Closed>,
}

impl Version {
    pub(super) fn record(&self, holder: Holder) {
        match holder {
            Holder::Agent => self.closed.lock().tunnels += 1,
            Holder::Client => self.closed.lock().connections += 1,
        }
    }
}

/// The result of a merge.
pub(super) struct Merged {
    /// Whether all entries fit.
    pub(super) is_complete: bool,
    pub(super) replaced: Option<Arc<watch::Sender<Version>>>,
}

impl Merged {
    /// Waits until every connection has checked its token.
    pub(super) async fn closed(&self) -> Closed {
        let Some(version) = &self.replaced else { return Closed::default() };
        let _ = timeout(COUNT_TIMEOUT, version.closed()).await;
        *version.borrow().closed.lock()
    }
}
