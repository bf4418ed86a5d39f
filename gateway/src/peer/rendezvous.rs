//! Rendezvous hashing, by which the nodes agree on the owner of a key without exchanging a message.

use piko_wire::NodeId;
use sha2::{Digest as _, Sha256};

/// Returns a node's weight for a key. The node with the highest weight owns the key, so all versions in a cluster must
/// compute the same weights.
pub(crate) fn weight(node: &NodeId, key: &str) -> [u8; 32] {
    Sha256::digest(format!("{node} {key}")).into()
}
