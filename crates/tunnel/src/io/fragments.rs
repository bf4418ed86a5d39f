//! A reader that turns the fragments of a binary WebSocket message into messages of their own (RFC 6455, section 5.4).
//!
//! tungstenite buffers a whole message, and Go's `Dialer` sends each write as one, of any size. In a byte stream the
//! boundaries mean nothing, so its fragments can be delivered as they arrive.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const FIN: u8 = 0x80;
const OPCODE: u8 = 0x0F;
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const MASKED: u8 = 0x80;
const MASK_LEN: u64 = 4;

/// A byte stream that rewrites the frame headers that it reads. Writes pass unchanged.
pub(super) struct Fragments<S> {
    io: S,
    next: Next,
    /// Whether a binary message has begun, and its final fragment has not.
    is_in_message: bool,
}

/// The part of a frame that the next byte belongs to (RFC 6455, section 5.2).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Opcode,
    Length,
    ExtendedLength {
        remaining: u8,
        length: u64,
        mask: u64,
    },
    /// This many bytes of the mask and the payload remain. The count is never 0.
    Payload(u64),
}

impl<S> Fragments<S> {
    pub(super) fn new(io: S) -> Fragments<S> {
        Fragments { io, next: Next::Opcode, is_in_message: false }
    }

    /// Returns whether everything that was read consists of whole messages.
    pub(super) fn is_between_messages(&self) -> bool {
        self.next == Next::Opcode && !self.is_in_message
    }

    /// Rewrites the next bytes of the stream in place. They may start and end anywhere in a frame.
    pub(super) fn rewrite(&mut self, mut bytes: &mut [u8]) {
        let payload = |len: u64| if len == 0 { Next::Opcode } else { Next::Payload(len) };
        while let Some(byte) = bytes.first_mut() {
            let mut consumed = 1;
            self.next = match self.next {
                Next::Opcode => {
                    // A frame that is out of sequence is left for tungstenite to reject.
                    let expected = if self.is_in_message { CONTINUATION } else { BINARY };
                    if *byte & OPCODE == expected {
                        self.is_in_message = *byte & FIN == 0;
                        *byte |= FIN | BINARY;
                    } else if self.is_in_message && matches!(*byte & OPCODE, TEXT | BINARY) {
                        // To tungstenite no message is open, so only a continuation is out of sequence.
                        *byte &= !OPCODE;
                    }
                    Next::Length
                }
                Next::Length => {
                    let mask = if *byte & MASKED == 0 { 0 } else { MASK_LEN };
                    match *byte & !MASKED {
                        126 => Next::ExtendedLength { remaining: 2, length: 0, mask },
                        127 => Next::ExtendedLength { remaining: 8, length: 0, mask },
                        length => payload(u64::from(length) + mask),
                    }
                }
                Next::ExtendedLength { remaining, length, mask } => {
                    // tungstenite truncates the length to `usize` before it checks its limit.
                    if cfg!(target_pointer_width = "32") && remaining == 4 && length != 0 {
                        *byte = u8::MAX;
                    }
                    let length = length << 8 | u64::from(*byte);
                    match remaining - 1 {
                        0 => payload(length.saturating_add(mask)),
                        remaining => Next::ExtendedLength { remaining, length, mask },
                    }
                }
                Next::Payload(remaining) => {
                    consumed = bytes.len().min(usize::try_from(remaining).unwrap_or(usize::MAX));
                    payload(remaining - consumed as u64)
                }
            };
            bytes = &mut bytes[consumed..];
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Fragments<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = out.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, out))?;
        self.rewrite(&mut out.filled_mut()[start..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Fragments<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
