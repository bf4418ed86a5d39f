//! One HTTP/2 stream of a tunnel: its two halves, timeouts and failure classes.

pub mod body;
mod body_hold;
pub mod byte_stream;
pub mod classify;
mod length;
pub mod progress;
pub mod receive;
pub mod send;
pub mod timeout;
