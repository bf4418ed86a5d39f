//! The pacing of agents' handshakes. The agents of a lost node arrive all at once, and a worker that started all their
//! handshakes would finish none before its timeout.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The handshakes that a worker starts before it returns to its other tasks.
const BATCH: usize = 8;
/// How long a handshake may wait to start. This is half of an agent's timeout, so that the agent is still waiting when
/// its handshake completes.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

thread_local! {
    /// Each worker has its own permits, so that a stalled worker does not block the others.
    static PERMITS: Arc<Semaphore> = Arc::new(Semaphore::new(BATCH));
}

/// Waits until this worker may start another handshake, and returns false if it is too late for that. No permit is held
/// during I/O, so a slow peer delays no other.
pub(crate) async fn wait_for_turn(accepted_at: Instant) -> bool {
    let _permit = PERMITS.with(Arc::clone).acquire_owned().await;
    // This includes the time in the runtime's own queue, before the task first ran.
    if accepted_at.elapsed() > QUEUE_TIMEOUT {
        return false;
    }
    tokio::task::yield_now().await;
    true
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use tokio::task::{JoinSet, yield_now};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn handshakes_in_progress_precede_new_ones() {
        const ROUND_TRIPS: usize = 4;
        let in_progress = Arc::new(AtomicUsize::new(0));
        let mut handshakes = JoinSet::new();
        for _ in 0..1_000 {
            let in_progress = in_progress.clone();
            handshakes.spawn(async move {
                assert!(wait_for_turn(Instant::now()).await);
                in_progress.fetch_add(1, Relaxed);
                for _ in 0..ROUND_TRIPS {
                    yield_now().await;
                }
                in_progress.fetch_sub(1, Relaxed)
            });
        }
        let peak = handshakes.join_all().await.into_iter().max().unwrap();
        assert!(peak <= BATCH * (ROUND_TRIPS + 1), "{peak} at once");
    }

    #[tokio::test(start_paused = true)]
    async fn a_handshake_that_cannot_start_in_time_is_shed() {
        let accepted_at = Instant::now();
        tokio::time::sleep(2 * QUEUE_TIMEOUT).await;
        assert!(!wait_for_turn(accepted_at).await);
    }
}
