//! What may be tried again at another upstream: one table, tested as a table.
//!
//! A request is repeated only where that cannot do its work twice (RFC 9110, section 9.2.2), and
//! only while its body is still held here.

/// Most tries of one request, the first included. When a node is killed, its link, a detour to it and the last lanes of
/// both may fail one after the other within a millisecond.
pub(crate) const MAX_ATTEMPTS: usize = 6;

/// After this many tries, a request that may have reached a service is not tried again: one that makes agents crash must
/// not go through all of them.
const MAX_REPEATS: usize = 3;

/// How far an upstream got with a request before it failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailurePoint {
    /// No stream could be opened: the upstream has seen nothing.
    NothingSent,
    /// The other end says that it did not start on the request (RFC 9113, section 8.7:
    /// `REFUSED_STREAM`, or a GOAWAY that excludes the stream).
    Refused,
    /// The agent could not reach its service, which so has nothing of the request.
    NotReached,
    /// The request tried an upstream that had been set aside, and it still does not work.
    ProbeFailed,
    /// The other end of the tunnel is silent, and so is the service: see `piko_tunnel::liveness::suspicion`.
    Suspect,
    /// The tunnel broke before an answer. Whether the service has the request is not known.
    TunnelLost,
    /// The tunnel of another node's agent broke before an answer; that node is well.
    RemoteTunnelLost,
    /// The agent reset the stream before an answer: it had the request and gave up on it.
    Reset,
    /// The answer has begun, and the client may have read some of it.
    ResponseStarted,
}

/// What decides about a repetition, besides what happened.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetryFacts {
    /// The method is idempotent (RFC 9110, section 9.2.2).
    pub(crate) idempotent: bool,
    /// Everything of the body that was read is still here.
    pub(crate) replayable: bool,
    /// How many ways were tried so far.
    pub(crate) attempts: usize,
}

/// May the request go to another upstream?
pub(crate) fn may_retry(point: FailurePoint, request: RetryFacts) -> bool {
    let allowed = match point {
        FailurePoint::NothingSent | FailurePoint::Refused | FailurePoint::NotReached => {
            request.attempts < MAX_ATTEMPTS
        }
        FailurePoint::TunnelLost
        | FailurePoint::RemoteTunnelLost
        | FailurePoint::Suspect
        | FailurePoint::ProbeFailed => request.idempotent && request.attempts < MAX_REPEATS,
        FailurePoint::Reset | FailurePoint::ResponseStarted => false,
    };
    allowed && request.replayable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_only_when_safe() {
        //                              idempotent  other
        let table = [
            (FailurePoint::NothingSent, true, true),
            (FailurePoint::Refused, true, true),
            (FailurePoint::NotReached, true, true),
            (FailurePoint::ProbeFailed, true, false),
            (FailurePoint::Suspect, true, false),
            (FailurePoint::TunnelLost, true, false),
            (FailurePoint::RemoteTunnelLost, true, false),
            (FailurePoint::Reset, false, false),
            (FailurePoint::ResponseStarted, false, false),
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
