//! The tunnel protocol, and nothing else: handshake, session, streams, control messages.
//!
//! An agent dials a node and asks for `GET /piko/v1/tunnel` with `Upgrade: piko-tunnel`
//! ([`handshake`]). After the `101` both ends speak HTTP/2 with the roles turned: the node is the
//! h2 client ([`node_session`]), the agent the h2 server ([`agent_session`]). The first stream the
//! node opens is the control stream ([`control`]); each later one is a request, a WebSocket or a
//! TCP connection. What arrives on a stream is read by a [`stream::receive::Receiver`], which keeps one
//! stream from holding what others need. What goes out is written by a [`stream::send::Sender`].
//! `docs/protocol.md` has the whole of it.
//!
//! This crate knows no routing, no configuration files and no metrics.

pub mod backoff;
pub mod boxed;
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
pub mod session;
mod settings;
pub mod stream;

#[allow(deprecated, reason = "the deprecation is addressed to users of this crate")]
pub use compat::{EndpointId, endpoint};
pub use config::TunnelConfig;
pub use error::SessionError;
pub use flow::frame_size::FrameSize;
pub use flow::windows::Windows;
pub use settings::{ByteCounters, Settings};
