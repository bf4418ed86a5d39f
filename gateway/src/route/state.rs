//! What speaks for and against a way, whoever asks. Routing goes by it, and `explain.rs` tells it.

use super::upstream::{UpstreamStatus, Upstream};

/// How a way stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CandidateState {
    /// It takes its share of requests.
    Good,
    /// It was set aside, and a request is to find out whether it works again.
    HalfOpen,
    /// It is set aside: for want of good ones only.
    Ejected,
    /// The other end of the tunnel or link owes an answer: for want of good ones only.
    Suspect,
    /// The agent or node is leaving, and takes no new requests.
    Leaving,
    /// Another node's agents have tunnels to this one, too, and are reached without a hop.
    AlsoLocal,
    /// No link leads to the other node.
    NoLink,
}

impl CandidateState {
    /// Of an upstream of this node.
    pub(crate) fn of(upstream: &Upstream) -> CandidateState {
        match upstream.status() {
            _ if !upstream.target.accepts() => CandidateState::Leaving,
            _ if upstream.target.is_suspect() => CandidateState::Suspect,
            UpstreamStatus::Healthy => CandidateState::Good,
            UpstreamStatus::HalfOpen => CandidateState::HalfOpen,
            UpstreamStatus::Ejected => CandidateState::Ejected,
        }
    }

    /// Stable, for programs.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            CandidateState::Good => "good",
            CandidateState::HalfOpen => "due",
            CandidateState::Ejected => "set_aside",
            CandidateState::Suspect => "doubted",
            CandidateState::Leaving => "leaving",
            CandidateState::AlsoLocal => "also_here",
            CandidateState::NoLink => "no_link",
        }
    }
}
