//! Storage for other nodes' tables.
//!
//! Every node holds every table, so the size of an [`Entry`] decides how many endpoints a cluster can have. Each entry
//! is stored once. Its node's [`Replica`] orders it by name, and [`Routes`] indexes it for requests.

mod entry;
mod replica;
mod routes;

pub(crate) use entry::Entry;
pub(crate) use replica::Replica;
pub(crate) use routes::Routes;
