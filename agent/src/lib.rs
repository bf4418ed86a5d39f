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

mod agent;
pub mod checkup;
mod client;
pub mod config;
mod dial;
mod error;
mod forward;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod inspect;
mod io;
mod limits;
mod local_server;
mod metrics;
mod public_url;
mod run;
mod serve;
mod service;
mod supervisor;
#[cfg(test)]
mod tests;
mod threads;
mod tunnel;

pub use agent::{Agent, Event};
pub use error::hint::advice;
pub use error::{AgentError, DialError};
pub use forward::{Dialer, Forwarder};
pub use piko_wire::NodeId;
pub use public_url::Public;
