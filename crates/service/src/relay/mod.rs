//! The relay of one tunnel stream to a service: an HTTP request, an upgrade or a TCP connection.

mod context;
pub mod exchange;
pub mod plain;
pub mod tcp;
pub mod upgrade;

pub use context::{Direction, RequestContext};
