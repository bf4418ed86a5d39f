//! The source of dynamic policies and tenants: a polled URL, or the store behind the configuration API.
//!
//! Every node keeps a copy of the document, in memory and in `data_dir`. Changes are never gossiped: a node that has
//! written to the store only tells the others to read it.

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
