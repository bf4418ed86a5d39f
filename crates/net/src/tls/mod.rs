//! TLS with rustls, configured from PEM files: [`ClientTls`] for outbound connections, and [`ServerTls`] with
//! [`accept`] for listening ports.
//!
//! - For a port, start in `server`. `accept` runs the handshake. `cert_store` selects a certificate, from `cert_files`
//!   or from ACME. `client_auth` and `optional_client_auth` verify clients, and `resumption` issues their tickets.
//! - For an outbound connection, start in `client`. `verifier` checks the server, `live` follows renewed files, and
//!   `https` adapts both to hyper.
//! - `client_trust` and `server_trust` recheck open connections after a CA file has changed.
//! - Both sides share `files` and `reload` for PEM files, `pinned` and `x509` for pinned certificates, `hints` for
//!   error messages, `crypto` and `aes` for the choice of library, and `records` for the sizes of reads and writes.

mod accept;
#[cfg(all(aws_lc, target_arch = "x86_64"))]
mod aes;
mod cert_files;
mod cert_store;
mod client;
mod client_auth;
mod client_trust;
mod crypto;
mod files;
mod hints;
#[cfg(feature = "https")]
mod https;
mod live;
mod optional_client_auth;
mod pinned;
mod records;
mod reload;
mod resumption;
mod server;
mod server_trust;
mod verifier;
mod x509;

pub use accept::{HANDSHAKE_TIMEOUT, Io, accept, first_byte};
pub use cert_files::LoadedCertFiles;
pub use cert_store::ACME_TLS_ALPN;
pub use client::{ClientTls, ClientTlsConfig};
pub use client_auth::ClientCas;
pub use client_trust::VerifiedClient;
pub use crypto::{IS_AWS_LC_DISABLED, provider};
pub use files::TlsError;
pub use hints::describe;
#[cfg(feature = "https")]
pub use https::{Connector, HttpVersion, LiveConnector};
pub use live::LiveClientTls;
pub use records::{Batched, TlsStream};
pub use server::{ServerAcceptor, ServerTls, ServerTlsConfig};
pub use server_trust::{RootCas, VerifiedServer};
pub use verifier::AnyCertificate;
