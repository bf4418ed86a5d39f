//! The source of dynamic policies and tenants: a polled URL, or the store behind the configuration API.
//!
//! Every node keeps a copy of the document, in memory and in `data_dir`. Changes are never gossiped: a node that has
//! written to the store only tells the others to read it.

mod copy;
mod peers;
mod service;
mod store;
mod url;
mod write;

pub(crate) use copy::LocalCopy;
pub(crate) use service::{Dynamic, DynamicParts, Publisher};
pub(crate) use write::{Change, WriteError, Written};
