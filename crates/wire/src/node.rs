//! Node IDs.

use std::str::FromStr;
use std::sync::Arc;

/// Maximum length of a node ID, in bytes: a 64-byte prefix, seven random characters, and some headroom.
const MAX_NODE_LEN: usize = 96;

/// A node's ID in its cluster: 1 to 96 bytes of `A-Z a-z 0-9 . _ -`. It needs no escaping in pages, logs or headers.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(Arc<str>);

/// The error for an invalid node ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a node id has 1 to {MAX_NODE_LEN} letters, digits and . _ -")]
pub struct InvalidNode;

impl NodeId {
    /// The placeholder for a node whose ID is unknown.
    pub fn unnamed() -> NodeId {
        NodeId("unnamed".into())
    }

    /// The ID as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeId {
    type Err = InvalidNode;

    fn from_str(id: &str) -> Result<Self, InvalidNode> {
        let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_' | b'.');
        let valid = (1..=MAX_NODE_LEN).contains(&id.len()) && id.bytes().all(allowed);
        if valid { Ok(NodeId(id.into())) } else { Err(InvalidNode) }
    }
}

impl PartialEq<str> for NodeId {
    fn eq(&self, other: &str) -> bool {
        &*self.0 == other
    }
}

crate::text::name!(NodeId);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_need_no_escaping_in_headers_or_logs() {
        for valid in ["a", "node-1.example_net", &"a".repeat(96)] {
            assert_eq!(valid.parse::<NodeId>().map(|id| id.to_string()).as_deref(), Ok(valid));
        }
        for invalid in ["", "a b", "a/b", "a\nb", "ä", &"a".repeat(97)] {
            assert_eq!(invalid.parse::<NodeId>(), Err(InvalidNode), "{invalid:?}");
        }
    }
}
