//! Ingress: accepts client connections and hands each request to the proxy lifecycle.

mod app;
mod client_hello;
mod descriptors;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod h1;
mod h2;
mod http;
mod port_owner;
mod public_ports;
mod raw;
mod udp;
mod worker_balance;

pub(crate) use self::descriptors::ClientDescriptors;
pub(crate) use self::http::{IDLE_GRACE, Proxy, ProxyParts};
