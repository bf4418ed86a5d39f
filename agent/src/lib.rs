//! The Piko agent, as a library. Start with [`Agent::builder`] and [`Handle`].
//!
#![doc = include_str!("../README.md")]

mod agent;
pub mod checkup;
pub mod config;
mod datagram;
mod dial;
#[doc(hidden)] // Only `piko agent` uses this. It is not part of the stable API.
pub mod discovery;
mod drain;
mod embed;
mod error;
mod failure_log;
mod forward;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod inspect;
mod local;
mod local_server;
mod maintenance;
mod metrics;
mod pool_map;
mod public_url;
mod reconcile;
mod recording;
mod registry;
mod run;
mod serve;
mod service;
mod shutdown;
#[cfg(feature = "simulation")]
mod simulated;
mod socks;
mod supervisor;
#[cfg(test)]
mod tests;
mod threads;
mod tunnel;

pub use agent::{Agent, Event};
pub use embed::{Builder, Connection, Events, Handle, ListenOptions, Registration, StreamListener};
pub use error::hint::advice;
pub use error::{AgentError, DialError};
pub use forward::{Dialer, Forwarder};
pub use local::body::Body;
pub use local::client_addr::ClientAddr;
pub use local::handler::BoxError;
pub use public_url::Public;
pub use reconcile::{ListenerChanges, Reconciler};
#[doc(hidden)] // The Python and Node.js packages use this.
pub use tunnel::registrations::MIN_RETRY_DELAY;

// These types of other crates appear in this crate's signatures. The `config` module re-exports more.
pub use bytes::{self, Bytes};
pub use futures_util::Stream;
pub use piko_net::tls::{ClientTlsConfig, TlsError};
pub use piko_telemetry::traces::Traces;
pub use piko_tunnel::SessionError;
pub use piko_tunnel::io::{BoxIo, Io};
pub use piko_units::Invalid;
pub use piko_wire::{EndpointId, InvalidEndpoint, NodeId};
pub use tokio_util::sync::CancellationToken;
pub use tower_service::Service;
pub use {http, http_body, hyper};
