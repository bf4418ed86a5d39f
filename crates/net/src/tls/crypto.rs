//! The cryptography library: AWS-LC with the `aws-lc-rs` feature, and otherwise ring.

#![allow(deprecated, reason = "rustls deprecates ring only for its lack of post-quantum key exchange")]

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
#[cfg(feature = "aws-lc-rs")]
use rustls::crypto::aws_lc_rs as native;
#[cfg(not(feature = "aws-lc-rs"))]
use rustls::crypto::ring as native;
use rustls::server::ProducesTickets;

/// The provider of every TLS configuration that Piko builds. The process's default is neither read nor set.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(native::default_provider())
}

/// Random session ticket keys, which rotate every six hours and never leave the process.
pub(super) fn ticketer() -> Result<Arc<dyn ProducesTickets>, rustls::Error> {
    native::Ticketer::new()
}
