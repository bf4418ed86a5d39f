//! An idle timeout that restarts on progress, so that a long upload does not count as a slow response.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::timeout::ResponseTimeout;
use crate::flow::transfer::Transfer;

/// The time at which a message last made progress. The task that transfers the message updates it, and the task that
/// awaits the response reads it.
#[derive(Debug)]
pub struct Progress {
    start: Instant,
    /// The milliseconds from `start` to the last progress.
    moved: AtomicU64,
    bytes: AtomicU64,
    transfer: OnceLock<Arc<Transfer>>,
}

impl Default for Progress {
    fn default() -> Self {
        Progress {
            start: Instant::now(),
            moved: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            transfer: OnceLock::new(),
        }
    }
}

impl Progress {
    /// Records progress, which restarts the idle timeout.
    pub fn touch(&self) {
        self.moved.store(self.start.elapsed().as_millis() as u64, Relaxed);
    }

    /// Records progress and adds `bytes` to the total.
    pub fn count(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Relaxed);
        self.touch();
    }

    /// Suspends the idle timeout while the tunnel delays this transfer: see [`Transfer::idle`].
    pub fn follow(&self, transfer: &Arc<Transfer>) {
        self.transfer.get_or_init(|| transfer.clone());
    }

    /// Returns the total bytes counted.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Awaits `work`. Returns `None` if there is no progress for `limit`; without a limit, waits indefinitely.
    pub async fn within<T>(&self, limit: Option<Duration>, work: impl Future<Output = T>) -> Option<T> {
        let Some(limit) = limit else { return Some(work.await) };
        let mut work = std::pin::pin!(work);
        loop {
            match timeout_at(self.deadline(limit), &mut work).await {
                Ok(done) => return Some(done),
                // There was progress since the timer was set, so rearm it. This way progress costs only an atomic
                // store.
                Err(_) if self.deadline(limit) > Instant::now() => {}
                // A transfer gets more time if it was the line that held it up. Anything else has timed out.
                Err(_) => tokio::select! {
                    done = &mut work => return Some(done),
                    () = Box::pin(self.transfer.get()?.idle(limit)) => {
                        if self.deadline(limit) <= Instant::now() {
                            return None;
                        }
                    }
                },
            }
        }
    }

    /// Awaits `work`. Returns `None` if `timeout` expires first.
    pub async fn with<T>(&self, timeout: ResponseTimeout, work: impl Future<Output = T>) -> Option<T> {
        match timeout {
            ResponseTimeout::Unlimited => Some(work.await),
            ResponseTimeout::Idle(limit) => self.within(Some(limit), work).await,
            ResponseTimeout::Deadline(limit) => timeout_at(self.start + limit, work).await.ok(),
        }
    }

    /// Returns the earliest time at which either timeout could expire, capped at `latest` after the start.
    pub fn earliest_deadline(&self, limits: [ResponseTimeout; 2], latest: Duration) -> Instant {
        let ends = limits.into_iter().filter_map(|timeout| match timeout {
            ResponseTimeout::Unlimited => None,
            ResponseTimeout::Idle(limit) => Some(self.deadline(limit)),
            ResponseTimeout::Deadline(limit) => Some(self.start + limit),
        });
        ends.fold(self.start + latest, Instant::min)
    }

    fn deadline(&self, limit: Duration) -> Instant {
        self.start + Duration::from_millis(self.moved.load(Relaxed)) + limit
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn progress_resets_the_idle_timeout() {
        let limit = Some(Duration::from_secs(1));
        let progress = Arc::new(Progress::default());
        let upload = async {
            for _ in 0..10 {
                sleep(Duration::from_millis(900)).await;
                progress.touch();
            }
        };
        assert_eq!(progress.within(limit, upload).await, Some(()));
        assert_eq!(progress.within(limit, sleep(Duration::from_secs(2))).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn progress_does_not_extend_a_deadline() {
        let second = Duration::from_secs(1);
        let progress = Arc::new(Progress::default());
        let moving = async {
            loop {
                sleep(second / 2).await;
                progress.touch();
            }
        };
        assert_eq!(progress.with(ResponseTimeout::Deadline(second), moving).await, None::<()>);
        assert_eq!(progress.with(ResponseTimeout::Unlimited, sleep(second * 1000)).await, Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn first_end_is_the_earliest_expiry() {
        let second = Duration::from_secs(1);
        let progress = Progress::default();
        sleep(second).await;
        progress.touch();
        let first =
            |one, other| progress.earliest_deadline([one, other], second * 9).duration_since(progress.start);
        assert_eq!(first(ResponseTimeout::Unlimited, ResponseTimeout::Unlimited), second * 9);
        assert_eq!(
            first(ResponseTimeout::Idle(second * 4), ResponseTimeout::Deadline(second * 6)),
            second * 5
        );
        assert_eq!(first(ResponseTimeout::Unlimited, ResponseTimeout::Deadline(second * 3)), second * 3);
    }
}
