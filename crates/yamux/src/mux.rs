//! The state of all streams of one connection: flow control, half-close and resets. It does no I/O.

use std::collections::HashMap;
use std::io::{self, ErrorKind, IoSlice};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use piko_tunnel::limits::{MAX_STREAMS, STALLED_AFTER};
use tokio::io::ReadBuf;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::error::Error;
use crate::frame::{ACK, FIN, Header, INTERNAL_ERROR, Kind, NORMAL, RST, SYN};
use crate::limits::{MAX_BATCH, MAX_UNSENT, MAX_UNSOLICITED, REDUCED_WINDOW, WINDOW};
use crate::outbox::{Outbox, wake};

/// The multiplexer, which applies the agent's frames to the streams and queues the frames that they send.
pub(crate) struct Mux {
    /// The streams by ID. Each entry lives until [`Mux::remove`].
    streams: HashMap<u32, StreamState>,
    /// The ID of the next stream. The server's IDs are even.
    next_id: u32,
    outbox: Outbox,
    /// The total length of all streams' `unread`, which should stay within `budget`.
    unread: usize,
    budget: usize,
    /// The start of the current second, and the frames in it that needed a reply.
    unsolicited: (Instant, u32),
    /// The token that is canceled once no more streams can be opened.
    going_away: CancellationToken,
    has_agent_left: bool,
    is_closed: bool,
}

struct StreamState {
    /// The stream's permit for the agent's backlog, which it holds until the agent accepts it.
    backlog: Option<OwnedSemaphorePermit>,
    unread: BytesMut,
    /// When the reader last made progress, or had nothing to read.
    last_read: Instant,
    receive_window: u32,
    has_received_data: bool,
    has_received_fin: bool,
    unsent: Vec<u8>,
    send_window: u32,
    has_sent_fin: bool,
    is_reset: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Mux {
    pub(crate) fn new(budget: usize, going_away: CancellationToken) -> Mux {
        Mux {
            streams: HashMap::new(),
            next_id: 2,
            outbox: Outbox::default(),
            unread: 0,
            budget,
            unsolicited: (Instant::now(), 0),
            going_away,
            has_agent_left: false,
            is_closed: false,
        }
    }

    /// Opens a stream and returns its ID. SYN is sent at once, since the service may speak first.
    pub(crate) fn open(&mut self, backlog: OwnedSemaphorePermit) -> Option<u32> {
        let is_full = self.streams.len() >= MAX_STREAMS as usize || self.outbox.is_full();
        if is_full || self.going_away.is_cancelled() {
            return None;
        }
        let id = self.next_id;
        match id.checked_add(2) {
            Some(next) => self.next_id = next,
            // IDs are never reused, so the agent has to reconnect.
            None => self.going_away.cancel(),
        }
        self.streams.insert(id, StreamState::new(backlog));
        self.outbox.push(Header::signal(id, SYN));
        Some(id)
    }

    /// Waits until the agent accepts the stream. Returns `false` if it refuses.
    pub(crate) fn poll_accepted(&mut self, id: u32, cx: &Context<'_>) -> Poll<bool> {
        let Some(stream) = self.streams.get_mut(&id) else { return Poll::Ready(false) };
        if stream.backlog.is_none() {
            return Poll::Ready(!stream.is_reset || stream.has_received_data);
        }
        stream.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Reads from a stream. Data that arrived before a reset is still delivered, and only FIN is a clean end.
    pub(crate) fn poll_read(
        &mut self,
        id: u32,
        cx: &Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let window = if self.is_over_budget() { REDUCED_WINDOW } else { WINDOW };
        let stream = self.streams.get_mut(&id).ok_or_else(reset_error)?;
        if stream.unread.is_empty() {
            if stream.has_received_fin {
                return Poll::Ready(Ok(()));
            }
            if stream.is_reset {
                return Poll::Ready(Err(reset_error()));
            }
            stream.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let length = stream.unread.len().min(out.remaining());
        out.put_slice(&stream.unread[..length]);
        stream.unread.advance(length);
        self.unread -= length;
        if stream.unread.is_empty() {
            // Most streams are idle in the pool, and should hold no memory.
            stream.unread = BytesMut::new();
        } else {
            stream.last_read = Instant::now();
        }
        // Only bytes that were read are granted again, so a slow client slows down the service.
        let increment = window.saturating_sub(stream.receive_window + stream.unread.len() as u32);
        if increment >= window / 2 && !stream.has_received_fin && !stream.is_reset {
            stream.receive_window += increment;
            self.outbox.push(Header::window_update(id, increment));
        }
        Poll::Ready(Ok(()))
    }

    pub(crate) fn poll_write(
        &mut self,
        id: u32,
        cx: &Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let stream = self.streams.get_mut(&id).filter(|stream| !stream.is_reset).ok_or_else(reset_error)?;
        if stream.has_sent_fin {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        let before = stream.unsent.len();
        let max = MAX_UNSENT.min(before.saturating_add(stream.send_window as usize));
        if before == max {
            stream.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        for slice in data {
            let length = slice.len().min(max - stream.unsent.len());
            stream.unsent.extend_from_slice(&slice[..length]);
        }
        let written = stream.unsent.len() - before;
        stream.send_window -= written as u32;
        if before == 0 && written > 0 {
            self.outbox.schedule(id);
        }
        Poll::Ready(Ok(written))
    }

    /// Returns whether the agent has sent FIN and grants no more window.
    pub(crate) fn is_blocked_after_fin(&self, id: u32) -> bool {
        self.streams.get(&id).is_some_and(|stream| stream.has_received_fin && stream.send_window == 0)
    }

    /// Sends FIN, after the stream's data.
    pub(crate) fn poll_shutdown(&mut self, id: u32, cx: &Context<'_>) -> Poll<io::Result<()>> {
        let stream = self.streams.get_mut(&id).ok_or_else(reset_error)?;
        if stream.has_sent_fin {
            return Poll::Ready(Ok(()));
        }
        if stream.is_reset {
            return Poll::Ready(Err(reset_error()));
        }
        if !stream.unsent.is_empty() {
            stream.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        stream.has_sent_fin = true;
        self.outbox.push(Header::signal(id, FIN));
        Poll::Ready(Ok(()))
    }

    /// Forgets a stream, and resets it unless both directions have ended.
    pub(crate) fn remove(&mut self, id: u32) {
        if let Some(mut stream) = self.streams.remove(&id) {
            self.unread -= stream.unread.len();
            stream.abort(id, &mut self.outbox);
        }
    }

    /// Applies a frame from the agent. An error ends the connection.
    pub(crate) fn receive(&mut self, header: Header, payload: &[u8], now: Instant) -> Result<(), Error> {
        if self.outbox.is_full() {
            return Err(Error::NotReading);
        }
        match header.kind {
            Kind::Ping if header.has(SYN) => self.reply(Header::ping(ACK, header.length), now),
            Kind::Ping => Ok(()),
            Kind::GoAway if header.length == NORMAL => {
                self.agent_left();
                Ok(())
            }
            Kind::GoAway => Err(Error::Aborted(header.length)),
            // Nothing on a node accepts streams.
            _ if header.has(SYN) && !self.streams.contains_key(&header.stream) => {
                self.reply(Header::signal(header.stream, RST), now)
            }
            Kind::Data | Kind::WindowUpdate => self.receive_on_stream(header, payload, now),
        }
    }

    fn receive_on_stream(&mut self, header: Header, payload: &[u8], now: Instant) -> Result<(), Error> {
        let id = header.stream;
        // Frames may still be in flight for a stream that this end has reset.
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.is_reset) else { return Ok(()) };
        stream.backlog = None;
        if header.kind == Kind::WindowUpdate {
            stream.send_window =
                stream.send_window.checked_add(header.length).ok_or(Error::WindowOverflow(id))?;
            wake(&mut stream.writer);
        } else if !payload.is_empty() && !stream.has_received_fin {
            // Data after FIN is dropped instead of being an error: in Go, `Write` can race with `Close`.
            let window = stream.receive_window.checked_sub(payload.len() as u32);
            stream.receive_window = window.ok_or(Error::WindowExceeded(id))?;
            if stream.unread.is_empty() {
                stream.last_read = now;
            }
            stream.unread.extend_from_slice(payload);
            stream.has_received_data = true;
            self.unread += payload.len();
        }
        if header.has(RST) {
            stream.set_reset();
        } else if header.has(FIN) {
            stream.has_received_fin = true;
            wake(&mut stream.writer);
        }
        wake(&mut stream.reader);
        Ok(())
    }

    /// Queues the reply to a frame that the node did not ask for, unless the agent sends too many of those.
    fn reply(&mut self, reply: Header, now: Instant) -> Result<(), Error> {
        if now.duration_since(self.unsolicited.0) >= Duration::from_secs(1) {
            self.unsolicited = (now, 0);
        }
        self.unsolicited.1 += 1;
        if self.unsolicited.1 > MAX_UNSOLICITED {
            return Err(Error::Flood);
        }
        self.outbox.push(reply);
        Ok(())
    }

    /// Handles GoAway. Accepted streams continue, but Go never accepts those that are left in its backlog.
    fn agent_left(&mut self) {
        if std::mem::replace(&mut self.has_agent_left, true) {
            return;
        }
        self.going_away.cancel();
        for (id, stream) in self.streams.iter_mut().filter(|(_, stream)| stream.backlog.is_some()) {
            stream.abort(*id, &mut self.outbox);
        }
    }

    pub(crate) fn ping(&mut self, id: u32) {
        self.outbox.push(Header::ping(SYN, id));
    }

    /// Appends the next frames to `batch`, and returns whether any has data. `writer` is woken when there are more.
    pub(crate) fn fill(&mut self, batch: &mut Vec<u8>, writer: &Waker) -> bool {
        self.outbox.take_control(batch, writer);
        let control = batch.len();
        while batch.len() < control + MAX_BATCH
            && let Some(id) = self.outbox.next_turn()
        {
            let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.is_reset) else { continue };
            let data = std::mem::take(&mut stream.unsent);
            Header::data(id, data.len() as u32).encode(batch);
            batch.extend_from_slice(&data);
            wake(&mut stream.writer);
        }
        batch.len() > control
    }

    pub(crate) fn is_over_budget(&self) -> bool {
        self.unread > self.budget
    }

    /// Resets stalled streams, longest stall first, until the unread data fits the budget. Returns their number.
    pub(crate) fn evict_stalled(&mut self, now: Instant) -> u64 {
        let mut stalled: Vec<_> =
            self.streams.iter_mut().filter(|(_, stream)| stream.is_stalled(now)).collect();
        stalled.sort_unstable_by_key(|(_, stream)| stream.last_read);
        let mut evicted = 0;
        for (id, stream) in stalled {
            if self.unread <= self.budget {
                break;
            }
            self.unread -= std::mem::take(&mut stream.unread).len();
            stream.abort(*id, &mut self.outbox);
            // Data is lost, so the reader must not see a clean end.
            stream.has_received_fin = false;
            stream.set_reset();
            evicted += 1;
        }
        evicted
    }

    /// Returns whether the agent has sent nothing on a stream that it has accepted or that has been written to.
    pub(crate) fn awaits_response(&self) -> bool {
        self.streams.values().any(|stream| {
            (stream.backlog.is_none() || stream.send_window < WINDOW)
                && !(stream.has_received_data || stream.has_received_fin || stream.is_reset)
        })
    }

    /// Resets the open streams, which Go would otherwise take as complete, and queues the last frame.
    pub(crate) fn close(&mut self) {
        if std::mem::replace(&mut self.is_closed, true) {
            return;
        }
        self.going_away.cancel();
        for (id, stream) in &mut self.streams {
            stream.abort(*id, &mut self.outbox);
        }
        self.outbox.push(self.last_frame());
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns the GoAway that ends the connection. Piko 0.9.0's client reconnects after an error code, but takes a
    /// clean close for its own and stops listening.
    pub(crate) fn last_frame(&self) -> Header {
        Header::go_away(if self.has_agent_left { NORMAL } else { INTERNAL_ERROR })
    }
}

impl StreamState {
    fn new(backlog: OwnedSemaphorePermit) -> StreamState {
        StreamState {
            backlog: Some(backlog),
            unread: BytesMut::new(),
            last_read: Instant::now(),
            receive_window: WINDOW,
            has_received_data: false,
            has_received_fin: false,
            unsent: Vec::new(),
            send_window: WINDOW,
            has_sent_fin: false,
            is_reset: false,
            reader: None,
            writer: None,
        }
    }

    fn is_stalled(&self, now: Instant) -> bool {
        !self.unread.is_empty() && now.duration_since(self.last_read) >= STALLED_AFTER
    }

    /// Sends RST, unless the agent has already forgotten the stream.
    fn abort(&mut self, id: u32, outbox: &mut Outbox) {
        let has_ended = self.has_sent_fin && self.has_received_fin;
        if !self.is_reset && !has_ended {
            outbox.push(Header::signal(id, RST));
            self.set_reset();
        }
    }

    fn set_reset(&mut self) {
        self.is_reset = true;
        self.backlog = None;
        self.unsent = Vec::new();
        wake(&mut self.reader);
        wake(&mut self.writer);
    }
}

fn reset_error() -> io::Error {
    ErrorKind::ConnectionReset.into()
}
