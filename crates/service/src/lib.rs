//! The service end of a tunnel. An agent uses it for its services, and a node for the streams of Go Piko's agents.
//!
//! - [`relay`]: one stream, from its request to the end of its response.
//! - [`client`]: the HTTP client and its connection pool.
//! - [`io`]: stream adapters, bidirectional copy and DNS lookups.

mod address;
pub mod client;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod io;
pub mod limits;
pub mod per_thread;
pub mod relay;

pub use address::{Address, bracketed};
