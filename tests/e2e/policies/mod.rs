//! `proxy.endpoints`, and the policies of listeners.

pub(crate) mod cluster;
mod compress;
mod edges;
mod limits;
mod listener_policies;
mod routes;
mod tools;
