//! Threads for slow plugin calls, and their CPU affinity.
//!
//! A plugin can compute without pause until its timeout, which would block every request on a worker thread. A long
//! call therefore moves to a slow thread that sleeps after each time slice. The ticker that ends those slices runs on
//! cores that slow threads may not use.

use std::cell::Cell;
use std::thread;
use std::time::Duration;

#[cfg(target_os = "linux")]
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::limits::SLICE;

thread_local! {
    /// Whether this thread runs slow calls.
    static SLOW: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread runs slow calls.
pub(crate) fn is_slow() -> bool {
    SLOW.get()
}

/// The CPU time that this thread has used.
#[cfg(unix)]
pub(crate) fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

/// The elapsed wall time, which stands in on platforms without a precise per-thread CPU clock.
#[cfg(not(unix))]
pub(crate) fn cpu_time() -> Duration {
    static START: std::sync::LazyLock<std::time::Instant> = std::sync::LazyLock::new(std::time::Instant::now);
    START.elapsed()
}

/// Sleeps after a time slice. This blocks the whole thread, so that its calls together use at most half a core.
pub(crate) fn sleep_slice() {
    thread::sleep(SLICE);
}

/// The number of slow threads: one for every two cores, and at least one.
pub(crate) fn slow_thread_count() -> usize {
    (thread::available_parallelism().map_or(1, usize::from) / 2).max(1)
}

/// Builds the runtime for slow calls, pinned to half of the cores.
pub(crate) fn slow_threads() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(slow_thread_count())
        .thread_name("plugin-slow")
        .on_thread_start(|| {
            pin_to(Half::Slow);
            SLOW.set(true);
        })
        .build()
}

/// The half of the cores that a thread is pinned to.
#[derive(Clone, Copy)]
pub(crate) enum Half {
    /// The cores of the slow threads.
    Slow,
    /// The cores of the ticker.
    Clock,
}

/// Pins the current thread so slow calls and their ticker never share a core. Linux lets a busy thread run for up to
/// one scheduler tick (4 ms) before a thread that woke on the same core.
#[cfg(target_os = "linux")]
pub(crate) fn pin_to(half: Half) {
    let Ok(allowed) = sched_getaffinity(None) else { return };
    let allowed: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|&cpu| allowed.is_set(cpu)).collect();
    let (slow, clock) = allowed.split_at(allowed.len() / 2);
    let half = match half {
        Half::Slow => slow,
        Half::Clock => clock,
    };
    // A single core cannot be split.
    if half.is_empty() {
        return;
    }

    let mut cpus = CpuSet::new();
    for &cpu in half {
        cpus.set(cpu);
    }
    // If pinning is not permitted, slow calls may delay others for longer.
    let _ = sched_setaffinity(None, &cpus);
}

/// Does nothing on other platforms. macOS does not support CPU affinity.
#[cfg(not(target_os = "linux"))]
pub(crate) fn pin_to(_: Half) {}

#[cfg(target_os = "linux")]
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn slow_threads_and_ticker_use_disjoint_cores() {
        let cores_of = |half| {
            let pinned = thread::spawn(move || {
                pin_to(half);
                sched_getaffinity(None).unwrap()
            });
            let pinned = pinned.join().unwrap();
            (0..CpuSet::MAX_CPU).filter(|&cpu| pinned.is_set(cpu)).collect::<Vec<_>>()
        };
        let slow = cores_of(Half::Slow);
        let clock = cores_of(Half::Clock);
        assert!(!slow.is_empty() && !clock.is_empty());
        if sched_getaffinity(None).unwrap().count() > 1 {
            assert!(slow.iter().all(|cpu| !clock.contains(cpu)), "{slow:?} {clock:?}");
        }
    }
}
