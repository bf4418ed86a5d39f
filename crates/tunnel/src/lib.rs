//! The tunnel protocol, and nothing else: handshake, session, streams, control messages.
//!
//! An agent dials a node and asks for `GET /piko/v1/tunnel` with `Upgrade: piko-tunnel`
//! ([`handshake`]). After the `101` both ends speak HTTP/2 with the roles turned: the node is the
//! h2 client ([`node_session`]), the agent the h2 server ([`agent_session`]). The first stream the
//! node opens is the control stream ([`control`]); each later one is a request, a WebSocket or a
//! TCP connection. What arrives on a stream is read by a [`receive::Receiver`], which keeps one
//! stream from holding what others need. What goes out is written by a [`send::Sender`].
//! `docs/protocol.md` has the whole of it.
//!
//! This crate knows no routing, no configuration files and no metrics.

pub mod agent_session;
mod ahead;
pub mod backoff;
pub mod blame;
pub mod body;
pub mod boxed;
mod compat;
mod config;
pub mod control;
pub mod doubt;
pub mod error;
mod frame_size;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod gather;
pub mod handshake;
pub mod io;
pub mod joined;
pub mod limits;
pub mod node_session;
pub mod patience;
pub mod pile;
mod probe;
pub mod progress;
pub mod read_size;
pub mod receive;
pub mod round_trip;
pub mod send;
mod settings;
mod silence;
pub mod stream;
mod turn;
mod upkeep;
pub mod websocket;
mod windows;

#[allow(deprecated, reason = "the deprecation is addressed to users of this crate")]
pub use compat::{EndpointId, endpoint};
pub use config::TunnelConfig;
pub use error::SessionError;
pub use frame_size::FrameSize;
pub use settings::{Moved, Settings};
pub use windows::Windows;
