//! The tunnel protocol: handshake, sessions, streams and control messages.
//!
//! An agent dials a node and sends `GET /piko/v1/tunnel` with `Upgrade: piko-tunnel`. After the `101`, both ends speak
//! HTTP/2 with the roles reversed: the node is the client and the agent is the server. The node's first stream is the
//! control stream. Each later stream carries a request, a WebSocket or a TCP connection. `docs/internals/protocol.md`
//! has the full specification.
//!
//! - [`handshake`]: the upgrade request and response.
//! - [`session`]: the two ends of a tunnel, [`session::node`] and [`session::agent`].
//! - [`control`]: the control stream and its messages.
//! - [`stream`]: the receiving and sending halves of a stream, response timeouts and failure classes.
//! - [`flow`]: window and frame sizing, and the memory budget that keeps a stalled stream from blocking others.
//! - [`liveness`]: a connection's states and their transitions, and failure detection by PING.
//! - [`resume`]: the layer that carries a session over to a new connection.
//! - [`io`]: write batching, the poll budget and the WebSocket transport.
//! - [`shutdown`]: which streams a process without a replacement waits for.
//! - [`limits`]: protocol limits and their reasons.
//!
//! Routing, configuration loading and metrics are outside this crate.

pub mod agent_info;
pub mod boxed;
mod byte_counters;
mod compat;
mod config;
pub mod control;
pub mod error;
pub mod flow;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod handshake;
pub mod io;
pub mod limits;
pub mod liveness;
mod replay_budget;
pub mod resume;
pub mod session;
mod settings;
pub mod shutdown;
pub mod stream;

pub use byte_counters::ByteCounters;
#[allow(deprecated, reason = "the deprecation is addressed to users of this crate")]
pub use compat::{EndpointId, endpoint};
pub use config::TunnelConfig;
pub use error::SessionError;
pub use flow::windows::Windows;
pub use settings::Settings;
