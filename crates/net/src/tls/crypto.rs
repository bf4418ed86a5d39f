//! The cryptography libraries: AWS-LC with the `aws-lc-rs` feature, and otherwise ring. Where ring's AES-GCM is the faster
//! one, it encrypts the records in either case.

#![allow(deprecated, reason = "rustls deprecates ring only for its lack of post-quantum key exchange")]

use std::sync::Arc;

use rustls::NamedGroup::{self, X25519, secp256r1, secp384r1};
use rustls::crypto::CryptoProvider;
#[cfg(aws_lc)]
use rustls::crypto::aws_lc_rs as native;
#[cfg(not(aws_lc))]
use rustls::crypto::ring as native;
use rustls::server::ProducesTickets;

/// Whether this build uses ring although it has the `aws-lc-rs` feature. The crate's `build.rs` gives the reason.
pub const IS_AWS_LC_DISABLED: bool = cfg!(all(feature = "aws-lc-rs", not(aws_lc)));

/// The provider of every TLS configuration that Piko builds. The process's default is neither read nor set.
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = native::default_provider();
    #[cfg(all(aws_lc, target_arch = "x86_64"))]
    if super::aes::is_ring_faster() {
        super::aes::use_ring(&mut provider);
    }
    // P-384 goes last: a client sends a key share for its first group, and P-384 takes several times the CPU time of
    // X25519.
    provider.kx_groups.sort_by_key(|group| group.name() == secp384r1);
    Arc::new(provider)
}

/// Returns the provider for a client that does not [prefer P-384](prefers_p384). A rustls server selects that curve
/// whenever a client without post-quantum groups lists it, which costs most such clients a HelloRetryRequest (RFC 8446,
/// section 4.1.4).
pub(super) fn provider_without_p384() -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(provider());
    provider.kx_groups.retain(|group| group.name() != secp384r1);
    Arc::new(provider)
}

/// Whether P-384 is the first of a client's groups among the curves that the provider supports.
pub(super) fn prefers_p384(groups: &[NamedGroup]) -> bool {
    groups.iter().find(|group| matches!(group, X25519 | secp256r1 | secp384r1)) == Some(&secp384r1)
}

/// Creates random session ticket keys, which rotate every six hours and never leave the process.
pub(super) fn ticketer() -> Result<Arc<dyn ProducesTickets>, rustls::Error> {
    native::Ticketer::new()
}
