//! A validated listener, with the keys that the frozen [`Listener`] cannot gain.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use piko_units::Invalid;
use piko_wire::DestinationList;

use super::listener::{HostHeader, Listener};
use super::rules::{PathRule, Rules};

/// A validated listener. It dereferences to [`Listener`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedListener {
    pub(crate) listener: Listener,
    /// As configured, for display.
    pub(crate) destinations: Vec<String>,
    pub(crate) allowed: Option<Arc<DestinationList>>,
    /// If not empty, the addresses that take turns in place of the service's.
    pub(crate) replicas: Vec<SocketAddr>,
    /// If set, they select among the routes, and nothing goes to the listener's own service.
    pub(crate) rules: Option<Arc<Rules>>,
}

impl ResolvedListener {
    /// See [`super::ListenerConfig::destinations`].
    pub fn destinations(&self) -> &[String] {
        &self.destinations
    }

    /// Routes all requests by `paths`.
    pub(crate) fn set_rules(&mut self, paths: &[PathRule], host_header: &HostHeader) -> Result<(), Invalid> {
        self.rules = Some(Arc::new(Rules::new(&mut self.listener, paths, host_header)?));
        Ok(())
    }

    /// The service's address or the destinations, for display.
    pub fn shown_addr(&self) -> String {
        match (&self.destinations[..], self.replicas.len()) {
            ([], 0 | 1) => self.service.to_string(),
            ([], count) => format!("{} and {} more", self.service, count - 1),
            (destinations, _) => destinations.join(", "),
        }
    }
}

impl Deref for ResolvedListener {
    type Target = Listener;

    fn deref(&self) -> &Listener {
        &self.listener
    }
}
