//! The two halves of the control stream, which send and receive one message per line.

use bytes::{Bytes, BytesMut};
use h2::{RecvStream, SendStream};
use tokio::time::timeout;

use super::message::Message;
use crate::SessionError;
use crate::limits::{CONTROL_WRITE_TIMEOUT, MAX_CONTROL_LINE};
use crate::stream::send::{ChunkPosition, SendError, Sender};

/// Both directions of the control stream.
pub struct ControlStream {
    sender: ControlSender,
    receiver: ControlReceiver,
}

/// The writing half of the control stream. [`ControlSender::finish`] closes it cleanly.
pub struct ControlSender(Sender);

/// The reading half of the control stream.
pub struct ControlReceiver {
    stream: RecvStream,
    lines: Lines,
}

/// A buffer of received lines, the last of which may be incomplete.
#[derive(Default)]
pub(crate) struct Lines {
    buffer: BytesMut,
    /// The length of the prefix known to contain no newline. A peer may send a line byte by byte, and rescanning the
    /// buffer each time would stall the thread.
    searched: usize,
}

impl ControlStream {
    pub(crate) fn new(send: SendStream<Bytes>, recv: RecvStream) -> Self {
        let receiver = ControlReceiver { stream: recv, lines: Lines::default() };
        ControlStream { sender: ControlSender(Sender::unmetered(send)), receiver }
    }

    /// Splits the stream into its writing and reading halves.
    pub fn split(self) -> (ControlSender, ControlReceiver) {
        (self.sender, self.receiver)
    }

    /// Sends one message, like [`ControlSender::send`].
    pub async fn send(&mut self, message: &Message) -> Result<(), SessionError> {
        self.sender.send(message).await
    }

    /// Receives the next message, like [`ControlReceiver::recv`].
    pub async fn recv(&mut self) -> Result<Option<Message>, SessionError> {
        self.receiver.recv().await
    }
}

impl ControlSender {
    /// Sends one message. It is not cancel safe, since half a line may have been sent.
    pub async fn send(&mut self, message: &Message) -> Result<(), SessionError> {
        let mut line = serde_json::to_vec(message).map_err(SessionError::ControlMalformed)?;
        line.push(b'\n');
        match timeout(CONTROL_WRITE_TIMEOUT, self.0.data(line.into(), ChunkPosition::NotLast)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(SendError::Ended(e))) => Err(e.into()),
            Ok(Err(SendError::Closed)) => Err(SessionError::Closed),
            Err(_) => Err(SessionError::ControlStuck(CONTROL_WRITE_TIMEOUT)),
        }
    }

    /// Closes this direction. HTTP/2 waits for open streams, so a tunnel can shut down gracefully only after both ends
    /// have called this.
    pub fn finish(&mut self) {
        // This fails only if the stream has already ended.
        let _ = self.0.finish();
    }
}

impl ControlReceiver {
    /// Receives the next message, or `None` once the peer has closed its side. It is cancel safe.
    pub async fn recv(&mut self) -> Result<Option<Message>, SessionError> {
        loop {
            if let Some(line) = self.lines.take()? {
                return serde_json::from_slice(&line).map(Some).map_err(SessionError::ControlMalformed);
            }
            let Some(data) = self.stream.data().await else { return Ok(None) };
            let data = data?;
            self.lines.extend(&data);
            // The window is released immediately, because `Lines::take` already bounds the buffer.
            self.stream.flow_control().release_capacity(data.len())?;
        }
    }
}

impl Lines {
    pub(crate) fn extend(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    /// Removes and returns the next line, without its newline. Skips empty lines.
    pub(crate) fn take(&mut self) -> Result<Option<BytesMut>, SessionError> {
        while let Some(found) = self.buffer[self.searched..].iter().position(|&b| b == b'\n') {
            let end = self.searched + found;
            // A complete line that is too long is rejected below, like a partial one.
            if end > MAX_CONTROL_LINE {
                break;
            }
            let mut line = self.buffer.split_to(end + 1);
            self.searched = 0;
            line.truncate(end);
            if !line.is_empty() {
                return Ok(Some(line));
            }
        }
        if self.buffer.is_empty() {
            // Free the buffer, or an idle tunnel would keep the capacity needed to register all its listeners.
            self.buffer = BytesMut::new();
        }
        self.searched = self.buffer.len();
        if self.searched > MAX_CONTROL_LINE {
            return Err(SessionError::ControlTooLong(MAX_CONTROL_LINE));
        }
        Ok(None)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn lines_are_taken_one_by_one_and_bounded() {
        let mut lines = Lines::default();
        lines.extend(b"\n{\"a\":1}\nhalf");
        assert_eq!(lines.take().unwrap().unwrap(), &b"{\"a\":1}"[..]);
        assert!(lines.take().unwrap().is_none());
        lines.extend(b"\n");
        assert_eq!(lines.take().unwrap().unwrap(), &b"half"[..]);
        lines.extend(&vec![b'x'; MAX_CONTROL_LINE + 1]);
        assert!(matches!(lines.take(), Err(SessionError::ControlTooLong(_))));
    }

    #[test]
    fn each_byte_is_scanned_once() {
        let mut lines = Lines::default();
        for _ in 0..MAX_CONTROL_LINE {
            lines.extend(b"x");
            assert!(lines.take().unwrap().is_none());
            assert_eq!(lines.searched, lines.buffer.len());
        }
    }

    #[test]
    fn buffer_is_freed_once_all_lines_are_read() {
        let mut lines = Lines::default();
        lines.extend(&b"{}\n".repeat(1_000));
        assert_eq!(std::iter::from_fn(|| lines.take().unwrap()).count(), 1_000);
        assert!(!lines.buffer.try_reclaim(1));
    }
}
