//! A node: `piko server` as a library.
//!
//! A node has five ports. Clients come to the **proxy** port (`proxy`, Pingora's `ProxyHttp`
//! lifecycle), agents to the **upstream** port (`upstream`), people and probes to the **admin**
//! port (`admin`), other nodes to the **gossip** port (`cluster`) and the **peer** port
//! (`peer`). A request finds its upstream in `route`: a tunnel of an agent connected here, or
//! the link to a node that has one; on the way it may pass `plugins`. All of that runs on the
//! threads of [`Workers`]. `node` puts the parts together and `shutdown` takes them apart again.

mod admin;
mod cluster;
mod compat;
pub mod config;
mod downstream;
mod error;
mod ingress;
mod metrics;
#[doc(hidden)] // Public in release f304093.
pub mod node;
mod peer;
mod phase;
mod plugins;
mod ports;
mod proxy;
mod reload;
mod route;
mod shutdown;
mod tasks;
#[doc(hidden)] // Public in release f304093.
pub mod tls;
mod transport;
mod trust;
mod upstream;
mod watchdog;
#[doc(hidden)] // Public in release f304093.
pub mod workers;

pub use admin::{Order, ReloadReport, ReloadResult};
pub use compat::{auth, plugin_host};
pub use node::{LocalAddrs, Node, StartError};
#[cfg(fuzzing)]
pub use proxy::fuzz;
pub use reload::is_taken;
pub use workers::Workers;
