//! The Piko agent, which registers endpoints with a cluster and forwards their traffic to local services.
//!
//! An [`Agent`] keeps two tunnels by default (`connect.tunnels`), each to a different node and each carrying all its
//! listeners. It proxies HTTP requests over a connection pool per service, and copies bytes for TCP and WebSocket. On
//! the client side, a [`Dialer`] opens TCP connections to endpoints, and a [`Forwarder`] exposes endpoints on local
//! ports.
//!
//! ```no_run
//! use piko_agent::{Agent, config::AgentConfig};
//! use tokio_util::sync::CancellationToken;
//!
//! # async fn example() -> Result<(), piko_agent::AgentError> {
//! let mut config = AgentConfig::default();
//! config.endpoints = vec!["my-endpoint/localhost:4000".into()];
//! let agent = Agent::new(config)?;
//! agent.run(CancellationToken::new(), |event| println!("{event:?}")).await
//! # }
//! ```

#[doc(hidden)]
pub mod adapter;
mod agent;
pub mod checkup;
mod client;
pub mod config;
mod dial;
mod embed;
mod error;
mod forward;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod inspect;
mod io;
mod limits;
mod local;
mod local_server;
mod maintenance;
mod metrics;
mod public_url;
mod registry;
mod run;
mod serve;
mod service;
mod service_factory;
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

// The types of other crates that appear in this one's signatures. See also `config`.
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
