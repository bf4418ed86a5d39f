//! A send queue that is bounded in time, so that a small message does not wait behind much of a transfer.
//!
//! `TCP_NOTSENT_LOWAT` alone does not achieve that. Linux checks it only when it starts a new segment of up to 64 KiB, and
//! rustls buffers as much again. So writes are limited to a quantum, and after each quantum the next write waits until
//! TLS is flushed and the socket is below its mark.

use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::socket::{MAX_UNSENT, set_max_unsent};

/// A quantum is what the connection sends in this time. Up to two are queued.
const QUANTUM_TIME: Duration = Duration::from_millis(10);
/// The smallest quantum, in bytes. With a smaller one, TLS and HTTP/2 framing would exceed 2%.
const MIN_QUANTUM: usize = 2 << 10;
/// The lowest `TCP_NOTSENT_LOWAT` mark, in bytes. A queue that runs dry sends short segments. BBR counts those as full,
/// and then overruns a slow line by half.
const MIN_MARK: usize = 12 << 10;
/// The send rate is measured over at least this time.
const INTERVAL: Duration = Duration::from_millis(100);
/// The quantum of a connection so fast that [`MAX_UNSENT`] alone keeps its queue short.
const UNLIMITED: usize = usize::MAX;

/// A TCP connection, or TLS on one, whose writes are limited so that its send queue stays short.
pub struct ShortQueue<I> {
    io: I,
    socket: fn(&I) -> Option<&TcpStream>,
    /// Bytes that may be written before the next check of the socket.
    credit: usize,
    rate: Rate,
}

/// The quantum, and the measurements of the current interval.
struct Rate {
    quantum: usize,
    began: Instant,
    bytes: usize,
    blocked: Duration,
    blocked_since: Option<Instant>,
}

impl Rate {
    fn new(quantum: usize, began: Instant) -> Rate {
        Rate { quantum, began, bytes: 0, blocked: Duration::ZERO, blocked_since: None }
    }

    /// Adapts the quantum to the measured rate. It grows at once. It shrinks only if writes were blocked for half of
    /// the interval, which shows that the line set the rate, and not the application.
    fn update(&mut self, now: Instant) {
        if let Some(since) = self.blocked_since.take() {
            self.blocked += now - since;
        }

        let elapsed = now - self.began;
        let measured = (self.bytes as f64 * QUANTUM_TIME.div_duration_f64(elapsed.max(INTERVAL))) as usize;
        let measured = if measured >= MAX_UNSENT as usize { UNLIMITED } else { measured.max(MIN_QUANTUM) };
        self.quantum = self.quantum.max(measured);

        if elapsed >= INTERVAL {
            let is_line_limited = self.blocked >= elapsed / 2;
            let quantum = if is_line_limited { measured } else { self.quantum };
            *self = Rate::new(quantum, now);
        }
    }
}

impl<I: AsyncWrite + Unpin> ShortQueue<I> {
    /// Wraps `io`. The function `socket` finds the TCP connection below it.
    pub fn new(io: I, socket: fn(&I) -> Option<&TcpStream>) -> Self {
        let queue =
            ShortQueue { io, socket, credit: MIN_QUANTUM, rate: Rate::new(MIN_QUANTUM, Instant::now()) };
        queue.set_mark();
        queue
    }

    /// The TCP connection below the wrapped stream, if there is one.
    pub fn socket(&self) -> Option<&TcpStream> {
        (self.socket)(&self.io)
    }

    /// Sets `TCP_NOTSENT_LOWAT` to two quanta, because a socket is writable only below half its mark.
    fn set_mark(&self) {
        if let Some(socket) = self.socket() {
            let mark = self.rate.quantum.saturating_mul(2).clamp(MIN_MARK, MAX_UNSENT as usize);
            set_max_unsent(socket, mark as u32);
        }
    }

    /// Writes at most one quantum of `data`. If the credit is used up, it first waits for the queue to drain.
    fn poll_quantum(&mut self, cx: &mut Context<'_>, data: &[IoSlice<'_>]) -> Poll<Result<usize>> {
        if self.credit == 0 {
            ready!(Pin::new(&mut self.io).poll_flush(cx))?;
            #[cfg(target_os = "linux")]
            if let Some(socket) = self.socket() {
                ready!(poll_below_mark(socket, cx))?;
            }
            self.credit = self.rate.quantum;
        }

        let mut slices = [IoSlice::new(&[]); 4];
        let mut left = self.rate.quantum;
        let mut count = 0;
        for (slot, slice) in slices.iter_mut().zip(data.iter().filter(|slice| !slice.is_empty())) {
            *slot = IoSlice::new(&slice[..slice.len().min(left)]);
            left -= slot.len();
            count += 1;
        }
        match &slices[..count] {
            [only] => Pin::new(&mut self.io).poll_write(cx, only),
            slices => Pin::new(&mut self.io).poll_write_vectored(cx, slices),
        }
    }
}

#[cfg(target_os = "linux")]
fn poll_below_mark(socket: &TcpStream, cx: &mut Context<'_>) -> Poll<Result<()>> {
    let check = || {
        if crate::socket::is_writable(socket) { Ok(()) } else { Err(std::io::ErrorKind::WouldBlock.into()) }
    };
    // A failed check clears the readiness, so the next iteration waits.
    loop {
        ready!(socket.poll_write_ready(cx))?;
        if socket.try_io(tokio::io::Interest::WRITABLE, check).is_ok() {
            return Poll::Ready(Ok(()));
        }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for ShortQueue<I> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, out)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for ShortQueue<I> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let Poll::Ready(written) = self.poll_quantum(cx, data)? else {
            self.rate.blocked_since.get_or_insert_with(Instant::now);
            return Poll::Pending;
        };

        self.credit = self.credit.saturating_sub(written);
        self.rate.bytes = self.rate.bytes.saturating_add(written);
        if self.credit == 0 || self.rate.blocked_since.is_some() {
            let before = self.rate.quantum;
            self.rate.update(Instant::now());
            if self.rate.quantum != before {
                self.credit = 0;
                self.set_mark();
            }
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_quantum_follows_the_line_but_not_an_idle_application() {
        let mut rate = Rate::new(MIN_QUANTUM, Instant::now());
        let mut after = |bytes_per_second, is_blocked: bool| {
            rate.bytes = bytes_per_second;
            rate.blocked_since = is_blocked.then_some(rate.began);
            rate.update(rate.began + Duration::from_secs(1));
            rate.quantum
        };
        assert_eq!(after(1_000_000, false), 10_000);
        assert_eq!(after(100_000_000, true), UNLIMITED);
        assert_eq!(after(100, false), UNLIMITED);
        assert_eq!(after(500_000, true), 5_000);
        assert_eq!(after(8_000, true), MIN_QUANTUM);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn little_is_queued_beyond_what_the_peer_has_taken_and_all_of_it_arrives() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        socket2::SockRef::from(&listener).set_recv_buffer_size(32 << 10).unwrap();
        let stream = crate::dial::connect([listener.local_addr().unwrap()], None).await.unwrap();
        let mut queue = ShortQueue::new(stream, |stream| Some(stream));
        let mut peer = listener.accept().await.unwrap().0;
        let data = (0..4 << 20).map(|n| (n % 251) as u8).collect::<Vec<_>>();
        let mut written = 0;
        while let Ok(bytes) = tokio::time::timeout(3 * INTERVAL, queue.write(&data[written..])).await {
            written += bytes.unwrap();
        }
        let mut received = vec![0; data.len()];
        let unsent = written - peer.peek(&mut received).await.unwrap();
        assert!(unsent < 20 << 10, "{unsent} bytes");
        tokio::try_join!(queue.write_all(&data[written..]), peer.read_exact(&mut received)).unwrap();
        assert!(received == data);
    }
}
