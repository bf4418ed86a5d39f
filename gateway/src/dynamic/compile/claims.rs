//! The hosts, domains and ports that entries claim.

use std::sync::{Arc, LazyLock};

use piko_wire::EndpointKey;

use crate::dynamic::document::EntryKey;
use crate::names::{Name, PublicPort};

/// The tenant that holds closed addresses, so that they fall neither to a wildcard nor to an agent. It serves nothing.
pub(super) const CLOSED_TENANT: &str = "~closed";
/// The endpoint of [`CLOSED_TENANT`] that owns closed hosts and ports.
pub(super) static CLOSED: LazyLock<EndpointKey> =
    LazyLock::new(|| format!("{CLOSED_TENANT}/address").parse().expect("a valid name"));

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Address {
    Domain(Arc<str>),
    Host(Arc<str>),
    Port(PublicPort),
}

pub(super) struct Claim {
    pub(super) address: Address,
    pub(super) entry: EntryKey,
    /// The endpoint that gets the address. For a domain, only its tenant matters.
    pub(super) owner: EndpointKey,
}

impl Claim {
    pub(super) fn name(&self) -> Name<'_> {
        match &self.address {
            Address::Domain(domain) => Name::Domain(domain),
            Address::Host(host) => Name::Host(host, &self.owner.endpoint),
            Address::Port(port) => Name::Port(*port, &self.owner.endpoint),
        }
    }
}

impl Address {
    /// Returns a sort key that puts a domain or wildcard before the names that it contains.
    pub(super) fn depth(&self) -> (usize, bool) {
        match self {
            Address::Domain(name) | Address::Host(name) => (name.len(), !name.starts_with('*')),
            Address::Port(_) => (0, false),
        }
    }
}
