//! Stream adapters, bidirectional copy and DNS lookups.
//!
//! Start with [`copy`], which joins two byte streams. It relies on [`abort`] to pass a reset on, and on
//! `deferred_write_error` to deliver what a peer sent before it stopped reading. [`dns`] and `tls` serve the
//! connections that [`crate::client::connect`] opens.

pub mod abort;
pub mod copy;
pub(crate) mod deferred_write_error;
pub mod dns;
pub(crate) mod tls;
