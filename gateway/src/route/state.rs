//! Candidate states, shared by selection and [`super::explain`].

use super::upstream::{Upstream, UpstreamStatus};

/// The state of a candidate, independent of any request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CandidateState {
    /// The candidate receives its share of requests.
    Good,
    /// The candidate is healthy, but unused while an upstream with a lower priority number is usable.
    Standby,
    /// The candidate is healthy, but is behind a far link, and unused while a nearer upstream has room.
    Far,
    /// The candidate was ejected and awaits a probe.
    HalfOpen,
    /// The candidate is ejected, and is used only if none is healthy.
    Ejected,
    /// The tunnel or link has an overdue ping, so the candidate is used only if none is healthy.
    Suspect,
    /// The connection takes no new requests, for example because it is retired or finishing. Its released name is
    /// `leaving`, although a tunnel whose role is `Leaving` still takes them.
    NotAccepting,
    /// The other node's agents are also connected to this node, which saves a hop.
    AlsoLocal,
    /// No link leads to the other node.
    NoLink,
}

impl CandidateState {
    /// Returns the state of a local upstream.
    pub(crate) fn of(upstream: &Upstream) -> CandidateState {
        match upstream.status() {
            _ if !upstream.target.accepts() => CandidateState::NotAccepting,
            _ if upstream.target.is_suspect() => CandidateState::Suspect,
            UpstreamStatus::Healthy => CandidateState::Good,
            UpstreamStatus::HalfOpen => CandidateState::HalfOpen,
            UpstreamStatus::Ejected => CandidateState::Ejected,
        }
    }

    /// Returns the name in JSON output, which must stay stable.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            CandidateState::Good => "good",
            CandidateState::Standby => "standby",
            CandidateState::Far => "far",
            CandidateState::HalfOpen => "due",
            CandidateState::Ejected => "set_aside",
            CandidateState::Suspect => "doubted",
            CandidateState::NotAccepting => "leaving",
            CandidateState::AlsoLocal => "also_here",
            CandidateState::NoLink => "no_link",
        }
    }
}
