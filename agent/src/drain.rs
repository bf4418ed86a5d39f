//! The end of long-lived connections to an address that a reload has taken away.

use std::sync::Arc;
use std::time::Duration;

use piko_wire::DestinationList;
use tokio::sync::watch;
use tokio::time::timeout;

/// The addresses that an endpoint's listener reaches.
pub(crate) enum Scope {
    /// The addresses of the listener's service and routes, as configured. The list is empty if the listener was
    /// removed.
    Addrs(Vec<String>),
    /// The destinations that clients may name.
    Destinations(Arc<DestinationList>),
    /// Any replica. A connection may have failed over from the replica that it names, and it ends when its actual
    /// replica stops.
    Replicas,
}

/// The current scope of an endpoint, shared by its listener and by all the listeners that this one has replaced.
#[derive(Clone)]
pub(crate) struct Drain {
    scope: watch::Sender<Scope>,
    grace: Duration,
}

impl Scope {
    pub(crate) fn has_addr(&self, addr: &str) -> bool {
        match self {
            Scope::Addrs(all) => all.iter().any(|own| own == addr),
            Scope::Destinations(_) => false,
            Scope::Replicas => true,
        }
    }

    pub(crate) fn has_destination(&self, is_in: impl Fn(&DestinationList) -> bool) -> bool {
        matches!(self, Scope::Destinations(list) if is_in(list))
    }
}

impl Drain {
    pub(crate) fn new(scope: Scope, grace: Duration) -> Drain {
        Drain { scope: watch::Sender::new(scope), grace }
    }

    pub(crate) fn set_scope(&self, scope: Scope) {
        self.scope.send_replace(scope);
    }

    /// Waits until a connection is no longer within the scope.
    pub(crate) async fn started(&self, is_within: impl Fn(&Scope) -> bool) {
        // The wait cannot fail, because `self` holds the sender.
        let _ = self.scope.subscribe().wait_for(|scope| !is_within(scope)).await.map(drop);
    }

    /// Waits until a connection has been outside the scope for the whole grace period.
    pub(crate) async fn expired(&self, is_within: impl Fn(&Scope) -> bool) {
        loop {
            self.started(&is_within).await;
            let restored = self.started(|scope| !is_within(scope));
            if timeout(self.grace, restored).await.is_err() {
                return;
            }
        }
    }
}
