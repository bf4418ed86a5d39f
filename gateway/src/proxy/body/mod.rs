//! Bodies that pass through filters, which both the plugins' hooks and forwarding read.
//!
//! [`response`] reads an upstream's response from its tunnel stream. [`buffer`] moves either body into the
//! [`piko_body::BodyStream`] that plugins see.

pub(super) mod buffer;
pub(super) mod response;
