//! The configuration file together with the document from a dynamic source. Nothing here waits for I/O.
//!
//! The file wins a conflict. An invalid entry closes its own endpoints, and the others apply.

mod build;
mod digest;
mod document;
mod entry;
mod format;
mod redaction;
mod scope;
mod state;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;
mod weakened;

pub(crate) use document::{Document, Edits, EntryKey, MAX_DOCUMENT_BYTES, Record};
pub(crate) use entry::MAX_ENTRY_BYTES;
pub(crate) use format::{parse_document, parse_entry, render};
pub(crate) use redaction::{KeyChange, diff, redacted, restore_secrets};
pub(crate) use state::{EntryError, Overlay};
