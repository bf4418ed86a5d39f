//! Ingress, which accepts client connections and hands each request to the lifecycle in [`crate::proxy`].
//!
//! Start at [`mod@http`], which owns the proxy port and its shutdown. A connection then takes these steps:
//!
//! - [`worker_balance`] assigns it to a worker.
//! - [`app`] reads its PROXY protocol header, completes TLS and detects the protocol. If the server name decides who
//!   serves it, [`client_hello`] reads that name first.
//! - Just after the node's start, [`mod@hold`] makes it wait.
//! - [`h1`], [`mod@h2`] or [`raw`] turns it into Pingora sessions.
//!
//! [`public_ports`] opens the TCP and [`udp`] ports that belong to one endpoint each, their [`port_owner`]. They share
//! the node's file [`descriptors`] with the proxy port.

mod app;
mod client_hello;
mod descriptors;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod h1;
mod h2;
mod hold;
mod http;
mod port_owner;
mod public_ports;
mod raw;
mod udp;
mod worker_balance;

pub(crate) use self::descriptors::ClientDescriptors;
pub(crate) use self::http::{IDLE_GRACE, Proxy, ProxyParts};
