//! Stall detection. Each runtime runs a heartbeat task, and a watchdog on another thread monitors them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{error, info};

/// Heartbeat interval, well below any stall threshold.
const INTERVAL: Duration = Duration::from_millis(250);
/// A thread without a heartbeat for this long is stalled, and `/ready` and `/health` fail.
pub(crate) const STALL_THRESHOLD: Duration = Duration::from_secs(2);

/// The heartbeat of one runtime. A spinning task or a blocking call stops it.
pub struct Heartbeat {
    name: String,
    start: Instant,
    /// Milliseconds from `start` to the last beat.
    last: AtomicU64,
}

impl Heartbeat {
    /// Creates a heartbeat. Spawn [`Heartbeat::beat`] to keep it going.
    pub fn new(name: impl Into<String>) -> Arc<Heartbeat> {
        Arc::new(Heartbeat { name: name.into(), start: Instant::now(), last: AtomicU64::new(0) })
    }

    /// The thread name used in logs.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the task to spawn on the monitored runtime. It runs until the runtime stops.
    pub async fn beat(self: Arc<Self>) {
        loop {
            self.last.store(self.now(), Relaxed);
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Returns whether the last beat is older than `limit`.
    pub fn late(&self, limit: Duration) -> bool {
        let silent = self.now().saturating_sub(self.last());
        u128::from(silent) > limit.as_millis()
    }

    fn last(&self) -> u64 {
        self.last.load(Relaxed)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// Monitors the heartbeats of a node's threads.
pub(crate) struct Watchdog {
    heartbeats: Vec<Arc<Heartbeat>>,
    /// For each heartbeat, the time at which its stall was detected, or `None` while it is not stalled.
    stuck: Mutex<Vec<Option<Instant>>>,
}

impl Watchdog {
    /// Creates a watchdog. Spawn [`Watchdog::watch`] to start monitoring.
    pub(crate) fn new(heartbeats: Vec<Arc<Heartbeat>>) -> Arc<Watchdog> {
        let stuck = Mutex::new(vec![None; heartbeats.len()]);
        Arc::new(Watchdog { heartbeats, stuck })
    }

    /// The names of the stalled threads.
    pub(crate) fn stuck(&self) -> Vec<&str> {
        let stuck = self.stuck.lock();
        let named = self.heartbeats.iter().zip(stuck.iter()).filter(|(_, since)| since.is_some());
        named.map(|(heart, _)| heart.name()).collect()
    }

    /// Polls the heartbeats forever and logs state changes.
    ///
    /// It counts polls without a new beat instead of elapsed time, so that a suspended machine or a stopped process
    /// does not look like a stall.
    pub(crate) async fn watch(self: Arc<Self>) {
        let mut seen: Vec<_> = self.heartbeats.iter().map(|heart| (heart.last(), 0)).collect();
        let max_missed = (STALL_THRESHOLD.as_millis() / INTERVAL.as_millis()) as u32;
        loop {
            tokio::time::sleep(INTERVAL).await;
            for (index, heartbeat) in self.heartbeats.iter().enumerate() {
                let (last_beat, missed) = &mut seen[index];
                let beat = heartbeat.last();
                *missed = if beat == *last_beat { *missed + 1 } else { 0 };
                *last_beat = beat;
                if *missed >= max_missed {
                    self.mark_stalled(index);
                } else {
                    self.mark_running(index);
                }
            }
        }
    }

    fn mark_stalled(&self, index: usize) {
        let mut stuck = self.stuck.lock();
        if stuck[index].is_some() {
            return;
        }
        stuck[index] = Some(Instant::now());
        drop(stuck);
        error!(thread = self.heartbeats[index].name(), "thread stalled: a task is not yielding");
    }

    fn mark_running(&self, index: usize) {
        let stalled_since = self.stuck.lock()[index].take();
        if let Some(since) = stalled_since {
            info!(thread = self.heartbeats[index].name(), after = ?since.elapsed(), "thread recovered");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn blocked_runtime_is_late_and_idle_one_is_not() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build();
        let runtime = runtime.unwrap();
        let heart = Heartbeat::new("one");
        runtime.spawn(heart.clone().beat());
        let soon = Duration::from_secs(30);
        assert!(!heart.late(soon));
        let (go, stop) = std::sync::mpsc::channel::<()>();
        // Blocks the only thread, like a task that never yields.
        runtime.spawn(async move { stop.recv() });
        let since = Instant::now();
        while !heart.late(Duration::from_millis(500)) {
            assert!(since.elapsed() < soon, "stall not detected");
            std::thread::sleep(Duration::from_millis(10));
        }
        drop(go);
        while heart.late(Duration::from_millis(500)) {
            assert!(since.elapsed() < soon, "recovery not detected");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}
