//! The compilation of the configuration file and the dynamic document into an [`Overlay`]. Nothing here waits for I/O.
//!
//! The result is a pure function of those two inputs: neither revisions nor earlier documents affect it. The file wins
//! a conflict. An invalid entry closes its own endpoints, a contested address is closed, and everything else applies.
//!
//! Start with `build`. It checks each `entry` against the `scope` that the file allows, and `assign` then gives owners
//! to the entries' `claims`. `state` defines the overlay, `digest` hashes it, and `weakened` compares two overlays.

mod assign;
mod build;
mod claims;
mod digest;
mod entry;
mod scope;
mod state;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;
mod weakened;

pub(crate) use build::UNKNOWN_KEY;
pub(crate) use entry::MAX_ENTRY_BYTES;
pub(crate) use state::{EntryError, Overlay};
