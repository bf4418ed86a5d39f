//! The gateway node: `piko server` as a library.
//!
//! A node has five ports: **proxy** for clients (`proxy`, Pingora's `ProxyHttp` lifecycle), **upstream** for agents
//! (`upstream`), **admin** for operators and probes (`admin`), and **gossip** (`cluster`) and **peer** (`peer`) for
//! other nodes. A request passes through `plugins`, and `route` selects its upstream: a local agent's tunnel, or the
//! link to a node that has one. Traffic runs on the [`Workers`] threads. `node` assembles the components and `shutdown`
//! stops them in order.

mod admin;
mod cluster;
mod compat;
pub mod config;
mod downstream;
mod error;
mod events;
mod ingress;
mod matcher;
mod metrics;
#[doc(hidden)] // Public in release f304093.
pub mod node;
mod peer;
mod plugins;
mod policy;
mod proxy;
mod replicated;
mod route;
mod runtime;
mod upstream;

pub use admin::{AdminCommand, ReloadReport, ReloadResult};
#[allow(deprecated, reason = "released names")]
pub use compat::{Order, auth, is_taken, plugin_host};
pub use node::reload::is_reloadable;
pub use node::{LocalAddrs, Node, StartError};
pub use policy::simulate::{SimulatedRequest, Simulator, Verdict, check_policy_files};
pub use policy::state::Step;
#[cfg(fuzzing)]
pub use proxy::fuzz;
pub use runtime::workers::Workers;
#[doc(hidden)] // Public in release f304093.
pub use runtime::{tls, workers};
