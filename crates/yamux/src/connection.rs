//! The task that moves frames between the socket and the streams.
//!
//! A stream's write only queues data and wakes this task, which runs after the other tasks that are ready. All their
//! frames then share one WebSocket message and one system call.

use std::future::{Future as _, poll_fn};
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use piko_tunnel::Settings;
use piko_tunnel::io::BoxIo;
use piko_tunnel::liveness::rtt::RoundTrip;
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::error::Error;
use crate::frame::{ACK, Decoder, Kind};
use crate::keepalive::Keepalive;
use crate::limits::{EVICTION_INTERVAL, MIN_READ_COST, READ_BUDGET};
use crate::session::Session;

/// The bytes per read, which are one TLS record.
const READ_SIZE: usize = 16 << 10;

/// The socket of one Go agent, with its read and write state and its timers.
pub(crate) struct Connection {
    io: BoxIo,
    session: Arc<Session>,
    decoder: Decoder,
    /// The frames that the socket has not taken yet.
    batch: Vec<u8>,
    needs_flush: bool,
    /// Whether the last write found the socket full.
    is_blocked: bool,
    /// Reading continues after a write error: the agent may have sent its last responses and closed.
    has_write_failed: bool,
    keepalive: Keepalive,
    next_eviction: Option<Instant>,
    evictions: Arc<AtomicU64>,
    timer: Pin<Box<Sleep>>,
}

impl Connection {
    pub(crate) fn new(io: BoxIo, session: Arc<Session>, settings: &Settings, round_trip: RoundTrip) -> Self {
        let keepalive = Keepalive::new(settings, round_trip, Instant::now());
        Connection {
            io,
            session,
            decoder: Decoder::default(),
            batch: Vec::new(),
            needs_flush: false,
            is_blocked: false,
            has_write_failed: false,
            timer: Box::pin(sleep_until(keepalive.deadline())),
            keepalive,
            next_eviction: None,
            evictions: settings.stalled.clone(),
        }
    }

    /// Runs until the session is closed and its last frame is written. After an error, the caller closes the session.
    pub(crate) async fn run(mut self) -> Result<(), Error> {
        poll_fn(|cx| {
            let ended = ready!(self.poll(cx));
            if ended.is_err() && !self.has_write_failed {
                // The last frame gets one attempt, so that an agent that is still there reconnects.
                self.session.mux.lock().last_frame().encode(&mut self.batch);
                let _ = self.poll_batch(cx);
            }
            Poll::Ready(ended)
        })
        .await
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let now = Instant::now();
        self.read(cx, now)?;
        // This is read first, so that the write below includes the last frame.
        let is_closed = self.session.mux.lock().is_closed();
        if self.poll_write(cx, now).is_ready() && is_closed {
            return Poll::Ready(Ok(()));
        }
        self.run_timers(cx, now)?;
        Poll::Pending
    }

    /// Reads until the socket is empty or the budget is spent. It never waits for a stream's reader or for a write.
    fn read(&mut self, cx: &mut Context<'_>, now: Instant) -> Result<(), Error> {
        let mut space = [MaybeUninit::uninit(); READ_SIZE];
        let mut space = ReadBuf::uninit(&mut space);
        let mut spent = 0;
        while spent < READ_BUDGET {
            space.clear();
            if Pin::new(&mut self.io).poll_read(cx, &mut space)?.is_pending() {
                return Ok(());
            }
            let mut input = space.filled();
            if input.is_empty() {
                return Err(Error::Closed);
            }
            spent += input.len().max(MIN_READ_COST);
            self.keepalive.record_activity(now);
            let mut mux = self.session.mux.lock();
            while let Some((header, payload)) = self.decoder.decode(&mut input)? {
                if header.kind == Kind::Ping && header.has(ACK) {
                    self.keepalive.record_ack(header.length, now);
                }
                mux.receive(header, payload, now)?;
            }
        }
        // Unlike `wake_by_ref`, this lets the runtime poll for I/O events first.
        let _ = pin!(yield_now()).poll(cx);
        Ok(())
    }

    /// Writes until nothing is left. The streams' queues are bounded and not refilled meanwhile, so the loop ends.
    fn poll_write(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<()> {
        while !self.has_write_failed {
            let Poll::Ready(written) = self.poll_batch(cx) else {
                self.is_blocked = true;
                return Poll::Pending;
            };
            self.has_write_failed = written.is_err();
            if std::mem::take(&mut self.is_blocked) {
                self.keepalive.record_activity(now);
            }
            if self.session.mux.lock().fill(&mut self.batch, cx.waker()) {
                self.keepalive.record_sent(now);
            }
            if self.batch.is_empty() {
                // An idle connection holds no buffer.
                self.batch = Vec::new();
                break;
            }
        }
        Poll::Ready(())
    }

    fn poll_batch(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.batch.is_empty() {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.batch))?;
            if written == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            self.batch.drain(..written);
            self.needs_flush = true;
        }
        if self.needs_flush {
            ready!(Pin::new(&mut self.io).poll_flush(cx))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Sends a ping and evicts stalled streams if either is due, and sets the timer for the next time.
    fn run_timers(&mut self, cx: &mut Context<'_>, now: Instant) -> Result<(), Error> {
        let mut mux = self.session.mux.lock();
        if let Some(id) = self.keepalive.step(now)? {
            mux.ping(id);
        }
        if self.next_eviction.take_if(|at| now >= *at).is_some() {
            self.evictions.fetch_add(mux.evict_stalled(now), Relaxed);
        }
        if mux.is_over_budget() {
            self.next_eviction.get_or_insert(now + EVICTION_INTERVAL);
        }
        drop(mux);
        let next = self.next_eviction.into_iter().fold(self.keepalive.deadline(), Instant::min);
        // The deadline moves with every request. A timer that fires early costs less than resetting it each time.
        if next < self.timer.deadline() || now >= self.timer.deadline() {
            self.timer.as_mut().reset(next);
        }
        if self.timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Ok(())
    }
}
