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
use crate::liveness::keepalive::Keepalive;
use crate::liveness::suspicion::{Liveness, Observation, Step, Suspicion};
use crate::resume::ResumeHandle;
use crate::{SessionError, Settings};

/// Interval between scans while any stream has unread data.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between scans while unread data is limiting the windows, so that they recover quickly.
const SCAN_INTERVAL_UNDER_PRESSURE: Duration = Duration::from_secs(1);
/// Interval between heartbeats on a suspended connection, which keep a load balancer from closing it as idle.
const SUSPENDED_HEARTBEAT: Duration = Duration::from_secs(20);

/// Window control of an h2 client or server connection.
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

/// Maintenance state of one session. Poll it before every poll of the connection.
pub(crate) struct Maintenance {
    windows: Arc<Windows>,
    pings: PingPong,
    budget: u32,
    stall: Option<Duration>,
    liveness: Arc<Liveness>,
    keepalive: Keepalive,
    heartbeat: Heartbeat,
    /// Set while the connection is suspended.
    next_heartbeat: Option<Instant>,
    suspicion: Suspicion,
    /// When `suspicion` needs its next step.
    next_suspicion_step: Option<Instant>,
    next_scan: Option<Instant>,
    /// A scan is due when [`Windows::surplus`] reaches this value.
    scan_at: u64,
    /// Open streams at the last scan. A scan is due when their number more than doubles, since they share one budget.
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
    pub(crate) fn new(
        windows: Arc<Windows>,
        liveness: Arc<Liveness>,
        pings: PingPong,
        settings: &Settings,
    ) -> Self {
        let now = Instant::now();
        let bdp = BdpEstimator::new(START_WINDOW, settings.max_window(), now);
        let next_ping = now + settings.ping_interval;
        let budget = settings.connection_window;
        Maintenance {
            keepalive: Keepalive::new(windows.line().clone(), settings, now),
            windows,
            pings,
            budget,
            stall: settings.stall_timeout,
            heartbeat: Heartbeat::default(),
            next_heartbeat: None,
            suspicion: Suspicion::new(liveness.clone(), settings.ping_interval, now),
            liveness,
            next_suspicion_step: None,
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
        handle.enable(&self.windows, self.keepalive.resume_timeout());
    }

    /// Runs any work that is due. Ready when the tunnel has failed.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        connection: &mut impl Connection,
    ) -> Poll<SessionError> {
        self.observe(now);
        let is_requested = self.keepalive.is_requested(cx.waker(), now);
        if self.keepalive.resume_by().is_some_and(|deadline| now >= deadline) {
            return Poll::Ready(SessionError::Closed);
        }
        let needed = self.bdp.window();
        self.bdp.grow_if_fast(self.windows.received(), now);
        let mut grown = self.bdp.window() > needed;
        if let Some(sent) = self.keepalive.pending() {
            match self.pings.poll_pong(cx) {
                Poll::Ready(Ok(_)) => {
                    let received = self.windows.received();
                    self.liveness.round_trip().record(now - sent.at);
                    self.windows.flush_counters();
                    let (bytes, rtt) = (received - sent.received, now - sent.at);
                    if !self.bdp.grow_if_unqueued(bytes, rtt, self.windows.line().min_rtt()) {
                        self.bdp.record(bytes, rtt, received, now);
                    }
                    grown = self.bdp.window() > self.window;
                    self.keepalive.acknowledged(sent, now);
                }
                Poll::Ready(Err(e)) => return Poll::Ready(SessionError::Http2(e)),
                Poll::Pending => {
                    if let Err(dead) = self.keepalive.check(now) {
                        return Poll::Ready(dead);
                    }
                }
            }
        }
        let crowded = self.windows.open() > self.open_at_scan.saturating_mul(2);
        let mut scan =
            grown || crowded || self.next_scan.is_some_and(|scan| now >= scan) || self.may_hold_more();
        let observed = Observation {
            received: self.windows.received(),
            pinged: self.keepalive.pending().map(|sent| sent.at),
            now,
        };
        let wants_ping = match self.suspicion.step(observed) {
            Step::Ping => true,
            Step::Wait(until) => {
                self.next_suspicion_step = until;
                false
            }
        };
        // Needs no timer: frames accumulate only while the connection is being polled.
        if observed.received >= self.gather_at.0 && now >= self.gather_at.1 {
            self.windows.gather();
            self.gather_at = (observed.received + GATHER_AFTER, now + GATHER_EVERY);
        }
        let ping_due = is_requested || self.keepalive.is_due(now);
        if observed.pinged.is_none() && (ping_due || wants_ping || self.bdp.is_due(observed.received, now)) {
            if let Err(e) = self.pings.send_ping(Ping::opaque()) {
                return Poll::Ready(SessionError::Http2(e));
            }
            self.keepalive.ping_sent(now);
            // Scan on every regular PING, or a reader stalled on a small amount of data would go unnoticed.
            scan |= ping_due;
            // Register the waker: nothing else wakes this task when the acknowledgment arrives.
            let _ = self.pings.poll_pong(cx);
            // Step again to get the deadline for this PING.
            if let Step::Wait(until) = self.suspicion.step(Observation { pinged: Some(now), ..observed }) {
                self.next_suspicion_step = until;
            }
        }
        if scan {
            self.scan(now);
        }
        let wanted = self.bdp.window().min(self.allowed);
        // Small changes are not worth a frame.
        if wanted.abs_diff(self.window) > self.window / 8 && connection.resize(wanted) {
            self.window = wanted;
        }
        let is_suspended = self.windows.line().is_suspended();
        self.next_heartbeat = is_suspended.then(|| self.next_heartbeat.unwrap_or(now + SUSPENDED_HEARTBEAT));
        self.arm(cx);
        Poll::Pending
    }

    /// Call it after a poll of the connection has returned `Pending`.
    pub(crate) fn after_poll<I: Io>(&mut self, cx: &mut Context<'_>, now: Instant, io: &BufferedIo<I>) {
        let is_idle = self.next_heartbeat.take_if(|at| now >= *at).is_some();
        if self.heartbeat.is_due(self.windows.own_bytes(), now) || is_idle {
            io.send_if_idle(cx, &heartbeat::FRAME);
        }
        // Maintenance ran before the read. Poll again if the new data made work due, rather than wait for the timer.
        if self.is_due(now) || is_idle {
            cx.waker().wake_by_ref();
        }
    }

    fn is_due(&mut self, now: Instant) -> bool {
        self.observe(now);
        let received = self.windows.received();
        self.may_hold_more()
            || self.suspicion.is_due(received)
            || self.keepalive.pending().is_none() && self.bdp.is_due(received, now)
    }

    fn observe(&mut self, now: Instant) {
        self.keepalive.observe(self.windows.received(), self.liveness.drained(), now);
    }

    /// Whether unread data may have grown by an eighth of the budget since the last scan.
    fn may_hold_more(&self) -> bool {
        self.windows.surplus() >= self.scan_at
    }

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

    fn arm(&mut self, cx: &mut Context<'_>) {
        let others =
            [self.next_scan, self.next_suspicion_step, self.next_heartbeat, self.keepalive.resume_by()];
        let next = others.into_iter().flatten().fold(self.keepalive.deadline(), Instant::min);
        if self.timer.deadline() != next {
            self.timer.as_mut().reset(next);
        }
        if self.timer.as_mut().poll(cx).is_ready() {
            // The deadline has already passed, and an elapsed timer does not wake the task.
            cx.waker().wake_by_ref();
        }
    }
}
