//! The configuration file together with the document from a dynamic source. Nothing here waits for I/O.
//!
//! The result is a pure function of the two: neither revisions nor earlier documents count. The file wins a conflict. An
//! invalid entry closes its own endpoints, a contested address is closed, and everything else applies.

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
