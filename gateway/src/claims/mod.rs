//! Claims of endpoints to custom domains and public ports, from the configuration and from agents on any node.

mod claim;
mod replicate;
mod request;
mod store;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use claim::PublicPort;
pub(crate) use replicate::ClaimReplicator;
pub(crate) use request::{ClaimRequest, Permissions, Refusal};
pub(crate) use store::{Claims, Lease};
#[allow(unused_imports, reason = "most callers only use values of these types")]
pub(crate) use table::{ClaimTable, HostClaim};
