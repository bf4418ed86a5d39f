//! What speaks for and against a way, whoever asks. Routing goes by it, and `explain.rs` tells it.

use super::upstream::{Mark, Upstream};

/// How a way stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WayState {
    /// It takes its share of requests.
    Good,
    /// It was set aside, and a request is to find out whether it works again.
    Due,
    /// It is set aside: for want of good ones only.
    Aside,
    /// The other end of the tunnel or link owes an answer: for want of good ones only.
    Doubted,
    /// The agent or node is leaving, and takes no new requests.
    Leaving,
    /// Another node's agents have tunnels to this one, too, and are reached without a hop.
    AlsoHere,
    /// No link leads to the other node.
    NoLink,
}

impl WayState {
    /// Of an upstream of this node.
    pub(crate) fn of(upstream: &Upstream) -> WayState {
        match upstream.mark() {
            _ if !upstream.target.accepts() => WayState::Leaving,
            _ if upstream.target.is_doubted() => WayState::Doubted,
            Mark::In => WayState::Good,
            Mark::Due => WayState::Due,
            Mark::Out => WayState::Aside,
        }
    }

    /// Stable, for programs.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            WayState::Good => "good",
            WayState::Due => "due",
            WayState::Aside => "set_aside",
            WayState::Doubted => "doubted",
            WayState::Leaving => "leaving",
            WayState::AlsoHere => "also_here",
            WayState::NoLink => "no_link",
        }
    }
}
