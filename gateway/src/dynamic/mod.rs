//! Dynamic policies and tenants, which come from a polled URL or from the store behind the configuration API.
//!
//! Every node keeps a copy of the document, in memory and in `data_dir`. Changes are never gossiped: a node that has
//! written to the store only requests that the others read it.
//!
//! - Start with `service`, which keeps the node's `copy` in sync with the `url` or the `store`, on the schedule of
//!   `polls`. `discarded` saves the copies that lose entries on the way.
//! - `document` has the entries and their revisions, `format` their text form, and `redaction` hides their secrets.
//! - `compile` merges the document with the configuration file into an [`Overlay`]. `offline` does so without a node.
//! - `write` handles a change through the API. It applies the rules for reused tenant IDs in `succession`, and notifies
//!   the other nodes through `peers`.

mod compile;
mod copy;
mod discarded;
mod document;
mod format;
mod offline;
mod peers;
mod polls;
mod redaction;
mod service;
mod store;
mod succession;
mod url;
mod write;

pub(crate) use compile::{EntryError, MAX_ENTRY_BYTES, Overlay, UNKNOWN_KEY};
pub(crate) use copy::LocalCopy;
pub(crate) use document::{Document, Edits, EntryKey, MAX_DOCUMENT_BYTES, Record};
pub(crate) use format::{export, keep_other_sections, parse_document, parse_entry, parse_export, render};
pub use offline::CompiledDocument;
pub(crate) use redaction::{KeyChange, diff, redacted, restore_secrets};
pub(crate) use service::{Dynamic, DynamicParts, Publisher};
pub(crate) use succession::{close_inherited, close_orphans, is_in_file, superseded_tenants};
pub(crate) use write::{Change, WriteError, WriteOptions, Written};
