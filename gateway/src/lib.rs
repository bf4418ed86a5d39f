//! The gateway node: `piko server` as a library.
//!
//! A node has five ports: **proxy** for clients (`proxy`, Pingora's `ProxyHttp` lifecycle), **upstream** for agents
//! (`upstream`), **admin** for operators and probes (`admin`), and **gossip** (`cluster`) and **peer** (`peer`) for
//! other nodes. They all read one `snapshot` of the configuration, which `dynamic` extends by an `overlay`.
//! `piko-policy` and `plugins` admit a request, and `route` selects its upstream: a local agent's tunnel, or the link to a
//! node that has one. Traffic runs on the [`Workers`] threads. `node` assembles the components and stops them in order.

mod admin;
mod cluster;
mod compat;
pub mod config;
mod downstream;
mod dynamic;
mod events;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod ingress;
mod metrics;
mod names;
#[doc(hidden)] // Public in release f304093.
pub mod node;
mod peer;
mod plugins;
mod proxy;
mod replicated;
mod route;
mod runtime;
mod simulator;
mod snapshot;
mod tenants;
mod upstream;
mod withdrawal;

pub use admin::{AdminCommand, ReloadReport, ReloadResult};
#[allow(deprecated, reason = "released names")]
pub use compat::{Order, auth, is_taken, plugin_host};
#[doc(hidden)] // For `piko config` and `piko doctor`; not part of the stable API.
pub use dynamic::CompiledDocument;
#[doc(hidden)] // For `piko doctor`; not part of the stable API.
pub use node::check::check_startup;
pub use node::reload::is_reloadable;
pub use node::{LocalAddrs, Node, StartError};
#[doc(hidden)] // For `piko plugin test`.
pub use piko_policy::record_plugin_identity;
pub use piko_policy::{SimulatedRequest, Step, Verdict};
pub use replicated::certificates::check_acme_directory;
pub use runtime::workers::Workers;
#[doc(hidden)] // Public in release f304093.
pub use runtime::{tls, workers};
pub use simulator::{Simulator, check_policy_files};
