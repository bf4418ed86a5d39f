//! A strict HTTP/1.x server codec (RFC 9112).
//!
//! It replaces Pingora's HTTP/1 session, which accepts a bare LF in chunk extensions, drops trailers, overwrites
//! `Date`, and rejects invalid targets and heads without an error code. Both directions of a request go through one
//! [`crate::downstream::exchange::ClientExchange`].
//!
//! Start with [`exchange`], which owns the connection. It reads into `read_buffer`, decodes requests with `head`,
//! `target` and `body`, and encodes responses with `response`. `half_close` decides whether a client that has stopped
//! sending is gone.

mod body;
pub(crate) mod exchange;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod half_close;
mod head;
mod read_buffer;
mod response;
mod target;

pub(crate) use half_close::PROMPT_EOF;
