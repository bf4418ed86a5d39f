//! The schedule of a source's polls, which callers can bring forward.

use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

/// The minimum time before a requested poll, since anyone who reaches the upstream port can request one.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// How long a caller waits for its poll. It is shorter than the timeout of an agent's handshake.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Polls {
    requested: Notify,
    /// The time at which the last finished poll began.
    last: watch::Sender<Option<Instant>>,
}

impl Polls {
    /// Requests a poll without waiting for it.
    pub(super) fn request(&self) {
        self.requested.notify_one();
    }

    /// Waits for a poll that begins after this call, and returns whether it ended in time. Concurrent callers share one
    /// poll.
    pub(crate) async fn poll_now(&self) -> bool {
        let now = Some(Instant::now());
        let mut last = self.last.subscribe();
        self.request();
        timeout(TIMEOUT, last.wait_for(|began| *began >= now)).await.is_ok()
    }

    /// Runs `poll` after `interval`, or earlier on request.
    pub(super) async fn run_next<T>(&self, interval: Duration, poll: impl Future<Output = T>) -> T {
        sleep(interval.min(MIN_INTERVAL)).await;
        let _ = timeout(interval.saturating_sub(MIN_INTERVAL), self.requested.notified()).await;
        let began = Instant::now();
        let result = poll.await;
        self.last.send_replace(Some(began));
        result
    }
}
