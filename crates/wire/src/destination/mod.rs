//! Destinations: addresses behind a listener that the client names.
//!
//! `addr.rs` parses one destination and carries it in headers. `list.rs` decides which destinations are allowed.

mod addr;
mod list;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;

pub use addr::{DestinationAddr, DestinationHost, InvalidDestination, MAX_LABEL};
pub use list::DestinationList;
