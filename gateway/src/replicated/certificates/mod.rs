//! Certificates of the proxy port: issuance by ACME, storage, replication and status, and the redirect port.
//!
//! `names` decides which certificates are needed, and `scheduler` which node orders them and when. `authority` runs an
//! order. `replicate` copies the `store`, the `challenges` and the state of `orders` to the other nodes.

mod authority;
mod challenges;
mod dns_command;
mod names;
mod orders;
mod record;
mod redirect;
mod replicate;
mod scheduler;
mod seal;
mod service;
mod status;
mod store;

pub(crate) use service::{CertificateParts, Certificates, PreparedCertificates};
