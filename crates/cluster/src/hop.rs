//! Hop limit for requests forwarded between nodes.
//!
//! A stream crosses at most two links, whatever the nodes' tables contain: [`Hop::Through`] becomes [`Hop::Last`],
//! which can only go to an agent.

use piko_wire::NodeId;

/// The remaining path of a stream that arrives on a peer link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hop {
    /// Deliver it to a local agent, or refuse it.
    Last,
    /// Relay it to this node over a direct link, or refuse it.
    Through(NodeId),
}

impl Hop {
    /// The next node and the hop to send to it.
    pub fn next(self) -> Option<(NodeId, Hop)> {
        match self {
            Hop::Last => None,
            Hop::Through(node) => Some((node, Hop::Last)),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn every_path_ends_after_two_links() {
        let mut hop = Hop::Through("far".parse().unwrap());
        let mut links = 1;
        while let Some((_, next)) = hop.next() {
            hop = next;
            links += 1;
        }
        assert_eq!(links, 2);
        assert_eq!(Hop::Last.next(), None);
    }
}
