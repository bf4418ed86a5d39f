//! The agent's end of a tunnel: an h2 server on the connection that the agent dialed.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::server::{Connection, SendResponse};
use h2::{Reason, RecvStream};
use http::{Method, Request, Response};
use piko_wire::headers::SENT;
use tokio::task::coop::poll_proceed;
use tokio::time::{Instant, timeout};

use super::carrier;
pub use super::carrier::Siblings;
use super::maintenance::Maintenance;
use crate::control::ControlStream;
use crate::handshake::{BBR, BULK, CONTROL_PATH, PING_INTERVAL};
use crate::io::coalesce::Coalescer;
use crate::io::write_buffer::BufferedIo;
use crate::io::{Io, MeteredIo};
use crate::limits::{DEFAULT_PING_INTERVAL, HANDSHAKE_TIMEOUT};
use crate::liveness::backlog::Backlog;
use crate::liveness::delivery::{Delivery, DeliveryTracker};
use crate::liveness::lifecycle::Event;
use crate::liveness::line::Line;
use crate::liveness::load::Load;
use crate::liveness::rtt::RoundTrip;
use crate::resume::ResumeHandle;
use crate::stream::receive::Receiver;
use crate::{SessionError, Settings, Windows};

/// The server end of one tunnel. [`AgentSession::accept`] must be polled until it ends.
pub struct AgentSession<I: Io> {
    connection: Box<Connection<BufferedIo<MeteredIo<I>>, Bytes>>,
    io: BufferedIo<MeteredIo<I>>,
    maintenance: Box<Maintenance>,
    coalescer: Coalescer,
    acceptor: Box<Acceptor>,
    windows: Arc<Windows>,
    /// The session's own references to `windows`. Every stream holds another.
    own_references: usize,
}

/// Holds the streams that [`AgentSession::accept`] does not return at once, and tracks the delivery of all.
struct Acceptor {
    backlog: Backlog<Incoming>,
    siblings: Option<Siblings>,
    delivery: DeliveryTracker,
}

type Accepted = (Request<RecvStream>, SendResponse<Bytes>);

/// A stream the node opened: a request, a WebSocket or (method CONNECT) a TCP connection.
pub struct Incoming {
    /// The request. Its body may still be arriving.
    pub request: Request<Receiver>,
    /// The handle for sending the response.
    pub respond: SendResponse<Bytes>,
}

impl<I: Io> AgentSession<I> {
    /// Starts HTTP/2 as its server and waits for the node's control stream, within [`HANDSHAKE_TIMEOUT`].
    pub async fn handshake(io: I, settings: &Settings) -> Result<(Self, ControlStream), SessionError> {
        let whole = async {
            let mut session = Self::start(io, settings).await?;
            let first = poll_fn(|cx| session.poll_next(cx, Instant::now())).await;
            let (request, respond) = first.ok_or(SessionError::Closed)??;
            let control = accept_control(request, respond, settings, &session.windows)?;
            Ok((session, control))
        };
        let timed_out = |_| SessionError::HandshakeTimeout(HANDSHAKE_TIMEOUT);
        // The future is boxed to keep the caller's small.
        timeout(HANDSHAKE_TIMEOUT, Box::pin(whole)).await.map_err(timed_out)?
    }

    async fn start(io: I, settings: &Settings) -> Result<Self, SessionError> {
        let windows = Windows::new(settings);
        // No request ever waits at this end, since only the node sends them.
        let load = Arc::<Load>::default();
        let io = BufferedIo::new(MeteredIo { io, windows: windows.clone(), load: load.clone() });
        let mut connection = Box::new(settings.server().handshake::<_, Bytes>(io.clone()).await?);
        let pings = connection.ping_pong().expect("ping_pong is called only once");
        let acceptor = Box::new(Acceptor {
            backlog: Backlog::new(Instant::now()),
            siblings: None,
            delivery: DeliveryTracker::default(),
        });
        let maintenance = Box::new(Maintenance::new(windows.clone(), load, pings, settings));
        let coalescer = Coalescer::new(Instant::now());
        let own_references = Arc::strong_count(&windows);
        Ok(AgentSession { connection, io, maintenance, coalescer, windows, own_references, acceptor })
    }

    /// Lets transfers move between this connection and the others that have joined `siblings`.
    pub fn join(&mut self, siblings: &Siblings) {
        self.acceptor.siblings = Some(siblings.clone());
        siblings.add(&self.windows);
    }

    /// Takes the handle of the stream below. The session then outlives its connection for `session_timeout`: the error
    /// may be local, in which case the node sees only silence.
    pub fn resumable(&self, handle: &ResumeHandle, settings: &Settings) {
        handle.enable(&self.windows, settings.session_timeout);
    }

    /// Returns the next stream, or `None` after a clean shutdown. This also drives the connection, so it must be polled
    /// continuously. It leaves out a stream that the node has already reset, and is cancel safe.
    pub async fn accept(&mut self) -> Option<Result<Incoming, SessionError>> {
        poll_fn(|cx| self.poll_accept(cx)).await
    }

    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Incoming, SessionError>>> {
        // The loop ends, because `poll_next` yields when its poll budget is used up.
        loop {
            if !self.acceptor.backlog.is_empty()
                && let Some(incoming) = self.release()
            {
                return Poll::Ready(Some(Ok(incoming)));
            }

            self.maintenance.acknowledged = None;
            let now = Instant::now();
            let accepted = match self.poll_next(cx, now) {
                Poll::Ready(Some(Ok(accepted))) => accepted,
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(None) => return Poll::Ready(None),
                // The acknowledgment may release a stream of the backlog.
                Poll::Pending if self.maintenance.acknowledged.is_some() => continue,
                Poll::Pending => return Poll::Pending,
            };
            if let Some(incoming) = self.admit(accepted, now) {
                return Poll::Ready(Some(Ok(incoming)));
            }
        }
    }

    /// Returns a new stream if it may start now. Otherwise it is a transfer's carrier, joins the backlog, or has
    /// been reset.
    #[inline]
    fn admit(&mut self, (request, mut respond): Accepted, now: Instant) -> Option<Incoming> {
        self.acceptor.delivery.stream_accepted();
        if carrier::is_requested(&request) {
            carrier::accept(request, respond, &self.windows, self.acceptor.siblings.as_ref());
            return None;
        }

        let (mut head, body) = request.into_parts();
        let observe = || self.maintenance.observe(now, |lifecycle| lifecycle.pending());
        let is_delayed =
            self.acceptor.backlog.is_delayed(&mut head.headers, self.windows.line(), now, observe);
        if !is_delayed && is_reset(&mut respond) {
            return None;
        }

        let body = self.windows.receive_request(&mut head, body, now);
        let incoming = Incoming { request: Request::from_parts(head, body), respond };
        if is_delayed {
            self.hold(incoming);
            return None;
        }
        Some(incoming)
    }

    /// Adds a stream to the backlog.
    #[cold]
    fn hold(&mut self, incoming: Incoming) {
        self.line().send(Event::Ping);
        if let Some(mut excess) = self.acceptor.backlog.hold(incoming, self.windows.received()) {
            excess.respond.send_reset(Reason::REFUSED_STREAM);
        }
    }

    /// Returns a stream of the backlog that has waited long enough, and was not reset.
    #[cold]
    fn release(&mut self) -> Option<Incoming> {
        if let Some(ping) = self.maintenance.acknowledged.take() {
            self.acceptor.backlog.acknowledged(ping, self.windows.received());
            self.line().send(Event::Ping);
        }
        loop {
            let mut incoming = self.acceptor.backlog.release()?;
            if !is_reset(&mut incoming.respond) {
                return Some(incoming);
            }
        }
    }

    /// Drives the connection and its maintenance, until h2 has a new stream.
    fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
    ) -> Poll<Option<Result<Accepted, SessionError>>> {
        if let Poll::Ready(dead) = self.maintenance.poll(cx, now, &mut *self.connection) {
            return Poll::Ready(Some(Err(dead)));
        }
        if let Some(ping) = &self.maintenance.acknowledged {
            self.acceptor.delivery.ping_acknowledged(ping.at);
        }

        // One read can deliver hundreds of streams, and a flood never lets up. Without yielding, their tasks would
        // never run to see that most were reset, and would accumulate.
        let turn = ready!(poll_proceed(cx));
        // This is read before the poll, since another thread may queue a stream's last frames during it.
        let had_streams = self.has_streams();
        let Self { coalescer, io, connection, acceptor, .. } = self;
        let accepted = coalescer.poll(cx, now, |cx| {
            let accepted = io.turn(cx, |cx| connection.poll_accept(cx));
            if !had_streams && acceptor.delivery.awaits_flush() && io.is_flushed() {
                acceptor.delivery.flushed(now);
            }
            accepted
        });

        if accepted.is_ready() {
            turn.made_progress();
            // Accept a batch of streams without yielding: no response can be ready in between.
            coalescer.skip_next_yield();
        }
        if accepted.is_pending() {
            self.maintenance.after_poll(cx, now, &self.io);
        }
        accepted.map_err(SessionError::Http2)
    }

    /// Returns a handle to the tunnel's latest round-trip time.
    pub fn round_trip(&self) -> RoundTrip {
        self.maintenance.load.round_trip.clone()
    }

    /// Returns the state of the connection.
    pub fn line(&self) -> &Arc<Line> {
        self.windows.line()
    }

    /// Returns whether any accepted stream is still in use.
    pub fn has_streams(&self) -> bool {
        Arc::strong_count(&self.windows) > self.own_references
    }

    /// Returns a function for another task, which gives the bytes that streams have read so far, or `None` while no
    /// stream is open.
    pub fn watch_streams(&self) -> Box<dyn Fn() -> Option<u64> + Send + Sync> {
        let windows = Arc::downgrade(&self.windows);
        let own_references = self.own_references;
        Box::new(move || {
            if windows.strong_count() <= own_references {
                return None;
            }
            Some(windows.upgrade()?.consumed())
        })
    }

    /// Returns a handle that tells whether the node has received all that the streams have sent.
    pub fn delivery(&self) -> Delivery {
        self.acceptor.delivery.handle.clone()
    }

    /// Sends GOAWAY so that the node opens no more streams. Open streams finish, then `accept` returns `None`.
    pub fn graceful_shutdown(&mut self) {
        self.connection.graceful_shutdown();
    }
}

fn is_reset(respond: &mut SendResponse<Bytes>) -> bool {
    respond.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready()
}

/// Responds to the control stream, with headers that announce what this end supports.
fn accept_control(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    settings: &Settings,
    windows: &Windows,
) -> Result<ControlStream, SessionError> {
    if request.method() != Method::POST || request.uri().path() != CONTROL_PATH {
        return Err(SessionError::NotControl(format!("{} {}", request.method(), request.uri().path())));
    }
    let mut response = Response::new(());
    response.headers_mut().insert(SENT, 1.into());
    if let Some(id) = request.uri().query().and_then(carrier::read_id) {
        windows.id.get_or_init(|| id);
        windows.can_move.store(true, Relaxed);
        response.headers_mut().insert(BULK, 2.into());
    }
    if settings.uses_bbr.load(Relaxed) {
        response.headers_mut().insert(BBR, 1.into());
    }
    if settings.ping_interval > DEFAULT_PING_INTERVAL {
        response.headers_mut().insert(PING_INTERVAL, settings.ping_interval.as_secs().into());
    }
    // Indexing would allocate a header table on every idle tunnel.
    for value in response.headers_mut().values_mut() {
        value.set_sensitive(true);
    }
    let send = respond.send_response(response, false)?;
    Ok(ControlStream::new(send, request.into_body()))
}
