//! Errors of one attempt.

use http::Response;
use piko_policy::Failure;
use piko_tunnel::stream::receive::Receiver;
use pingora_error::{Error, ErrorType};

use crate::proxy::body::response::BodyError;
use crate::route::retry::{self, FailurePoint};
use crate::route::transport::StreamError;

/// The reason why an attempt has not delivered a whole response.
pub(super) enum AttemptError {
    /// The client disconnected, stalled or aborted its request.
    Client(Box<Error>),
    /// The attempt failed without a response to relay. The point of the failure decides whether a retry is safe.
    Upstream(FailurePoint, Failure),
    /// The upstream failed with a response, which the client gets unless a retry follows.
    Declined(FailurePoint, Box<Response<Receiver>>),
    /// The response waits for a fallback to be admitted, or a plugin has discarded it for a retry.
    Rerouted,
}

impl From<StreamError> for AttemptError {
    fn from(error: StreamError) -> AttemptError {
        let (point, failure) = retry::classify(&error);
        AttemptError::Upstream(point, failure)
    }
}

impl AttemptError {
    /// Wraps a failure that no retry can fix.
    pub(super) fn fatal(failure: Failure) -> AttemptError {
        AttemptError::Upstream(FailurePoint::Final, failure)
    }

    /// Wraps the error of a lifecycle phase.
    pub(super) fn filter(error: Box<Error>) -> AttemptError {
        AttemptError::fatal(Failure::of(&error))
    }

    /// Wraps an error from reading the response body.
    pub(super) fn body(error: &BodyError) -> AttemptError {
        match error {
            BodyError::Receive(error) if error.is_stalled() => AttemptError::stalled(),
            BodyError::Receive(_) => AttemptError::fatal(Failure::Truncated),
            BodyError::Filter(failure) => AttemptError::fatal(*failure),
        }
    }

    /// Returns the error for a stream that the tunnel has evicted to free its buffer.
    pub(super) fn stalled() -> AttemptError {
        let message = "the client stopped reading the response, and the tunnel needs its buffer";
        AttemptError::Client(Error::explain(ErrorType::WriteTimedout, message).into_down())
    }
}
