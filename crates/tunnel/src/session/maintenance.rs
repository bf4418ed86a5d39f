//! Periodic work of a session: liveness checks, window sizing and the memory budget. All of it shares one timer and one
//! outstanding PING.

use std::future::Future as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use h2::{Ping, PingPong};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::flow::bdp::BdpEstimator;
use crate::flow::windows::Windows;
use crate::io::write_buffer::BufferedIo;
use crate::io::{Io, MeteredIo};
use crate::limits::{GATHER_AFTER, GATHER_EVERY, START_WINDOW};
use crate::liveness::heartbeat::{self, Heartbeat};
use crate::liveness::lifecycle::{Lifecycle, SentPing};
use crate::liveness::load::Load;
use crate::liveness::state::{CloseReason, Link};
use crate::resume::ResumeHandle;
use crate::{SessionError, Settings};

/// The interval between scans while any stream has unread data.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between scans while unread data is limiting the windows, so that they recover quickly.
const SCAN_INTERVAL_UNDER_PRESSURE: Duration = Duration::from_secs(1);

/// The window control of an h2 client or server connection.
pub(crate) trait Connection {
    /// Changes the window of all streams. Returns `false` while the other end has not acknowledged the last change.
    fn resize(&mut self, window: u32) -> bool;
}

impl<I: Io> Connection for h2::client::Connection<BufferedIo<MeteredIo<I>>, Bytes> {
    fn resize(&mut self, window: u32) -> bool {
        self.set_initial_window_size(window).is_ok()
    }
}

impl<I: Io> Connection for h2::server::Connection<BufferedIo<MeteredIo<I>>, Bytes> {
    fn resize(&mut self, window: u32) -> bool {
        self.set_initial_window_size(window).is_ok()
    }
}

/// The reason for sending a PING.
#[derive(Clone, Copy, PartialEq)]
enum PingFor {
    Liveness,
    Window,
}

/// The maintenance state of one session. Poll it before every poll of the connection.
pub(crate) struct Maintenance {
    windows: Arc<Windows>,
    pings: PingPong,
    /// The budget for the unread data of all streams, in bytes.
    budget: u32,
    /// How long a stream's data may go unread.
    stall: Option<Duration>,
    pub(super) load: Arc<Load>,
    /// Whether a PING is outstanding in h2.
    is_pinging: bool,
    /// The last PING that was acknowledged, until the session takes it.
    pub(super) acknowledged: Option<SentPing>,
    heartbeat: Heartbeat,
    next_scan: Option<Instant>,
    /// A scan is due when [`Windows::surplus`] reaches this value.
    scan_at: u64,
    /// The open streams at the last scan. A scan is due when their number more than doubles, since they share one
    /// budget.
    open_at_scan: u32,
    /// Small frames are merged once both this received byte count and this time are reached.
    gather_at: (u64, Instant),
    bdp: BdpEstimator,
    /// The largest window that the remaining budget allows.
    allowed: u32,
    /// The window last advertised to the peer.
    window: u32,
    timer: Pin<Box<Sleep>>,
}

impl Maintenance {
    pub(crate) fn new(windows: Arc<Windows>, load: Arc<Load>, pings: PingPong, settings: &Settings) -> Self {
        let now = Instant::now();
        let bdp = BdpEstimator::new(START_WINDOW, settings.max_window(), now);
        let next_ping = now + settings.ping_interval;
        let budget = settings.connection_window;
        Maintenance {
            windows,
            pings,
            budget,
            stall: settings.stall_timeout,
            heartbeat: Heartbeat::default(),
            load,
            is_pinging: false,
            acknowledged: None,
            next_scan: None,
            scan_at: u64::from(budget / 8),
            open_at_scan: 0,
            gather_at: (GATHER_AFTER, now),
            window: bdp.window(),
            bdp,
            allowed: u32::MAX,
            timer: Box::pin(sleep_until(next_ping)),
        }
    }

    pub(crate) fn enable_resume(&self, handle: &ResumeHandle) {
        handle.enable(&self.windows, self.windows.line().update(|lifecycle| lifecycle.resume_timeout()));
    }

    /// Runs any work that is due. It is ready when the tunnel has failed.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        connection: &mut impl Connection,
    ) -> Poll<SessionError> {
        self.windows.line().set_driver(cx.waker());
        let received = self.windows.received();
        let needed = self.bdp.window();
        self.bdp.grow_if_fast(received, now);
        let mut has_grown = self.bdp.window() > needed;
        if self.is_pinging {
            match self.pings.poll_pong(cx) {
                Poll::Ready(Ok(_)) => {
                    self.handle_pong(now);
                    has_grown = self.bdp.window() > self.window;
                }
                Poll::Ready(Err(e)) => return Poll::Ready(SessionError::Http2(e)),
                Poll::Pending => {}
            }
        }

        let (ping, deadline) = match self.observe(now, |lifecycle| self.step(lifecycle, now)) {
            Ok(step) => step,
            Err(closed) => return Poll::Ready(closed),
        };
        self.gather_if_due(received, now);
        if ping.is_some()
            && let Err(e) = self.send_ping(cx)
        {
            return Poll::Ready(SessionError::Http2(e));
        }

        let is_crowded = self.windows.open() > self.open_at_scan.saturating_mul(2);
        // Every regular PING causes a scan, or a reader stalled on a small amount of data would go unnoticed.
        let is_due = ping == Some(PingFor::Liveness) || self.next_scan.is_some_and(|scan| now >= scan);
        if has_grown || is_crowded || is_due || self.may_hold_more() {
            self.scan(now);
        }
        self.resize_windows(connection);

        self.arm(cx, self.next_scan.map_or(deadline, |scan| scan.min(deadline)));
        Poll::Pending
    }

    /// Merges the streams' small frames. This needs no timer, since they accumulate only while the connection is
    /// polled.
    fn gather_if_due(&mut self, received: u64, now: Instant) {
        let (due_bytes, due_at) = self.gather_at;
        if received >= due_bytes && now >= due_at {
            self.windows.gather();
            self.gather_at = (received + GATHER_AFTER, now + GATHER_EVERY);
        }
    }

    fn send_ping(&mut self, cx: &mut Context<'_>) -> Result<(), h2::Error> {
        self.pings.send_ping(Ping::opaque())?;
        self.is_pinging = true;
        // This registers the waker. Nothing else wakes this task when the acknowledgment arrives.
        let _ = self.pings.poll_pong(cx);
        Ok(())
    }

    /// Advertises the stream window that the link needs, as far as the budget allows.
    fn resize_windows(&mut self, connection: &mut impl Connection) {
        let wanted = self.bdp.window().min(self.allowed);
        // Small changes are not worth a frame.
        if wanted.abs_diff(self.window) > self.window / 8 && connection.resize(wanted) {
            self.window = wanted;
        }
    }

    /// Applies the deadlines that have passed. Returns the PING to send, if any, and the next deadline.
    fn step(
        &self,
        lifecycle: &mut Lifecycle,
        now: Instant,
    ) -> Result<(Option<PingFor>, Instant), SessionError> {
        lifecycle.handle_timeout(now);
        let deadline = lifecycle.poll_timeout();
        let ping = match lifecycle.link() {
            Link::Closed(CloseReason::Timeout) => return Err(SessionError::Dead(lifecycle.max_silence())),
            Link::Closed(_) => return Err(SessionError::Closed),
            _ if lifecycle.can_ping() && now >= deadline => PingFor::Liveness,
            _ if lifecycle.can_ping() && self.bdp.is_due(self.windows.received(), now) => PingFor::Window,
            _ => return Ok((None, deadline)),
        };
        lifecycle.ping_sent(now);
        Ok((Some(ping), lifecycle.poll_timeout()))
    }

    fn handle_pong(&mut self, now: Instant) {
        self.is_pinging = false;
        let min_rtt = self.windows.line().min_rtt();
        self.acknowledged = self.observe(now, |lifecycle| lifecycle.handle_pong(now));
        let Some(SentPing { at, received: before, .. }) = self.acknowledged else { return };
        let received = self.windows.received();
        let rtt = now - at;
        self.load.round_trip.record(rtt);
        self.windows.flush_counters();
        if !self.bdp.grow_if_unqueued(received - before, rtt, min_rtt) {
            self.bdp.record(received - before, rtt, received, now);
        }
        self.windows.line().notify();
    }

    /// Accounts for what a poll of the connection has read, and sends a heartbeat if one is due. Call it after that
    /// poll has returned `Pending`.
    pub(crate) fn after_poll<I: Io>(&mut self, cx: &mut Context<'_>, now: Instant, io: &BufferedIo<I>) {
        let (needs_heartbeat, has_changed, can_ping) = self.windows.line().update(|lifecycle| {
            let before = lifecycle.link();
            lifecycle.observe(self.load.counters(self.windows.received()), now);
            (lifecycle.poll_heartbeat(now), lifecycle.link() != before, lifecycle.can_ping())
        });
        if self.heartbeat.is_due(self.windows.own_bytes(), now) || needs_heartbeat {
            io.send_if_idle(cx, &heartbeat::FRAME);
        }
        // Maintenance ran before the read. Poll again if the new data made work due, rather than wait for the timer.
        if needs_heartbeat
            || has_changed
            || self.may_hold_more()
            || (can_ping && self.bdp.is_due(self.windows.received(), now))
        {
            cx.waker().wake_by_ref();
        }
    }

    /// Brings the lifecycle up to date, and then runs `step`.
    pub(super) fn observe<T>(&self, now: Instant, step: impl FnOnce(&mut Lifecycle) -> T) -> T {
        self.windows.line().update(|lifecycle| {
            lifecycle.observe(self.load.counters(self.windows.received()), now);
            step(lifecycle)
        })
    }

    /// Returns whether unread data may have grown by an eighth of the budget since the last scan.
    fn may_hold_more(&self) -> bool {
        self.windows.surplus() >= self.scan_at
    }

    /// Evicts stalled streams, derives the allowed window from what the others hold, and schedules the next scan.
    fn scan(&mut self, now: Instant) {
        let budget = u64::from(self.budget);
        let held = self.windows.scan(budget, self.stall);
        self.allowed = held.allowed(budget);
        let under_pressure = self.allowed < self.bdp.window();
        let interval = if under_pressure { SCAN_INTERVAL_UNDER_PRESSURE } else { SCAN_INTERVAL };
        self.next_scan = (under_pressure || held.streams > 0).then(|| now + interval);
        self.scan_at = self.windows.surplus() + budget / 8;
        self.open_at_scan = self.windows.open();
    }

    /// Makes sure that the task is woken by `next`.
    fn arm(&mut self, cx: &mut Context<'_>, next: Instant) {
        // A deadline moves on with every request. Waking early once is cheaper than moving the timer each time.
        if next < self.timer.deadline() || self.timer.is_elapsed() {
            self.timer.as_mut().reset(next);
        }
        if self.timer.as_mut().poll(cx).is_ready() {
            // The deadline has already passed, and an elapsed timer does not wake the task.
            cx.waker().wake_by_ref();
        }
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        self.windows.line().close(CloseReason::Ended);
    }
}
