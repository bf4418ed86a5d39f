//! The errors that end a tunnel's session.

use std::time::Duration;

/// The reason a tunnel failed to start, or ended.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The handshake timed out.
    #[error("peer did not finish the handshake within {0:?}")]
    HandshakeTimeout(Duration),
    /// The peer closed the tunnel, or the network did.
    #[error("tunnel closed by the peer")]
    Closed,
    /// A PING timed out.
    #[error("PING not acknowledged within {0:?}")]
    Dead(Duration),
    /// The first stream was not a control stream.
    #[error("peer opened {0} instead of the control stream")]
    NotControl(String),
    /// The agent refused the control stream.
    #[error("peer refused the control stream with status {0}")]
    ControlRefused(u16),
    /// A control message exceeds the size limit.
    #[error("control message exceeds {0} bytes")]
    ControlTooLong(usize),
    /// A control message is not valid JSON of the expected shape.
    #[error("malformed control message")]
    ControlMalformed(#[source] serde_json::Error),
    /// The peer does not read its control stream.
    #[error("peer did not read a control message within {0:?}")]
    ControlStuck(Duration),
    /// An HTTP/2 protocol error or a connection failure.
    #[error("tunnel failed: {0}")]
    Http2(#[from] h2::Error),
}
