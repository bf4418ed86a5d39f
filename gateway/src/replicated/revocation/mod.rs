//! Token revocation: this node's list, its file in `data_dir`, and its replication to the other nodes.

mod replicate;
mod store;

pub(crate) use store::{MAX_REVOCATIONS, Revocations, Storage};
