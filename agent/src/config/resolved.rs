//! A validated listener, with the keys that the frozen [`Listener`] cannot gain.

use std::ops::Deref;
use std::sync::Arc;

use piko_wire::DestinationList;

use super::listener::Listener;

/// A validated listener. It dereferences to [`Listener`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedListener {
    pub(crate) listener: Listener,
    /// As configured, for display.
    pub(crate) destinations: Vec<String>,
    pub(crate) allowed: Option<Arc<DestinationList>>,
}

impl ResolvedListener {
    /// See [`super::ListenerConfig::destinations`].
    pub fn destinations(&self) -> &[String] {
        &self.destinations
    }

    /// The service's address or the destinations, for display.
    pub fn shown_addr(&self) -> String {
        if self.destinations.is_empty() { self.service.to_string() } else { self.destinations.join(", ") }
    }
}

impl Deref for ResolvedListener {
    type Target = Listener;

    fn deref(&self) -> &Listener {
        &self.listener
    }
}
