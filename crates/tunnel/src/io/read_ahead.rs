//! The read-ahead buffer below h2.
//!
//! h2's first read in a poll has only 8 KiB of space, so a request with a 10 kB body would need a second system call.
//! This layer reads more and keeps the excess for h2's next read in the same poll.

use std::io::Result;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::ReadBuf;

use super::Io;

/// The bytes per read. A caller with at least this much space reads directly, since copying would cost more than it
/// saves.
const READ_SIZE: usize = 16 << 10;

/// The bytes that were read but not yet consumed. It holds no memory while the stream is idle.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead(BytesMut);

impl ReadAhead {
    /// Fills `out` from the buffer, or from `io` if the buffer is empty.
    pub(crate) fn poll_read(
        &mut self,
        io: &mut impl Io,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        if !self.0.is_empty() {
            let count = self.0.len().min(out.remaining());
            out.put_slice(&self.0[..count]);
            self.0.advance(count);
            if self.0.is_empty() {
                self.0 = BytesMut::new();
            }
            return Poll::Ready(Ok(()));
        }
        if out.remaining() >= READ_SIZE {
            return Pin::new(io).poll_read(cx, out);
        }

        let mut space = [MaybeUninit::uninit(); READ_SIZE];
        let mut space = ReadBuf::uninit(&mut space);
        ready!(Pin::new(io).poll_read(cx, &mut space))?;
        let (now, later) = space.filled().split_at(space.filled().len().min(out.remaining()));
        out.put_slice(now);
        if !later.is_empty() {
            self.0 = BytesMut::from(later);
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    /// Reads once into a buffer of `space` bytes.
    fn read(ahead: &mut ReadAhead, io: &mut impl Io, space: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; space];
        let mut out = ReadBuf::new(&mut bytes);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        match ahead.poll_read(io, &mut cx, &mut out) {
            Poll::Ready(read) => read.map(|()| Some(out.filled().to_vec())).unwrap(),
            Poll::Pending => None,
        }
    }

    #[tokio::test]
    async fn one_read_serves_several_small_reads_in_order() {
        let sent: Vec<u8> = (0..12_000_u32).map(|n| n as u8).collect();
        let (mut near, mut far) = duplex(64 << 10);
        far.write_all(&sent).await.unwrap();
        let mut ahead = ReadAhead::default();
        let mut got = read(&mut ahead, &mut near, 8_192).unwrap();
        assert_eq!(got.len(), 8_192);
        // The first read drained the underlying stream.
        far.write_all(b"next").await.unwrap();
        got.extend(read(&mut ahead, &mut near, 1_000).unwrap());
        got.extend(read(&mut ahead, &mut near, 8_192).unwrap());
        assert_eq!(got, sent);
        assert_eq!(ahead.0.capacity(), 0, "an empty buffer is freed");
        assert_eq!(read(&mut ahead, &mut near, 8_192).unwrap(), b"next");
        assert_eq!(read(&mut ahead, &mut near, 8_192), None, "it waits for more");
        drop(far);
        assert_eq!(read(&mut ahead, &mut near, 8_192).unwrap(), b"", "EOF");
    }

    #[tokio::test]
    async fn a_large_read_bypasses_the_buffer() {
        let (mut near, mut far) = duplex(64 << 10);
        far.write_all(&[7; 40_000]).await.unwrap();
        let mut ahead = ReadAhead::default();
        assert_eq!(read(&mut ahead, &mut near, 40_000).unwrap().len(), 40_000);
        far.shutdown().await.unwrap();
        let mut rest = Vec::new();
        near.read_to_end(&mut rest).await.unwrap();
        assert!(rest.is_empty());
    }
}
