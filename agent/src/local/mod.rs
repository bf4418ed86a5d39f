//! Services in the agent's own process, and what they learn about a request.
//!
//! Start with `handler.rs`, which calls a tower service with a request's body (`body.rs`) and its client's address
//! (`client_addr.rs`). A program that accepts HTTP/1.1 connections instead gets them from `client_pools.rs`.

pub(crate) mod body;
pub(crate) mod client_addr;
pub(crate) mod client_pools;
pub(crate) mod handler;

/// The number of bytes buffered in each direction of an in-process connection.
pub(crate) const IN_PROCESS_BUFFER: usize = 128 << 10;
