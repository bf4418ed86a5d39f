//! A validated listener, with the keys that the frozen [`Listener`] cannot gain.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use piko_service::client::header_case::HeaderCase;
use piko_wire::DestinationList;

use super::address::ServiceAddr;
use super::claim::HostOwners;
use super::listener::Listener;
use super::rules::{HostRule, Rules};

/// A validated listener. It dereferences to [`Listener`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedListener {
    pub(crate) listener: Listener,
    /// As configured, for display.
    pub(crate) destinations: Vec<String>,
    pub(crate) allowed: Option<Arc<DestinationList>>,
    /// If not empty, the addresses that take turns in place of the service's.
    pub(crate) replicas: Vec<SocketAddr>,
    /// The address is a load balancer's, which picks a replica for each connection.
    pub(crate) is_virtual: bool,
    pub(crate) host_rule: HostRule,
    /// If set, nothing goes to the listener's own service.
    pub(crate) rules: Option<Rules<Arc<ResolvedListener>>>,
    pub(crate) availability: Availability,
    pub(crate) host_owners: HostOwners,
    pub(crate) header_case: HeaderCase,
}

/// Whether a listener accepts streams. Only a discovered one may not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Availability {
    Serving,
    /// It is valid, but none of its replicas is ready.
    Unready,
    /// It only keeps the names of an object that is not served.
    Closed,
}

impl ResolvedListener {
    /// Whether the listener accepts streams.
    pub(crate) fn is_serving(&self) -> bool {
        self.availability == Availability::Serving
    }

    /// Returns the priority that the nodes get. A closed listener is the last standby, so that it takes no requests
    /// from another agent that serves the endpoint.
    pub(crate) fn registered_priority(&self) -> u8 {
        match self.availability {
            Availability::Serving | Availability::Unready => self.priority,
            Availability::Closed => u8::MAX,
        }
    }

    /// Returns the destinations that clients may name, as in [`super::ListenerConfig::destinations`].
    pub fn destinations(&self) -> &[String] {
        &self.destinations
    }

    /// Returns the listener without `basic_auth`. This is for `piko doctor`, and not part of the stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn without_basic_auth(mut self) -> ResolvedListener {
        self.listener.basic_auth = None;
        self
    }

    /// Returns the service's address or the destinations, for display.
    pub fn shown_addr(&self) -> String {
        let service = match &self.service {
            ServiceAddr::Tcp(address) if self.udp => format!("udp://{address}"),
            service => service.to_string(),
        };
        match (&self.destinations[..], self.replicas.len()) {
            ([], 0 | 1) => service,
            ([], count) => format!("{service} and {} more", count - 1),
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
