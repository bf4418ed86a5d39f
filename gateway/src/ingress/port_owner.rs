//! The endpoint that a public port serves.

use std::time::Duration;

use piko_wire::EndpointKey;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// A port's endpoint. A port that is only reserved serves nothing: its clients need no token, and the endpoint's next
/// listener may not have asked to be public.
pub(super) struct PortOwner {
    pub(super) endpoint: EndpointKey,
    /// The time since which the port has been only reserved, without a listener.
    reserved_at: Option<Instant>,
}

impl PortOwner {
    pub(super) fn new(endpoint: &EndpointKey, is_reserved: bool) -> PortOwner {
        PortOwner { endpoint: endpoint.clone(), reserved_at: is_reserved.then(Instant::now) }
    }

    /// Applies the current claim on the port, and returns whether anything changed.
    pub(super) fn update(&mut self, endpoint: &EndpointKey, is_reserved: bool) -> bool {
        let is_changed = self.endpoint != *endpoint || self.is_reserved() != is_reserved;
        if is_changed {
            *self = PortOwner::new(endpoint, is_reserved);
        }
        is_changed
    }

    pub(super) fn is_reserved(&self) -> bool {
        self.reserved_at.is_some()
    }
}

/// The endpoint for a new connection, or `None` if the port is still reserved `grace` after its listener disconnected.
pub(super) async fn endpoint(mut owner: watch::Receiver<PortOwner>, grace: Duration) -> Option<EndpointKey> {
    let deadline = owner.borrow().reserved_at.unwrap_or_else(Instant::now) + grace;
    let owner = timeout_at(deadline, owner.wait_for(|owner| !owner.is_reserved())).await.ok()?.ok()?;
    Some(owner.endpoint.clone())
}
