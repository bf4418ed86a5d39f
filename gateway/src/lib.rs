//! The gateway node: `piko server` as a library.
//!
//! A [`Node`] accepts tunnels from agents and forwards its clients' requests through them. It has five ports: **proxy**
//! for clients, **upstream** for agents, **admin** for operators and probes, and **gossip** and **peer** for the other
//! nodes of its cluster. Traffic runs on the [`Workers`] threads, which several nodes may share.
//!
//! # Running a node
//!
//! ```no_run
//! use piko_gateway::config::Config;
//! use piko_gateway::{Node, Workers};
//! use piko_telemetry::traces::Traces;
//!
//! async fn serve(config: Config, stop: impl Future<Output = ()>) -> Result<(), Box<dyn std::error::Error>> {
//!     let workers = Workers::start(std::thread::available_parallelism()?)?;
//!     let node = Node::start(config, workers, Traces::default()).await?;
//!     let joined = node.join().await;
//!     if joined.is_ok() {
//!         node.mark_ready().await;
//!         stop.await;
//!     }
//!     node.shutdown().await;
//!     joined?;
//!     Ok(())
//! }
//! ```
//!
//! [`Node::reload`] applies a new [`config::Config`] to a running node. [`Simulator`] evaluates requests against the
//! policies of a configuration without starting a node.
//!
//! # Reading the source
//!
//! - `node` assembles the components, reloads them, and stops them in order. Start there.
//! - `proxy` (Pingora's `ProxyHttp` lifecycle), `upstream`, `admin`, `cluster` (gossip) and `peer` each serve one port.
//! - `snapshot` is the compiled configuration that the ports read. `dynamic` extends it with an overlay of entries from
//!   a URL or the store.
//! - `piko-policy` and `plugins` admit a request. `route` then selects its upstream, which is a local agent's tunnel or
//!   the link to a node that has one.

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
