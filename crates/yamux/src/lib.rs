//! The node's end of the wire protocol of Go Piko's agents: [yamux] over WebSocket, with one connection per stream.
//!
//! ```text
//!  node's tunnel ◄─ HTTP/2, in memory ─► bridge ─► adapter ─► session ─► mux ◄─► connection ◄─► Go agent
//! ```
//! To the node, the [`Bridge`] is an ordinary agent, so routing, retries and relaying need no second transport.
//!
//! Only the yamux server role is implemented, and only streams that the server opens. The `yamux` crate does not fit a
//! proxy: it reads a reset as a clean end, may send FIN for a stream that was aborted, opens a stream only with its
//! first write, and ends the connection on GoAway.
//!
//! [yamux]: https://github.com/hashicorp/yamux/blob/master/spec.md

mod adapter;
#[cfg(test)]
mod adapter_tests;
mod bridge;
mod connection;
mod error;
mod frame;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod in_flight;
mod keepalive;
mod limits;
mod mux;
mod outbox;
mod session;
#[cfg(test)]
mod tests;

pub use bridge::Bridge;
pub use error::Error;
pub use in_flight::InFlight;
