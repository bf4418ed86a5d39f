//! State that every node holds a copy of, and keeps in sync over the peer port.

mod anti_entropy;
pub(crate) mod certificates;
mod peers;
pub(crate) mod reservations;
pub(crate) mod revocation;
pub(crate) mod successions;

pub(crate) use anti_entropy::Replicator;
pub(crate) use peers::LinkedPeers;
