//! A connection's lifecycle as its tasks share it. They send events, and read or await the published state.

use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::task::Waker;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::lifecycle::{Event, Lifecycle};
use super::state::{CloseReason, Link, Role};
use crate::{SessionError, Settings};

/// The bit of [`Line::summary`] for a link that is [`Link::Suspect`].
const SUSPECT: u8 = 1;
/// The bit for a link of which [`Link::is_suspended`] is true.
const SUSPENDED: u8 = 2;
/// The bit for a connection that is closed, or beyond [`Role::Leaving`].
const ENDING: u8 = 4;

/// The state of one connection, and how long its queues are.
#[derive(Debug)]
pub struct Line {
    lifecycle: Mutex<Lifecycle>,
    /// The bits of the state that each request reads, so that it needs no lock.
    summary: AtomicU8,
    /// The time of the last [`Line::mark_undelivered`].
    undelivered: Mutex<Option<Instant>>,
    changed: Notify,
    /// The waker of the task that polls the connection, which acts on events.
    driver: AtomicWaker,
}

/// A cursor that yields the changes of a [`Line`] to one task.
pub struct Changes<'a> {
    line: &'a Line,
    is_suspended: bool,
    role: Role,
}

/// An item of [`Changes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// The link is suspended, in the sense of [`Link::is_suspended`].
    Suspended,
    /// The link is up again.
    Recovered,
    /// The connection has reached or passed this role. Each is reported once, in order.
    Role(Role),
}

impl Line {
    pub(crate) fn new(settings: &Settings) -> Line {
        Line {
            lifecycle: Mutex::new(Lifecycle::new(settings, Instant::now())),
            summary: AtomicU8::new(0),
            undelivered: Mutex::default(),
            changed: Notify::new(),
            driver: AtomicWaker::new(),
        }
    }

    /// Returns whether the connection works.
    pub fn link(&self) -> Link {
        self.lifecycle.lock().link()
    }

    /// Returns what the connection is used for.
    pub fn role(&self) -> Role {
        self.lifecycle.lock().role()
    }

    /// Returns whether the link and the role allow new streams.
    pub fn accepts(&self) -> bool {
        self.summary.load(SeqCst) <= SUSPECT
    }

    /// Returns whether the link is [`Link::Suspect`], or has gone on to be suspended.
    pub fn is_suspect(&self) -> bool {
        self.summary.load(SeqCst) & (SUSPECT | SUSPENDED) != 0
    }

    /// Returns [`Link::is_suspended`] for the current link, without taking a lock.
    pub fn is_suspended(&self) -> bool {
        self.summary.load(SeqCst) & SUSPENDED != 0
    }

    /// Returns whether the connection has ended, so that only resuming can end the suspension.
    pub fn is_disconnected(&self) -> bool {
        matches!(self.link(), Link::Disconnected { .. })
    }

    /// Returns whether the session has outlived a connection.
    pub fn has_resumed(&self) -> bool {
        self.lifecycle.lock().resumed_at.is_some()
    }

    /// Returns whether the session was resumed, and no later PING has been acknowledged.
    pub fn has_unproven_resumption(&self) -> bool {
        let lifecycle = self.lifecycle.lock();
        lifecycle.resumed_at > lifecycle.acknowledged
    }

    /// Returns whether nothing has arrived for a second, so that the connection may have failed unnoticed.
    pub fn is_silent(&self) -> bool {
        self.lifecycle.lock().is_silent(Instant::now())
    }

    /// Applies an event, and wakes the driver.
    pub fn send(&self, event: Event) {
        self.update(|lifecycle| lifecycle.handle_event(event, Instant::now()));
        self.driver.wake();
    }

    /// Sends [`Event::Advance`].
    pub fn advance(&self, role: Role) {
        self.send(Event::Advance(role));
    }

    /// Sends [`Event::Close`].
    pub fn close(&self, reason: CloseReason) {
        self.send(Event::Close(reason));
    }

    /// Returns why the session has ended with `error`, for logs and events. If this end has closed it, the error alone
    /// does not show why.
    pub fn reason(&self, error: &SessionError) -> String {
        match (self.link(), error) {
            (Link::Closed(reason), SessionError::Closed) if reason != CloseReason::Ended => {
                reason.to_string()
            }
            _ => error.to_string(),
        }
    }

    /// Returns the shortest round trip so far, which had the least queueing.
    pub fn min_rtt(&self) -> Duration {
        self.lifecycle.lock().min_rtt.unwrap_or_default()
    }

    /// Returns when the session began, was resumed, or last received data after a silence. During a silence it returns
    /// the current time, because the driver may not have reported the data that the caller has.
    pub fn silence_end(&self) -> Instant {
        let lifecycle = self.lifecycle.lock();
        let now = Instant::now();
        if lifecycle.is_silent(now) { now } else { lifecycle.silence_end }
    }

    /// Records that a stream has ended whose last bytes no response confirms. The next PING confirms them.
    pub fn mark_undelivered(&self) {
        *self.undelivered.lock() = Some(Instant::now());
    }

    /// Returns whether the last bytes of a stream that was marked as undelivered may still be on their way.
    pub fn has_undelivered(&self) -> bool {
        let undelivered = self.undelivered.lock();
        let Some(marked_at) = *undelivered else { return false };
        self.lifecycle.lock().acknowledged.is_none_or(|sent| sent <= marked_at)
    }

    /// Waits until the peer has read all that was written so far, or the connection has ended. Returns by how much that
    /// exceeded the shortest round trip.
    pub async fn queueing_delay(&self) -> Duration {
        let start = Instant::now();
        self.until(|line| {
            let is_done = line.link().is_closed() || line.lifecycle.lock().acknowledged >= Some(start);
            if !is_done {
                line.send(Event::Ping);
            }
            is_done
        })
        .await;
        start.elapsed().saturating_sub(self.min_rtt())
    }

    /// Waits until the connection [is suspended](Line::is_suspended). It is cancel safe.
    pub fn until_suspended(&self) -> impl Future<Output = ()> {
        self.until(Line::is_suspended)
    }

    /// Waits until the connection is not suspended, which may be at once. It is cancel safe.
    pub fn until_resumed(&self) -> impl Future<Output = ()> {
        self.until(|line| !line.is_suspended())
    }

    /// Waits until the connection has reached or passed this role. It is cancel safe.
    pub fn until_role(&self, role: Role) -> impl Future<Output = ()> {
        self.until(move |line| line.role() >= role)
    }

    /// Waits for a condition, which is checked after each change of the state, acknowledged PING and [`Line::notify`].
    /// It is cancel safe.
    pub async fn until(&self, condition: impl Fn(&Line) -> bool) {
        loop {
            // The future is created before the check, so that a change in between is not missed.
            let changed = self.changed.notified();
            if condition(self) {
                return;
            }
            changed.await;
        }
    }

    /// Makes each [`Line::until`] check its condition again.
    pub fn notify(&self) {
        self.changed.notify_waiters();
    }

    /// Returns the changes since the start of the session. A suspension that is over by the next call is left out.
    pub fn changes(&self) -> Changes<'_> {
        Changes { line: self, is_suspended: false, role: Role::Registering }
    }

    pub(crate) fn set_driver(&self, driver: &Waker) {
        self.driver.register(driver);
    }

    /// Runs a step of the state machine, and publishes its result.
    pub(crate) fn update<T>(&self, step: impl FnOnce(&mut Lifecycle) -> T) -> T {
        let mut lifecycle = self.lifecycle.lock();
        let before = (lifecycle.link(), lifecycle.role());
        let result = step(&mut lifecycle);
        let link = lifecycle.link();
        let role = lifecycle.role();
        if (link, role) != before {
            self.summary.store(summarize(link, role), SeqCst);
            drop(lifecycle);
            self.notify();
        }
        result
    }
}

/// Returns the value of [`Line::summary`] for a state.
fn summarize(link: Link, role: Role) -> u8 {
    let mut summary = 0;
    if link == Link::Suspect {
        summary |= SUSPECT;
    }
    if link.is_suspended() {
        summary |= SUSPENDED;
    }
    if link.is_closed() || role > Role::Leaving {
        summary |= ENDING;
    }
    summary
}

impl Changes<'_> {
    /// Waits for the next change. It is cancel safe.
    pub async fn next(&mut self) -> Change {
        loop {
            let changed = self.line.changed.notified();
            if let Some(change) = self.take() {
                return change;
            }
            changed.await;
        }
    }

    fn take(&mut self) -> Option<Change> {
        if self.line.role() > self.role {
            self.role = self.role.next();
            return Some(Change::Role(self.role));
        }
        let link = self.line.link();
        if link.is_closed() || link.is_suspended() == self.is_suspended {
            return None;
        }
        self.is_suspended = link.is_suspended();
        Some(if self.is_suspended { Change::Suspended } else { Change::Recovered })
    }
}
