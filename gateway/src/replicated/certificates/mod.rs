//! Certificates of the proxy port: issuance by ACME, storage, replication and status, and the redirect port.
//!
//! `names` decides which certificates are needed, `renewal` when they are due, and `scheduler` which node orders them,
//! within the `pace`. `order` runs an order with the `authority`. `replicate` copies the `store`, the `challenges` and
//! the failed `orders` to the other nodes.

mod authority;
mod availability;
mod backoff;
mod challenges;
mod directory;
mod dns_command;
mod names;
mod order;
mod orders;
mod pace;
mod record;
mod redirect;
mod renewal;
mod replicate;
mod scheduler;
mod seal;
mod service;
mod source;
mod status;
mod store;
mod transport;
mod turns;

pub use authority::check_acme_directory;
pub(crate) use availability::Availability;
pub(crate) use service::{CertificateParts, Certificates};
pub(crate) use source::{CertificateSource, PreparedCertificates};
