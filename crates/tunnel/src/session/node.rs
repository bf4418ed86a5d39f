//! The node's end of a tunnel: an h2 client on the connection that the agent dialed.
//!
//! Peer links use it too, with the other node in the agent's role.

use std::future::{Future as _, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use h2::SendStream;
use h2::client::{Connection, SendRequest};
use http::{HeaderMap, Method, Request, StatusCode, Uri};
use piko_wire::headers::SENT;
use tokio::time::{Instant, timeout};

use super::carrier;
use super::maintenance::Maintenance;
use crate::control::ControlStream;
use crate::flow::lane_demand::{CongestionControl, Ends};
use crate::handshake::{BBR, BULK, CONTROL_PATH, PING_INTERVAL};
use crate::io::coalesce::Coalescer;
use crate::io::write_buffer::BufferedIo;
use crate::io::{Io, MeteredIo};
use crate::limits::{DEFAULT_PING_INTERVAL, HANDSHAKE_TIMEOUT, MAX_PING_INTERVAL};
use crate::liveness::backlog::Timestamps;
use crate::liveness::lifecycle::Lifecycle;
use crate::liveness::load::{Load, Waiting};
use crate::resume::ResumeHandle;
use crate::stream::send::Sender;
use crate::{SessionError, Settings, Windows};

/// A handle that opens streams on a tunnel. It is cheap to clone, and the tunnel lives as long as its [`Driver`] runs.
#[derive(Clone)]
pub struct Opener {
    sender: SendRequest<Bytes>,
    windows: Arc<Windows>,
    load: Arc<Load>,
}

/// The driver of a tunnel's I/O. The tunnel makes progress only while this runs.
pub struct Driver<I: Io> {
    /// This and `maintenance` are boxed, because every future that a driver passes through reserves space for it.
    connection: Box<Connection<BufferedIo<MeteredIo<I>>, Bytes>>,
    io: BufferedIo<MeteredIo<I>>,
    maintenance: Box<Maintenance>,
}

/// Starts HTTP/2 as its client and opens the control stream, within [`HANDSHAKE_TIMEOUT`].
pub async fn handshake<I: Io>(
    io: I,
    settings: &Settings,
) -> Result<(Opener, Driver<I>, ControlStream), SessionError> {
    let whole = async {
        let windows = Windows::new(settings);
        let load = Arc::<Load>::default();
        let io = BufferedIo::new(MeteredIo { io, windows: windows.clone(), load: load.clone() });
        let (sender, connection) = settings.client().handshake::<_, Bytes>(io.clone()).await?;
        let mut connection = Box::new(connection);

        let start = Instant::now();
        let (control, headers) = tokio::select! {
            // The control stream cannot open unless the connection is polled too.
            control = open_control(sender.clone(), *windows.id.get_or_init(rand::random)) => control?,
            ended = &mut connection => return Err(ended.map_or_else(Into::into, |()| SessionError::Closed)),
        };

        if headers.contains_key(SENT) {
            load.timestamps.get_or_init(Timestamps::default);
        }
        windows.can_move.store(headers.contains_key(BULK), Relaxed);
        windows.ends.get_or_init(|| describe_ends(settings, &headers));
        // The lifecycle starts again, with the PING interval that the two ends have agreed on.
        let settings =
            &Settings { ping_interval: ping_interval(settings.ping_interval, &headers), ..settings.clone() };
        windows.line().update(|lifecycle| {
            *lifecycle = Lifecycle::new(settings, Instant::now());
            lifecycle.record_rtt(start.elapsed());
        });

        let pings = connection.ping_pong().expect("ping_pong is called only once");
        let maintenance = Box::new(Maintenance::new(windows.clone(), load.clone(), pings, settings));
        Ok((Opener { sender, windows, load }, Driver { connection, io, maintenance }, control))
    };
    // The future is boxed, or its kilobytes would stay in the caller's for the tunnel's lifetime.
    let whole = timeout(HANDSHAKE_TIMEOUT, Box::pin(whole));
    whole.await.map_err(|_| SessionError::HandshakeTimeout(HANDSHAKE_TIMEOUT))?
}

fn describe_ends(settings: &Settings, response: &HeaderMap) -> Ends {
    let algorithm = |is_bbr: bool| if is_bbr { CongestionControl::Bbr } else { CongestionControl::LossBased };
    Ends {
        local: algorithm(settings.uses_bbr.load(Relaxed)),
        remote: algorithm(response.contains_key(BBR)),
        can_move_again: response.get(BULK).is_some_and(|version| version != "1"),
    }
}

/// Returns the PING interval to use. An agent on a metered line may lengthen it, unless the node's operator has
/// shortened it.
fn ping_interval(own: Duration, response: &HeaderMap) -> Duration {
    if own < DEFAULT_PING_INTERVAL {
        return own;
    }
    let requested = response.get(PING_INTERVAL).and_then(|seconds| seconds.to_str().ok()?.parse().ok());
    let requested = requested.map(Duration::from_secs);
    own.max(requested.unwrap_or_default().min(MAX_PING_INTERVAL))
}

/// Opens the control stream, and returns it with the headers of the response. `id` becomes the connection's ID at both
/// ends.
async fn open_control(
    sender: SendRequest<Bytes>,
    id: [u8; 16],
) -> Result<(ControlStream, HeaderMap), SessionError> {
    let mut request = Request::new(());
    *request.method_mut() = Method::POST;
    // The URI has no authority (RFC 9113, section 8.3.1). h2 would allocate a header table for one, costing 600 bytes
    // on every tunnel that never gets a request.
    *request.uri_mut() = Uri::try_from(format!("{CONTROL_PATH}?{}", carrier::write_id(id)))
        .expect("digits are valid in a query");
    let (response, send) = sender.ready().await?.clone().send_request(request, false)?;
    let response = response.await?;
    if response.status() != StatusCode::OK {
        return Err(SessionError::ControlRefused(response.status().as_u16()));
    }
    let (head, body) = response.into_parts();
    Ok((ControlStream::new(send, body), head.headers))
}

impl Opener {
    /// Returns a handle that opens one stream. Fails, with nothing sent, if the tunnel has ended.
    ///
    /// It does not wait for a free stream slot, because a new h2 handle does not see the queued streams. Callers must
    /// count their streams and stop at [`MAX_REQUESTS`](crate::limits::MAX_REQUESTS).
    pub async fn ready(&self) -> Result<SendRequest<Bytes>, h2::Error> {
        self.sender.clone().ready().await
    }

    /// Marks a request as waiting for its response head until the guard drops. Call it just before sending, since it
    /// may add a timestamp. Silence raises suspicion only while a request waits.
    pub fn wait(&self, request: &mut HeaderMap) -> Waiting {
        if let Some(timestamps) = self.load.timestamps.get() {
            timestamps.write(request, self.windows.now());
        }
        self.load.wait()
    }

    /// Returns what the handshake has shown about the two ends.
    pub(super) fn ends(&self) -> Ends {
        *self.windows.ends.get().expect("the handshake sets it before there is an opener")
    }

    /// Returns the number of requests so far.
    pub(super) fn requests(&self) -> u64 {
        self.load.requests()
    }

    /// Returns the number of streams on which something is still to arrive.
    pub(super) fn streams(&self) -> usize {
        self.load.waiting() + self.windows.open() as usize
    }

    /// Returns the round-trip time of the last PING, or `None` before the first one is acknowledged.
    pub fn round_trip(&self) -> Option<Duration> {
        self.load.round_trip.last()
    }

    /// Wraps the sending half of a request that was opened on this tunnel.
    pub fn sender(&self, stream: SendStream<Bytes>) -> Sender {
        Sender::new(stream, self.windows.clone())
    }

    /// Returns the tunnel's receive accounting. Pass each response body to [`Windows::receive`].
    pub fn windows(&self) -> &Arc<Windows> {
        &self.windows
    }
}

impl<I: Io> Driver<I> {
    /// Takes the handle of the stream below, if it has one. The tunnel then waits for its agent after a reset or an end
    /// of file.
    #[must_use]
    pub fn resumable(self, handle: Option<&ResumeHandle>) -> Self {
        if let Some(handle) = handle {
            self.maintenance.enable_resume(handle);
        }
        self
    }

    /// Runs the tunnel until it ends and returns the reason. Dropping the future closes the tunnel.
    pub async fn run(mut self) -> SessionError {
        let mut coalescer = Coalescer::new(Instant::now());
        poll_fn(|cx| {
            let now = Instant::now();
            if let Poll::Ready(dead) = self.maintenance.poll(cx, now, &mut *self.connection) {
                return Poll::Ready(dead);
            }
            let turn = |cx: &mut Context<'_>| self.io.turn(cx, |cx| Pin::new(&mut self.connection).poll(cx));
            let polled = coalescer.poll(cx, now, turn);
            if polled.is_pending() {
                self.maintenance.after_poll(cx, now, &self.io);
            }
            polled.map(|ended| ended.map_or_else(SessionError::Http2, |()| SessionError::Closed))
        })
        .await
    }
}
