//! Handlers for the streams of a tunnel (HTTP, TCP and UDP), listener policies, and active health checks.

pub(crate) mod aging_pool;
pub(crate) mod basic_auth;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod path_backend;
pub(crate) mod port_pools;
pub(crate) mod rewrite;
pub(crate) mod round_robin;
pub(crate) mod routes;
pub(crate) mod tcp;
pub(crate) mod udp;
