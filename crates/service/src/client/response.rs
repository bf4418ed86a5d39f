//! Response bodies from a service: forwarding, and release of the connection.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame};
use parking_lot::Mutex;
use piko_tunnel::boxed::boxed;
use piko_tunnel::stream::send::{SendBodyError, Sender};
use tokio::time::timeout;

use super::body::BodyTap;
use super::error::UploadAborted;
use super::pool::{Pool, PooledConnection};
use crate::limits::UPLOAD_DRAIN_TIMEOUT;

/// A response body that is being read. It is shared between its reader and the upload, which must continue while the
/// reader waits for a slow client. Both run in one task, so the lock is never contended.
pub struct ResponseBody(Mutex<State>);

struct State {
    pooled: PooledConnection,
    bytes_read: u64,
    /// The observer that records the body for the inspector.
    tap: Option<Box<dyn BodyTap>>,
}

impl ResponseBody {
    /// Wraps the connection of a response whose head has been read.
    pub fn new(pooled: PooledConnection, tap: Option<Box<dyn BodyTap>>) -> ResponseBody {
        ResponseBody(Mutex::new(State { pooled, bytes_read: 0, tap }))
    }

    /// Sends the body into the tunnel.
    pub(crate) async fn forward(&self, stream: Sender) -> Result<(), SendBodyError<io::Error>> {
        let mut sending = pin!(stream.body(self));
        poll_fn(|cx| {
            self.drive_upload(cx).map_err(SendBodyError::Source)?;
            let sent = sending.as_mut().poll(cx);
            if sent.is_pending() {
                self.0.lock().pooled.read_ahead(cx);
            }
            sent
        })
        .await
    }

    /// Reads the body to its end. Only its tap sees the data.
    pub async fn drain(&self) -> io::Result<()> {
        let mut body = self;
        loop {
            let frame = poll_fn(|cx| {
                self.drive_upload(cx)?;
                Pin::new(&mut body).poll_frame(cx)
            });
            if frame.await.transpose()?.is_none() {
                return Ok(());
            }
        }
    }

    fn drive_upload(&self, cx: &mut Context<'_>) -> io::Result<()> {
        match self.0.lock().pooled.poll_upload(cx) {
            Poll::Ready(Err(UploadAborted)) => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Returns the connection, and the number of body bytes that were read.
    pub fn into_parts(self) -> (PooledConnection, u64) {
        let State { pooled, bytes_read, .. } = self.0.into_inner();
        (pooled, bytes_read)
    }
}

impl Body for &ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let State { pooled, bytes_read, tap } = &mut *self.0.lock();
        let frame = ready!(pooled.poll_frame(cx));
        if let Some(Ok(frame)) = &frame {
            *bytes_read += frame.data_ref().map_or(0, Bytes::len) as u64;
            if let Some(tap) = tap {
                tap.on_frame(frame);
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().pooled.is_end_stream()
    }
}

/// Completes a request whose response has been read: sends the rest of the upload, then returns the connection to the
/// pool.
pub async fn finish(pooled: PooledConnection, pool: &Pool) {
    match pooled {
        PooledConnection::Http1(conn) if conn.single_use => {}
        PooledConnection::Http1(mut conn) => {
            if !conn.is_request_sent() {
                let finished = boxed(|| timeout(UPLOAD_DRAIN_TIMEOUT, conn.finish())).await;
                if finished != Ok(true) {
                    return;
                }
            }
            pool.put(conn);
        }
        PooledConnection::Http2(stream) => boxed(|| stream.finish(UPLOAD_DRAIN_TIMEOUT)).await,
    }
}
