//! Why a try came to nothing, and what errors of streams mean.

use h2::Reason;
use http::Response;
use piko_tunnel::stream::classify::{overload_reason, tunnel_lost_reason};
use piko_tunnel::stream::receive::{ReceiveError, Receiver};
use pingora_error::{Error, ErrorType};

use crate::error::Failure;
use crate::route::retry::FailurePoint;

/// Why a try came to nothing.
pub(crate) enum AttemptError {
    /// The client is gone, or broke its request off.
    Client(Box<Error>),
    /// The upstream failed.
    Upstream(FailurePoint, Failure),
    /// The same, with an answer to pass on where no other upstream does better.
    Declined(FailurePoint, Box<Response<Receiver>>),
}

impl AttemptError {
    /// What an error of a stream to an upstream means.
    pub(crate) fn stream(error: &h2::Error, response_head: bool) -> AttemptError {
        if response_head {
            return AttemptError::Upstream(FailurePoint::ResponseStarted, Failure::Truncated);
        }
        let reason = error.reason();
        // Another node's words.
        if error.is_remote() && error.is_reset() {
            if reason == Some(overload_reason()) {
                return AttemptError::Upstream(FailurePoint::Refused, Failure::TunnelOverloaded);
            }
            if reason == Some(tunnel_lost_reason()) {
                return AttemptError::Upstream(FailurePoint::RemoteTunnelLost, Failure::Unreachable);
            }
        }
        let refused = error.is_reset() && reason == Some(Reason::REFUSED_STREAM)
            || error.is_go_away() && reason == Some(Reason::NO_ERROR);
        let happened = match (error.is_remote() && refused, error.is_remote() && error.is_reset()) {
            (true, _) => FailurePoint::Refused,
            (false, true) => FailurePoint::Reset,
            (false, false) => FailurePoint::TunnelLost,
        };
        // An agent that fails says so with an answer. One that resets had begun to pass its service's on.
        let failure = if happened == FailurePoint::Reset { Failure::Truncated } else { Failure::Unreachable };
        AttemptError::Upstream(happened, failure)
    }

    /// What a failure to read an answer's body means.
    pub(crate) fn body(error: ReceiveError) -> AttemptError {
        match error {
            ReceiveError::Stream(error) => AttemptError::stream(&error, true),
            ReceiveError::Stalled => AttemptError::stalled(),
        }
    }

    /// The client takes nothing of an answer, and the tunnel needed what waited for it.
    pub(crate) fn stalled() -> AttemptError {
        let why = "the client takes nothing of the answer, and its tunnel needs the room";
        AttemptError::Client(Error::explain(ErrorType::WriteTimedout, why).into_down())
    }

    /// A failure that another upstream would not mend.
    pub(crate) fn last(failure: Failure) -> AttemptError {
        AttemptError::Upstream(FailurePoint::ResponseStarted, failure)
    }
}
