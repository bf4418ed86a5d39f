//! State that every node holds a copy of, and keeps in sync over the peer port.

pub(crate) mod certificates;
pub(crate) mod reservations;
pub(crate) mod revocation;
