//! The shared handle to one connection's streams, and each stream as a byte stream.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Semaphore;
use tokio::time::{Sleep, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::limits::{ACCEPT_WAIT, BACKLOG_TIMEOUT, MAX_UNACKNOWLEDGED, WINDOW_WAIT_AFTER_FIN};
use crate::mux::Mux;

/// The state that the connection's task shares with the streams.
pub(crate) struct Session {
    pub(crate) mux: Mutex<Mux>,
    /// The token that is canceled once no more streams can be opened.
    pub(crate) going_away: CancellationToken,
    backlog: Arc<Semaphore>,
    streams: TaskTracker,
}

/// A stream that the node opened. Dropping it before both directions have ended resets it.
pub(crate) struct Stream {
    session: Arc<Session>,
    id: u32,
    /// The timer that runs while a write is blocked after the agent's FIN.
    write_timeout: Option<Pin<Box<Sleep>>>,
    _tracked: TaskTrackerToken,
}

impl Session {
    /// Creates a session whose streams may hold `budget` unread bytes together.
    pub(crate) fn new(budget: usize) -> Arc<Session> {
        let going_away = CancellationToken::new();
        Arc::new(Session {
            mux: Mutex::new(Mux::new(budget, going_away.clone())),
            going_away,
            backlog: Arc::new(Semaphore::new(MAX_UNACKNOWLEDGED)),
            streams: TaskTracker::new(),
        })
    }

    /// Opens a stream. Every error is `ConnectionRefused`, because the agent has received no data.
    pub(crate) async fn open(self: Arc<Self>) -> io::Result<Stream> {
        let refused = || io::Error::from(ErrorKind::ConnectionRefused);
        // After GoAway the backlog is emptied, so this does not wait then.
        let backlog = timeout(BACKLOG_TIMEOUT, self.backlog.clone().acquire_owned()).await;
        let backlog = backlog.ok().and_then(Result::ok).ok_or_else(refused)?;
        let id = self.mux.lock().open(backlog).ok_or_else(refused)?;
        let stream =
            Stream { session: self.clone(), id, write_timeout: None, _tracked: self.streams.token() };
        let accepted = poll_fn(|cx| self.mux.lock().poll_accepted(id, cx));
        let is_usable = timeout(ACCEPT_WAIT, accepted).await.unwrap_or(true);
        if is_usable { Ok(stream) } else { Err(refused()) }
    }

    /// Waits until all streams have been dropped.
    pub(crate) async fn idle(&self) {
        self.streams.close();
        self.streams.wait().await;
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.session.mux.lock().poll_read(self.id, cx, out)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Stream { session, id, write_timeout, .. } = self.get_mut();
        let mut mux = session.mux.lock();
        let written = mux.poll_write(*id, cx, data);
        if written.is_ready() || !mux.is_blocked_after_fin(*id) {
            *write_timeout = None;
            return written;
        }
        ready!(write_timeout.get_or_insert_with(|| Box::pin(sleep(WINDOW_WAIT_AFTER_FIN))).as_mut().poll(cx));
        Poll::Ready(Err(ErrorKind::BrokenPipe.into()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing, because the connection's task sends written data without being asked.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.session.mux.lock().poll_shutdown(self.id, cx)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.session.mux.lock().remove(self.id);
    }
}
