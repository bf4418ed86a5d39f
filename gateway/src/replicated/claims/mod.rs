//! Claims of endpoints to custom domains and public ports, from the configuration and from agents on any node.

mod claim;
mod replicate;
mod request;
mod store;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use claim::{PublicPort, Record};
pub(crate) use replicate::ClaimReplicator;
pub(crate) use request::{ClaimRequest, Permissions, Refusal};
pub(crate) use store::{Claims, Lease};
pub(crate) use table::ClaimTable;
