//! Destinations: addresses behind a listener that the client names.

mod addr;
mod list;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;

pub use addr::{DestinationAddr, DestinationHost, InvalidDestination, MAX_LABEL};
pub use list::DestinationList;
