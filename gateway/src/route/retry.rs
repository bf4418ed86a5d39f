//! The retry policy.
//!
//! A request is retried only if that cannot duplicate its effects (RFC 9110, section 9.2.2), and only while its body is
//! still buffered. A plugin's `request.retry` does not pass through here, and may repeat any method.

use crate::route::transport::{StreamError, StreamErrorKind};
use http::HeaderMap;
use piko_policy::Failure;
use piko_wire::failure::AgentFailure;
use piko_wire::{DestinationAddr, headers};

/// The maximum number of attempts per request, including the first. When a node is killed, its link, a detour to it and
/// the last lanes of both may fail in succession within a millisecond.
pub(crate) const MAX_ATTEMPTS: usize = 6;

/// The maximum number of attempts for a request that may have reached a service, so that a request that crashes agents
/// cannot take down all of them.
const MAX_REPEATS: usize = 3;

/// How far an upstream got with a request before it failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailurePoint {
    /// No stream could be opened, so the upstream received nothing.
    NothingSent,
    /// The remote side did not process the request (RFC 9113, section 8.7: `REFUSED_STREAM`, or a GOAWAY that excludes
    /// the stream).
    Refused,
    /// The agent could not reach its service, for example because that refused the connection. The service received
    /// nothing.
    NotReached,
    /// The request was a half-open probe, and it failed.
    ProbeFailed,
    /// Neither the tunnel nor the service responds: see `piko_tunnel::liveness::lifecycle`.
    Suspect,
    /// The tunnel failed before the response. The service may have received the request.
    TunnelLost,
    /// The tunnel of another node's agent failed before the response. That node itself is healthy.
    RemoteTunnelLost,
    /// The agent received the request and reset the stream before the response.
    Reset,
    /// No retry is allowed: the response has started, the wait for it has timed out, the client has failed, or no other
    /// upstream could help.
    Final,
}

impl FailurePoint {
    /// Returns whether it is certain that no service received the request.
    pub(crate) fn is_unprocessed(self) -> bool {
        matches!(self, FailurePoint::NothingSent | FailurePoint::Refused | FailurePoint::NotReached)
    }
}

/// The properties of a request that decide whether it may be retried.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetryFacts {
    /// The method is idempotent (RFC 9110, section 9.2.2).
    pub(crate) idempotent: bool,
    /// All of the body read so far is still buffered.
    pub(crate) replayable: bool,
    /// The number of attempts so far.
    pub(crate) attempts: usize,
}

/// Returns how far a request got before its stream failed, and the error for the client.
pub(crate) fn classify(error: &StreamError) -> (FailurePoint, Failure) {
    match error.kind() {
        StreamErrorKind::Refused => (FailurePoint::Refused, Failure::Unreachable),
        StreamErrorKind::Overloaded => (FailurePoint::Refused, Failure::TunnelOverloaded),
        // An agent reports its own failures in a response. A reset means that it had started to relay the service's.
        StreamErrorKind::Reset => (FailurePoint::Reset, Failure::Truncated),
        StreamErrorKind::TunnelLost => (FailurePoint::TunnelLost, Failure::Unreachable),
        StreamErrorKind::RemoteTunnelLost => (FailurePoint::RemoteTunnelLost, Failure::Unreachable),
    }
}

/// Returns whether a response reports that its agent cannot reach the destination. Another agent may have a different
/// allow list or network.
pub(crate) fn missed_destination(response: &HeaderMap, destination: Option<&DestinationAddr>) -> bool {
    match response.get(headers::ERROR).and_then(|code| AgentFailure::of(code.as_bytes())) {
        Some(AgentFailure::DestinationNotAllowed | AgentFailure::InvalidDestination) => true,
        // Only a TCP connection names a host, and it can time out only while connecting.
        Some(AgentFailure::Timeout) => destination.is_some_and(|destination| destination.host.is_some()),
        _ => false,
    }
}

/// Returns whether the request may be retried at another upstream.
pub(crate) fn may_retry(point: FailurePoint, request: RetryFacts) -> bool {
    let allowed = match point {
        FailurePoint::NothingSent | FailurePoint::Refused | FailurePoint::NotReached => {
            request.attempts < MAX_ATTEMPTS
        }
        FailurePoint::TunnelLost
        | FailurePoint::RemoteTunnelLost
        | FailurePoint::Suspect
        | FailurePoint::ProbeFailed => request.idempotent && request.attempts < MAX_REPEATS,
        FailurePoint::Reset | FailurePoint::Final => false,
    };
    allowed && request.replayable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_only_when_safe() {
        // The columns say whether an idempotent request and any other request may be retried.
        let table = [
            (FailurePoint::NothingSent, true, true),
            (FailurePoint::Refused, true, true),
            (FailurePoint::NotReached, true, true),
            (FailurePoint::ProbeFailed, true, false),
            (FailurePoint::Suspect, true, false),
            (FailurePoint::TunnelLost, true, false),
            (FailurePoint::RemoteTunnelLost, true, false),
            (FailurePoint::Reset, false, false),
            (FailurePoint::Final, false, false),
        ];
        for (point, idempotent, other) in table {
            let request = |idempotent| RetryFacts { idempotent, replayable: true, attempts: 1 };
            assert_eq!(may_retry(point, request(true)), idempotent, "{point:?}, idempotent");
            assert_eq!(may_retry(point, request(false)), other, "{point:?}, not idempotent");
        }
    }

    #[test]
    fn no_retry_without_body_or_after_last_attempt() {
        let known = [
            (FailurePoint::NothingSent, MAX_ATTEMPTS),
            (FailurePoint::Refused, MAX_ATTEMPTS),
            (FailurePoint::NotReached, MAX_ATTEMPTS),
            (FailurePoint::TunnelLost, MAX_REPEATS),
            (FailurePoint::RemoteTunnelLost, MAX_REPEATS),
            (FailurePoint::Suspect, MAX_REPEATS),
            (FailurePoint::ProbeFailed, MAX_REPEATS),
        ];
        for (point, max) in known {
            let after = |attempts| RetryFacts { idempotent: true, replayable: true, attempts };
            assert!(may_retry(point, after(max - 1)), "{point:?}");
            assert!(!may_retry(point, after(max)), "{point:?}");
            assert!(!may_retry(point, RetryFacts { replayable: false, ..after(1) }), "{point:?}");
        }
    }
}
