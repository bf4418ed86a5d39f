//! Connection errors.

use std::io;
use std::time::Duration;

use piko_tunnel::SessionError;

use crate::limits::{MAX_CONTROL_QUEUE, MAX_UNSOLICITED};

/// The reason a Go agent's connection ended, unless the node closed it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The agent closed the connection, or the network did.
    #[error("tunnel closed by the peer")]
    Closed,
    /// The WebSocket failed.
    #[error("tunnel failed: {0}")]
    Io(#[source] io::Error),
    /// The agent sent GoAway with an error code.
    #[error("agent closed the tunnel with yamux error code {0}")]
    Aborted(u32),
    /// A ping timed out.
    #[error("ping not acknowledged within {0:?}")]
    Dead(Duration),
    /// A frame header is invalid.
    #[error("malformed yamux frame: version {version}, type {kind}")]
    Malformed {
        /// The header's first byte.
        version: u8,
        /// The header's second byte.
        kind: u8,
    },
    /// The agent sent more data on this stream than its window allows.
    #[error("agent exceeded the receive window of yamux stream {0}")]
    WindowExceeded(u32),
    /// The agent raised this stream's window above 4 GiB.
    #[error("agent overflowed the send window of yamux stream {0}")]
    WindowOverflow(u32),
    /// The agent sent too many frames that need a reply.
    #[error("agent sent more than {MAX_UNSOLICITED} pings or new streams in a second")]
    Flood,
    /// The agent keeps sending, but does not read.
    #[error("agent has not read {MAX_CONTROL_QUEUE} bytes of control frames")]
    NotReading,
    /// The in-memory session with the node did not start.
    #[error(transparent)]
    Session(#[from] SessionError),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        match error.kind() {
            // Go's client never sends a WebSocket close frame or a TLS alert first.
            io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof => Error::Closed,
            _ => Error::Io(error),
        }
    }
}
