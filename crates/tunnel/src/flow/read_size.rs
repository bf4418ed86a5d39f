//! Adaptive read size for connections that feed a tunnel.
//!
//! Each read becomes a frame and a write at the next hop, so large reads are faster. But a chunk pins the whole buffer
//! that it was read into. The buffer size therefore follows the previous read, and only long transfers get a full
//! frame: otherwise thousands of stalled uploads would each pin that much.

use std::io::Result;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{BufMut as _, BytesMut};
use tokio::io::AsyncRead;
use tokio_util::io::poll_read_buf;

use crate::limits::MAX_FRAME;

/// The minimum size of the read buffer, in bytes, which is one TLS record.
const MIN_READ: usize = 16 << 10;
/// The read buffer is this multiple of the previous read.
const GROWTH: usize = 4;
/// The maximum size of the read buffer, in bytes, until [`LONG_TRANSFER`] bytes have been read.
const MAX_EARLY_READ: usize = MAX_FRAME as usize / 4;
/// The bytes after which a transfer counts as long. A stalled transfer usually fills its windows and sockets earlier.
const LONG_TRANSFER: usize = 16 << 20;

/// The size of one connection's reads.
#[derive(Debug, Default)]
pub struct ReadSize {
    /// The bytes returned by the last read.
    last: usize,
    /// The bytes returned by all reads.
    total: usize,
}

impl ReadSize {
    /// Reads at most one frame into `buffer` and returns the byte count, or 0 at EOF. Frees the buffer if it stays
    /// empty, since the connection may be idle for a long time.
    ///
    /// # Errors
    /// Returns any error from `io`.
    pub fn poll_read(
        &mut self,
        io: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
        buffer: &mut BytesMut,
    ) -> Poll<Result<usize>> {
        let max = if self.total < LONG_TRANSFER { MAX_EARLY_READ } else { MAX_FRAME as usize };
        let size = (self.last * GROWTH).clamp(MIN_READ, max);
        buffer.reserve(size);
        let read = poll_read_buf(Pin::new(io), cx, &mut buffer.limit(size));
        if let Poll::Ready(Ok(bytes)) = read {
            self.last = bytes;
            self.total = self.total.saturating_add(bytes);
        }
        if buffer.is_empty() {
            *buffer = BytesMut::new();
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::{duplex, repeat};

    use super::*;

    fn read(size: &mut ReadSize, mut io: impl AsyncRead + Unpin) -> BytesMut {
        let mut buffer = BytesMut::new();
        let _ = size.poll_read(&mut io, &mut Context::from_waker(Waker::noop()), &mut buffer);
        buffer
    }

    #[test]
    fn reads_grow_to_a_frame_in_a_long_transfer_and_shrink_for_a_trickle() {
        let mut size = ReadSize::default();
        let frame = MAX_FRAME as usize;
        let lengths = [(); 4].map(|()| read(&mut size, repeat(0)).len());
        assert_eq!(lengths, [16 << 10, 64 << 10, MAX_EARLY_READ, MAX_EARLY_READ]);
        while size.total < LONG_TRANSFER {
            assert_eq!(read(&mut size, repeat(0)).len(), MAX_EARLY_READ);
        }
        assert_eq!(read(&mut size, repeat(0)).len(), frame);
        let capacities = [(); 2].map(|()| read(&mut size, &b"x"[..]).capacity());
        assert_eq!(capacities, [frame, MIN_READ]);
    }

    #[test]
    fn a_silent_connection_holds_no_memory() {
        let (silent, _open) = duplex(1);
        assert_eq!(read(&mut ReadSize::default(), silent).capacity(), 0);
    }
}
