//! Write coalescing across tasks: frames sent at nearly the same time share one write.
//!
//! ```text
//!  a task sends ─► wakes the connection ─┬─ last poll before COALESCE_WINDOW: write immediately
//!                                        └─ last poll within it: yield once to the tasks that are
//!                                           ready, then write what they all sent
//! ```
//! The first write of a burst is never delayed. Later ones need no timer and are deferred at most once.

use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;

/// Writes closer together than this are coalesced. Short enough to keep the peer busy, and long enough that most
/// requests on a busy node share a write.
const COALESCE_WINDOW: Duration = Duration::from_micros(50);

/// Decides whether a connection is polled now or yields first.
#[derive(Debug)]
pub(crate) struct Coalescer {
    /// The time of the last poll that proceeded.
    moved: Instant,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The next poll proceeds, unless the last one was within [`COALESCE_WINDOW`].
    Ready,
    /// The next poll always proceeds: other tasks have already run, or have nothing to send.
    Yielded,
}

impl Coalescer {
    /// Counts `now` as the last poll, so an immediate first poll yields.
    pub(crate) fn new(now: Instant) -> Self {
        Coalescer { moved: now, state: State::Ready }
    }

    /// Makes the next poll proceed without yielding.
    pub(crate) fn skip_next_yield(&mut self) {
        self.state = State::Yielded;
    }

    /// Polls `connection`, or yields and reschedules the task behind those that are ready.
    pub(crate) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        connection: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        if self.state == State::Ready && now.duration_since(self.moved) < COALESCE_WINDOW {
            self.state = State::Yielded;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.state = State::Ready;
        self.moved = now;
        connection(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::task::{Wake, Waker};

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    /// Polls at each time, in microseconds. Returns whether each poll proceeded, and the wakeups so far.
    fn polls(at: &[u64]) -> Vec<(bool, usize)> {
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(wakes.clone());
        let mut cx = Context::from_waker(&waker);
        let start = Instant::now();
        let mut coalescer = Coalescer::new(start);
        let mut poll = |micros: &u64| {
            let now = start + Duration::from_micros(*micros);
            let moved = coalescer.poll(&mut cx, now, |_| Poll::Ready(())).is_ready();
            (moved, wakes.0.load(Relaxed))
        };
        at.iter().map(&mut poll).collect()
    }

    #[test]
    fn first_write_of_a_burst_is_immediate_and_the_rest_coalesce() {
        // The poll at 100 µs proceeds. The one 10 µs later yields once and proceeds after its wakeup.
        assert_eq!(polls(&[100, 110, 110]), [(true, 0), (false, 1), (true, 1)]);
    }

    #[test]
    fn never_yields_twice_in_a_row() {
        let polled = polls(&[100, 101, 102, 103, 104, 105, 106]);
        assert!(polled.windows(2).all(|pair| pair[0].0 || pair[1].0), "{polled:?}");
        let waits = polled.iter().filter(|(moved, _)| !moved).count();
        assert_eq!(polled.last().map(|(_, wakes)| *wakes), Some(waits), "every yield schedules a wakeup");
    }

    #[test]
    fn writes_far_apart_are_never_held() {
        assert!(polls(&[50, 100, 150, 1_000]).iter().all(|(moved, wakes)| *moved && *wakes == 0));
    }
}
