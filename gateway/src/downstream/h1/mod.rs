//! Strict HTTP/1.x server codec (RFC 9112).
//!
//! Replaces Pingora's HTTP/1 session, which accepts a bare LF in chunk extensions, drops trailers, overwrites `Date`,
//! and rejects invalid targets and heads without an error code. Both directions of a request go through one
//! [`crate::downstream::exchange::ClientExchange`].

mod body;
pub(crate) mod exchange;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod half_close;
mod head;
mod read_buffer;
mod response;
mod target;
