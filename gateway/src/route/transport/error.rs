//! Stream errors, classified by what they imply for a retry.

use h2::Reason;
use piko_tunnel::stream::classify::{overload_reason, tunnel_lost_reason};

/// A stream that failed before its response head.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct StreamError(#[from] h2::Error);

/// The cause of a [`StreamError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamErrorKind {
    /// The upstream did not process the request (RFC 9113, section 8.7).
    Refused,
    /// Another node refused the request because its agents' tunnels are full.
    Overloaded,
    /// The upstream received the request and reset the stream.
    Reset,
    /// The connection failed.
    TunnelLost,
    /// Another node lost the tunnel to its agent.
    RemoteTunnelLost,
}

impl StreamError {
    pub(crate) fn kind(&self) -> StreamErrorKind {
        let error = &self.0;
        if !error.is_remote() {
            return StreamErrorKind::TunnelLost;
        }
        match error.reason() {
            // A graceful GOAWAY has excluded this stream.
            Some(Reason::NO_ERROR) if error.is_go_away() => StreamErrorKind::Refused,
            Some(reason) if error.is_reset() => match reason {
                Reason::REFUSED_STREAM => StreamErrorKind::Refused,
                _ if reason == overload_reason() => StreamErrorKind::Overloaded,
                _ if reason == tunnel_lost_reason() => StreamErrorKind::RemoteTunnelLost,
                _ => StreamErrorKind::Reset,
            },
            _ => StreamErrorKind::TunnelLost,
        }
    }
}
