//! The configuration file together with the document from a dynamic source. Nothing here waits for I/O.
//!
//! The file wins a conflict. An invalid entry closes its own endpoints, and the others apply.

mod build;
mod digest;
mod entry;
mod scope;
mod state;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;
mod weakened;

pub(crate) use entry::MAX_ENTRY_BYTES;
pub(crate) use state::{EntryError, Overlay};
