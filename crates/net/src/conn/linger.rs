//! Waits a little for the client to stop sending before a connection is closed, as RFC 9112, section 9.6 asks: a close
//! with bytes unread makes the client's system throw the answer away.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::time::Instant;

use super::deadline::poll_until;
use super::{Conn, Linger};
use crate::tls::Io;

/// After the last byte was sent, the client has so long to stop sending and close.
const LINGER: Duration = Duration::from_secs(2);
/// And may send so much meanwhile: what was on its way when it read the answer.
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
                    // Below TLS: nobody reads these bytes, and a broken record is no matter any more.
                    let read = match &mut self.io {
                        Io::Plain(io) => Pin::new(io).poll_read(cx, &mut discard),
                        Io::Tls(io) => Pin::new(io.get_mut().0).poll_read(cx, &mut discard),
                    };
                    let n = discard.filled().len();
                    // Each turn takes some of what is left, so that this ends whatever the client sends.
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
