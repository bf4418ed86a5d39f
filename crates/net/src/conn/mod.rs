//! An established client connection: a byte stream that enforces its own timeouts.
//!
//! The head timeout runs from the accept, or from the first byte of a later request. The idle timeout runs between
//! requests, and the write timeout while a write is blocked. The [`ConnState`] selects the read timeout, and is set by
//! the code that sees requests start and end. When a read times out, the reader sees EOF, as if the client had closed.
//! A client that is partway through a head gets a 408 first.
//!
//! This file holds the state of a [`Conn`]. Start with `stream`, which reads and writes. It calls `deadline` for the
//! timeouts and `linger` for the close.

mod deadline;
mod linger;
mod stream;

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWrite as _};
use tokio::time::{Instant, Sleep};

use crate::http2::{self, Code, PREFACE};
use crate::limiter::{ConnState, Permit, StateHandle};
use crate::port::AcceptedConnection;
use crate::socket::set_reset_on_close;
use crate::stats::Reason;
use crate::tls::{self, Io};

/// Timeouts of a connection. `None` means no limit.
#[derive(Debug, Clone, Copy)]
pub struct ConnLimits {
    /// The time limit for the first byte, before TLS.
    pub first_byte: Option<Duration>,
    /// The time limit for a whole TLS handshake, from its first byte.
    pub tls: Duration,
    /// The time limit for a complete request head. It runs from the accept for the first request, so it includes TLS,
    /// and from the first byte for later requests.
    pub head: Option<Duration>,
    /// The time limit for the first byte of the next request.
    pub idle: Option<Duration>,
    /// The time limit for a blocked write to make progress.
    pub write: Option<Duration>,
    /// Whether the port speaks HTTP/1, so that a head timeout gets a 408.
    pub http: bool,
}

/// A client connection: the byte stream, its limiter permit and its timers.
pub struct Conn {
    io: Io,
    from: SocketAddr,
    proxy: Option<IpAddr>,
    permit: Permit,
    limits: ConnLimits,
    ahead: ReadAhead,
    http2: Option<Box<http2::FrameMonitor>>,
    /// The timer that wakes the reader at its deadline. It may fire early, but never late.
    read_timer: Option<Pin<Box<Sleep>>>,
    write_timer: Option<Pin<Box<Sleep>>>,
    /// When the current write became blocked.
    stalled: Option<Instant>,
    /// Whether reads return EOF, as they do after a timeout, a flood or an abort.
    read_ended: bool,
    /// Whether the client has closed its side.
    client_closed: bool,
    /// The first write error.
    write_error: Option<io::ErrorKind>,
    /// Whether writes are discarded, as they are after a 408, a GOAWAY or an abort.
    discard_writes: bool,
    /// Whether only the close delimits the remaining output. See [`Conn::set_unframed`].
    unframed: bool,
    /// Whether the acceptor verified the client's certificate chain.
    client_verified: bool,
    linger: Linger,
    received: u64,
    sent: u64,
}

/// Bytes read for protocol detection, to be replayed to the protocol.
#[derive(Default)]
struct ReadAhead {
    bytes: [u8; PREFACE.len()],
    len: u8,
    read: u8,
}

/// State of the lingering close.
enum Linger {
    /// The close has not begun.
    Open,
    /// An HTTP/2 connection waits for the kernel to send the rest, which cannot be observed after the shutdown.
    Sending,
    /// The write side is shut down, and incoming bytes are discarded.
    Closing {
        /// The number of bytes that may still be discarded.
        left: usize,
        /// When the connection closes, unless the client sends more.
        until: Instant,
        /// The latest time to which `until` can be extended.
        limit: Instant,
    },
    /// The client has closed, or the linger limits were reached.
    Done,
}

impl Conn {
    /// Waits for the first byte and performs the TLS handshake. On a timeout or a TLS failure, records the reason and
    /// returns `None`.
    pub async fn open(
        accepted: AcceptedConnection,
        acceptor: Option<&tls::ServerAcceptor>,
        limits: ConnLimits,
    ) -> Option<Conn> {
        let AcceptedConnection { stream, from, proxy, permit } = accepted;
        if let Some(within) = limits.first_byte
            && let Err(e) = tls::first_byte(&stream, within).await
        {
            if e.kind() == io::ErrorKind::TimedOut {
                permit.counts().record(Reason::NoFirstByte, &from.ip());
            }
            return None;
        }

        match tls::accept(acceptor, stream, limits.tls).await {
            Ok(io) => Some(Conn::new(io, from, proxy, permit, limits)),
            Err(e) => {
                let timed_out = e.kind() == io::ErrorKind::TimedOut;
                let reason = if timed_out { Reason::TlsTimeout } else { Reason::TlsFailed };
                permit.counts().record(reason, &format_args!("{}: {e}", from.ip()));
                None
            }
        }
    }

    /// Records that the acceptor verified the client's certificate chain.
    pub fn set_client_verified(&mut self) {
        self.client_verified = true;
    }

    /// Whether the client's certificate is known to be from a CA that the port trusts.
    pub fn is_client_verified(&self) -> bool {
        self.client_verified
    }

    fn new(io: Io, from: SocketAddr, proxy: Option<IpAddr>, permit: Permit, limits: ConnLimits) -> Conn {
        Conn {
            io,
            from,
            proxy,
            permit,
            limits,
            ahead: ReadAhead::default(),
            http2: None,
            read_timer: None,
            write_timer: None,
            stalled: None,
            read_ended: false,
            client_closed: false,
            write_error: None,
            discard_writes: false,
            unframed: false,
            client_verified: false,
            linger: Linger::Open,
            received: 0,
            sent: 0,
        }
    }

    /// The client's address, as it was when the connection was accepted.
    pub fn from(&self) -> SocketAddr {
        self.from
    }

    /// The peer that reported [`Conn::from`] in a PROXY protocol header, if one did.
    pub fn proxy(&self) -> Option<IpAddr> {
        self.proxy
    }

    /// The underlying TCP or TLS stream.
    pub fn io(&self) -> &Io {
        &self.io
    }

    /// The connection's limiter permit.
    pub fn permit(&self) -> &Permit {
        &self.permit
    }

    /// Returns a handle for updating the connection's state as requests start and end.
    pub fn watch(&self) -> StateHandle {
        self.permit.watch()
    }

    /// Reads just enough to detect HTTP/2 with prior knowledge (RFC 9113, section 3.3). Later reads replay those bytes.
    /// Also returns false if the client closed or timed out.
    pub async fn speaks_http2(&mut self) -> bool {
        let mut bytes = [0; PREFACE.len()];
        let mut len = 0;
        while len < bytes.len() && bytes[..len] == PREFACE[..len] {
            match self.read(&mut bytes[len..]).await {
                Ok(0) | Err(_) => break,
                Ok(n) => len += n,
            }
        }
        self.ahead = ReadAhead { bytes, len: len as u8, read: 0 };
        len == bytes.len() && bytes == *PREFACE
    }

    /// The bytes read by [`Conn::speaks_http2`] that have not been replayed yet.
    pub fn ahead(&self) -> &[u8] {
        &self.ahead.bytes[usize::from(self.ahead.read)..usize::from(self.ahead.len)]
    }

    /// Starts monitoring HTTP/2 frames (see [`http2`]). Call it before the first frame is read.
    pub fn watch_http2(&mut self) {
        self.http2 = Some(Box::new(http2::FrameMonitor::new()));
    }

    /// Drops the timers. Call it when another task takes over the connection: their wakers would keep the previous
    /// task's memory alive until they fire.
    pub fn drop_timers(&mut self) {
        self.read_timer = None;
        self.write_timer = None;
    }

    /// Multiplies the write timeout by `times`, for a client that may pause reading for longer.
    pub fn extend_timeout(&mut self, times: u32) {
        self.limits.write = self.limits.write.map(|limit| limit.saturating_mul(times));
    }

    /// Marks the remaining output as delimited only by the close. See [`set_reset_on_close`].
    pub fn set_unframed(&mut self) {
        self.unframed = true;
        set_reset_on_close(self.io.tcp(), true);
    }

    /// Disables reset-on-close. Call it before shutting down the write side.
    fn mark_clean_end(&mut self) {
        if std::mem::take(&mut self.unframed) {
            set_reset_on_close(self.io.tcp(), false);
        }
    }

    /// Half-closes the connection. Unlike with `poll_shutdown`, the client's data can still be read.
    pub fn poll_close_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.mark_clean_end();
        match Pin::new(&mut self.io).poll_shutdown(cx) {
            Poll::Ready(done) => Poll::Ready(done),
            Poll::Pending => self.poll_stall(cx).map(Err),
        }
    }

    /// Stops all reads and writes, and resets the connection on drop so that the client sees the failure. Unsent data
    /// is lost.
    pub fn abort(&mut self) {
        // If this fails, a normal close is the only option.
        let _ = self.io.tcp().set_zero_linger();
        self.read_ended = true;
        self.discard_writes = true;
        self.unframed = false;
        self.linger = Linger::Done;
    }

    /// Whether closing now could lose sent data because the client may still be sending. False if the connection was
    /// evicted or aborted, or if the client has already closed.
    pub fn wants_linger(&self) -> bool {
        let open = !self.client_closed && !matches!(self.linger, Linger::Done);
        open && self.sent > 0 && self.permit.state().0 != ConnState::Aborted
    }

    /// Accounts for bytes read, and ends the connection if they are part of a flood.
    fn on_read(&mut self, bytes: &[u8], cx: &mut Context<'_>) {
        self.received += bytes.len() as u64;
        match &mut self.http2 {
            Some(http2) => {
                let flood = http2.read(bytes).err();
                self.update_idle();
                if let Some(reason) = flood {
                    self.permit.counts().record(reason, &self.from.ip());
                    self.go_away(Code::EnhanceYourCalm, reason.as_str(), cx);
                }
            }
            None if self.permit.state().0 == ConnState::Idle => self.permit.set(ConnState::Head),
            None => {}
        }
    }

    /// Accounts for a write of the first `sent` bytes of `bytes`.
    fn on_write<'a>(&mut self, mut sent: usize, bytes: impl Iterator<Item = &'a [u8]>, cx: &mut Context<'_>) {
        self.stalled = None;
        self.sent += sent as u64;
        let Some(http2) = &mut self.http2 else { return };
        for chunk in bytes {
            let part = &chunk[..sent.min(chunk.len())];
            if http2.wrote(part) {
                self.permit.counts().record_malformed(self.from);
            }
            sent -= part.len();
        }
        // The reader was polled before this write and must be polled again to arm the idle timeout. Usually an existing
        // timer takes care of that.
        if self.update_idle() && self.read_timer.as_ref().is_none_or(|timer| timer.is_elapsed()) {
            cx.waker().wake_by_ref();
        }
    }

    /// Saves the first write error for the reader.
    fn record_write_error(&mut self, error: io::Error) -> io::Error {
        self.write_error.get_or_insert(error.kind());
        error
    }

    /// Marks an HTTP/2 connection as idle or busy. Returns true if it has just become idle.
    fn update_idle(&self) -> bool {
        let Some(http2) = self.http2.as_ref().filter(|http2| http2.has_request()) else { return false };
        let state = if http2.is_idle() { ConnState::Idle } else { ConnState::Busy };
        // Set only on a change, since `set` restarts the idle timeout.
        let changed = self.permit.state().0 != state;
        if changed {
            self.permit.set(state);
        }
        changed && state == ConnState::Idle
    }

    /// Sends GOAWAY if possible, then stops reading and writing.
    fn go_away(&mut self, code: Code, debug_data: &str, cx: &mut Context<'_>) {
        let frame = self.http2.as_ref().and_then(|http2| http2.goaway(code, debug_data));
        if let Some(frame) = frame {
            // One attempt only: a client whose socket is full would not read this frame either.
            let _ = Pin::new(&mut self.io).poll_write(cx, &frame);
            let _ = Pin::new(&mut self.io).poll_flush(cx);
        }
        self.read_ended = true;
        self.discard_writes = true;
    }
}

impl fmt::Debug for Conn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Conn")
            .field("from", &self.from)
            .field("read_ended", &self.read_ended)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::Arc;

    use piko_test_support::within;
    use tokio::io::{AsyncRead as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::limiter::{Limiter, LimiterConfig};
    use crate::stats::Counts;

    const SHORT: Duration = Duration::from_millis(100);

    fn limits() -> ConnLimits {
        let long = Some(Duration::from_secs(60));
        ConnLimits {
            first_byte: None,
            tls: Duration::from_secs(2),
            head: long,
            idle: long,
            write: long,
            http: true,
        }
    }

    async fn pair(limits: ConnLimits) -> (Conn, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, from) = listener.accept().await.unwrap();
        let max = LimiterConfig { max: 9, address_share: 1.0, reserve: 0 };
        let permit = Limiter::new(max, Arc::new(Counts::new("test"))).enter(from).unwrap();
        (
            Conn::open(AcceptedConnection { stream, from, proxy: None, permit }, None, limits).await.unwrap(),
            client,
        )
    }

    fn count(conn: &Conn, reason: Reason) -> u64 {
        conn.permit.counts().of(reason)
    }

    #[tokio::test]
    async fn a_slow_head_gets_408_and_is_closed() {
        let (mut conn, mut client) = pair(ConnLimits { head: Some(SHORT), ..limits() }).await;
        client.write_all(b"GET / HT").await.unwrap();
        let mut read = Vec::new();
        conn.read_to_end(&mut read).await.unwrap();
        assert_eq!((&read[..], count(&conn, Reason::SlowHead)), (&b"GET / HT"[..], 1));
        let received = tokio::spawn(async move {
            let mut received = String::new();
            client.read_to_string(&mut received).await.unwrap();
            received
        });
        conn.shutdown().await.unwrap();
        assert!(received.await.unwrap().starts_with("HTTP/1.1 408 "));
    }

    /// An HTTP/2 connection whose only request has its response.
    async fn idle_http2_pair() -> (Conn, TcpStream) {
        let (mut conn, mut client) = pair(limits()).await;
        crate::socket::limit_unsent(conn.io.tcp());
        conn.watch_http2();
        let head = [0, 0, 0, 1, 5, 0, 0, 0, 1];
        client.write_all(&[&PREFACE[..], &head].concat()).await.unwrap();
        conn.read_exact(&mut [0; PREFACE.len() + 9]).await.unwrap();
        conn.write_all(&head).await.unwrap();
        (conn, client)
    }

    /// Polls the lingering close until `is_reached` holds. It keeps the runtime busy, so that a paused clock stands still.
    async fn linger_until(conn: &mut Conn, is_reached: impl Fn(&Linger) -> bool) {
        while !is_reached(&conn.linger) {
            let _ = std::future::poll_fn(|cx| Poll::Ready(conn.poll_linger(cx))).await;
            tokio::task::yield_now().await;
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn http2_close_waits_until_the_kernel_has_sent_everything() {
        let (mut conn, mut client) = idle_http2_pair().await;
        while conn.io.tcp().try_write(&[0; 4096]).is_ok() {}
        let _ = std::future::poll_fn(|cx| Poll::Ready(conn.poll_linger(cx))).await;
        assert!(matches!(conn.linger, Linger::Sending));
        let reader = tokio::spawn(async move { client.read_to_end(&mut Vec::new()).await });
        within("the close", conn.shutdown()).await.unwrap();
        reader.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn http2_client_prolongs_the_lingering_close_up_to_a_limit() {
        let (mut conn, mut client) = idle_http2_pair().await;
        client.set_nodelay(true).unwrap();
        tokio::time::pause();
        linger_until(&mut conn, |linger| matches!(linger, Linger::Closing { .. })).await;
        let mut seconds = 0;
        while let Linger::Closing { left: before, .. } = conn.linger {
            tokio::time::advance(Duration::from_secs(1)).await;
            seconds += 1;
            assert!(!conn.release_if_unused());
            client.write_all(b"x").await.unwrap();
            linger_until(
                &mut conn,
                |linger| !matches!(linger, Linger::Closing { left, .. } if *left == before),
            )
            .await;
        }
        // The timer rounds its deadline up.
        assert!((30..=31).contains(&seconds), "{seconds}");
    }

    /// Reads before writing, as h2 does. The idle timeout must be armed even if the response outlasts all earlier
    /// timers.
    #[tokio::test]
    async fn http2_idle_timeout_applies_after_a_slow_response() {
        let limits = ConnLimits { head: Some(SHORT), idle: Some(SHORT), write: None, ..limits() };
        let (mut conn, mut client) = pair(limits).await;
        conn.watch_http2();
        let head = [0, 0, 0, 1, 5, 0, 0, 0, 1];
        client.write_all(&[&PREFACE[..], &head].concat()).await.unwrap();
        conn.read_exact(&mut [0; PREFACE.len() + 9]).await.unwrap();
        // A separate task, so that no other timer wakes it.
        let ended = tokio::spawn(async move {
            let mut response = std::pin::pin!(tokio::time::sleep(3 * SHORT));
            let mut responded = false;
            std::future::poll_fn(|cx| {
                let mut byte = [0];
                let mut buf = tokio::io::ReadBuf::new(&mut byte);
                if Pin::new(&mut conn).poll_read(cx, &mut buf).is_ready() {
                    return Poll::Ready(());
                }
                if !responded && response.as_mut().poll(cx).is_ready() {
                    responded = true;
                    assert!(Pin::new(&mut conn).poll_write(cx, &head).is_ready());
                }
                Poll::Pending
            })
            .await;
            conn
        });
        let conn = within("the idle timeout expires", ended).await.unwrap();
        assert_eq!(count(&conn, Reason::Idle), 1);
    }

    #[tokio::test]
    async fn a_silent_client_is_closed_without_a_response() {
        let (mut conn, mut client) = pair(ConnLimits { head: Some(SHORT), ..limits() }).await;
        assert_eq!(conn.read(&mut [0; 9]).await.unwrap(), 0);
        drop(conn);
        assert_eq!(client.read(&mut [0; 9]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn read_timeout_follows_the_connection_state() {
        let limits = ConnLimits { head: Some(SHORT), idle: Some(3 * SHORT), ..limits() };
        let (mut conn, mut client) = pair(limits).await;
        client.write_all(b"GET").await.unwrap();
        assert_eq!(conn.read(&mut [0; 9]).await.unwrap(), 3);
        conn.permit().set(ConnState::Busy);
        let during = tokio::time::timeout(2 * SHORT, conn.read(&mut [0; 9])).await;
        assert!(during.is_err(), "no timeout applies while busy");
        conn.permit().set(ConnState::Idle);
        let between = tokio::time::timeout(2 * SHORT, conn.read(&mut [0; 9])).await;
        assert!(between.is_err(), "the head timeout starts at the first byte");
        client.write_all(b"G").await.unwrap();
        assert_eq!(conn.read(&mut [0; 9]).await.unwrap(), 1);
        assert_eq!(conn.permit().state().0, ConnState::Head);
        assert_eq!(conn.read(&mut [0; 9]).await.unwrap(), 0);
        assert_eq!((count(&conn, Reason::SlowHead), count(&conn, Reason::Idle)), (1, 0));
    }

    #[tokio::test]
    async fn a_stalled_write_times_out() {
        let (mut conn, client) = pair(ConnLimits { write: Some(SHORT), ..limits() }).await;
        let error = conn.write_all(&[0; 32 << 20]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(count(&conn, Reason::WriteStall), 1);
        drop(client);
    }

    #[tokio::test]
    async fn extend_timeout_extends_the_write_timeout() {
        let (mut conn, client) = pair(ConnLimits { write: Some(SHORT), ..limits() }).await;
        conn.extend_timeout(100);
        let writing = tokio::time::timeout(3 * SHORT, conn.write_all(&[0; 32 << 20])).await;
        assert!(writing.is_err(), "it waits");
        drop(client);
    }

    /// The kernel reports a reset only once. If a write consumes it, the next read would look like a clean EOF.
    #[tokio::test]
    async fn a_reset_seen_by_a_write_also_fails_the_read() {
        let (mut conn, client) = pair(limits()).await;
        client.set_zero_linger().unwrap();
        drop(client);
        let until_error = async {
            while conn.write_all(b"more").await.is_ok() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(100 * SHORT, until_error).await.unwrap();
        assert_eq!(conn.read(&mut [0; 9]).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn lingering_close_delivers_the_response() {
        let (mut conn, mut client) = pair(limits()).await;
        client.write_all(&[7; 100_000]).await.unwrap();
        let mut responded = tokio::spawn(async move {
            conn.write_all(b"no").await.unwrap();
            conn.shutdown().await.unwrap();
        });
        // An immediate close would reset the connection and discard the unread response.
        let closed = tokio::time::timeout(3 * SHORT, &mut responded).await;
        assert!(closed.is_err(), "it waits for the client");
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert_eq!(response, "no");
        drop(client);
        responded.await.unwrap();
    }

    #[tokio::test]
    async fn preface_detection_loses_no_bytes() {
        let (mut conn, mut client) = pair(limits()).await;
        client.write_all(PREFACE).await.unwrap();
        assert!(conn.speaks_http2().await);
        conn.watch_http2();
        let mut again = [0; PREFACE.len()];
        conn.read_exact(&mut again).await.unwrap();
        assert_eq!(again, *PREFACE);
        let (mut conn, mut client) = pair(limits()).await;
        client.write_all(b"PRI / HTTP/1.1\r\n").await.unwrap();
        assert!(!conn.speaks_http2().await);
        let mut first = [0; 16];
        conn.read_exact(&mut first).await.unwrap();
        assert_eq!(&first, b"PRI / HTTP/1.1\r\n");
    }

    #[tokio::test]
    async fn a_ping_flood_gets_enhance_your_calm() {
        let (mut conn, mut client) = pair(limits()).await;
        client.write_all(PREFACE).await.unwrap();
        assert!(conn.speaks_http2().await);
        conn.watch_http2();
        let ping = b"\0\0\x08\x06\0\0\0\0\0pingping";
        client.write_all(&ping.repeat(2_000)).await.unwrap();
        let mut read = Vec::new();
        conn.read_to_end(&mut read).await.unwrap();
        conn.write_all(b"an answer to a ping").await.unwrap();
        let closed = tokio::spawn(async move {
            conn.shutdown().await.unwrap();
            count(&conn, Reason::ControlFlood)
        });
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(received[3], 7, "GOAWAY");
        assert_eq!(&received[13..17], 11u32.to_be_bytes(), "ENHANCE_YOUR_CALM");
        assert_eq!(&received[17..], b"control_flood", "and nothing after it");
        drop(client);
        assert_eq!(closed.await.unwrap(), 1);
    }

    #[tokio::test]
    async fn an_idle_http2_connection_gets_goaway() {
        let limits = ConnLimits { head: Some(5 * SHORT), idle: Some(SHORT), ..limits() };
        let (mut conn, mut client) = pair(limits).await;
        client.write_all(PREFACE).await.unwrap();
        assert!(conn.speaks_http2().await);
        conn.watch_http2();
        client.write_all(b"\0\0\x01\x01\x05\0\0\0\x01x").await.unwrap();
        let mut request = vec![0; PREFACE.len() + 10];
        conn.read_exact(&mut request).await.unwrap();
        let open = tokio::time::timeout(3 * SHORT, conn.read(&mut [0; 9])).await;
        assert!(open.is_err(), "no timeout applies while a request is in flight");
        conn.write_all(b"\0\0\x01\x01\x05\0\0\0\x01y").await.unwrap();
        assert_eq!(conn.read(&mut [0; 9]).await.unwrap(), 0);
        assert_eq!(count(&conn, Reason::Idle), 1);
        let mut received = [0; 27];
        client.read_exact(&mut received).await.unwrap();
        assert_eq!((received[13], &received[19..27]), (7, &b"\0\0\0\x01\0\0\0\0"[..]), "GOAWAY, NO_ERROR");
    }
}
