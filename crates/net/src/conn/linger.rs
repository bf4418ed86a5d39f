//! Lingering close (RFC 9112, section 9.6). Closing a socket with unread data sends a reset, which can make the client
//! discard the response, so the connection is drained briefly first.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::time::Instant;

use super::deadline::poll_until;
use super::{Conn, Linger};
use crate::tls::Io;

/// How long the client has to stop sending and close, after the last byte was sent to it.
const LINGER: Duration = Duration::from_secs(2);
/// Maximum bytes to drain: enough for what was in flight when the client read the response.
const LINGER_BYTES: usize = 1 << 20;

impl Conn {
    pub(super) fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.mark_clean_end();
        loop {
            match &mut self.linger {
                Linger::Open => {
                    ready!(Pin::new(&mut self.io).poll_shutdown(cx))?;
                    self.linger = Linger::Closing { left: LINGER_BYTES, until: Instant::now() + LINGER };
                }
                Linger::Closing { left, until } => {
                    if poll_until(&mut self.read_timer, *until, cx).is_ready() {
                        self.linger = Linger::Done;
                        continue;
                    }
                    let mut discard = [0; 4096];
                    let mut discard = ReadBuf::new(&mut discard);
                    // Read below TLS: the bytes are discarded, so invalid records do not matter.
                    let read = match &mut self.io {
                        Io::Plain(io) => Pin::new(io).poll_read(cx, &mut discard),
                        Io::Tls(io) => Pin::new(io.get_mut().0).poll_read(cx, &mut discard),
                    };
                    let n = discard.filled().len();
                    // Every iteration reduces `left`, so the loop ends whatever the client sends.
                    if ready!(read).is_err() || n == 0 || n >= *left {
                        self.linger = Linger::Done;
                        continue;
                    }
                    *left -= n;
                }
                Linger::Done => return Poll::Ready(Ok(())),
            }
        }
    }
}
