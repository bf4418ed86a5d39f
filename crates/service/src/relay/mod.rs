//! The relay of one tunnel stream to a service: an HTTP request, an upgrade or a TCP connection.
//!
//! The caller picks [`plain`], [`upgrade`] or [`tcp`] for a stream; start with [`plain::serve`]. The first two share
//! the steps in [`exchange`], and get the caller's settings and observers from a [`RequestContext`].

mod context;
pub mod exchange;
pub mod plain;
pub mod tcp;
pub mod upgrade;

pub use context::{Direction, RequestContext};
