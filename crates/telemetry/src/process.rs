//! What the process takes of its machine, under the names that Prometheus' own clients have for it, and what the runtimes
//! have to do that carry its traffic.
//!
//! It is read from `/proc`: a system without one shows zeros. The `prometheus` crate has a collector that counts whole
//! seconds of CPU, and brings four packages to every program that embeds an agent.

use std::fs::read_to_string;
use std::time::UNIX_EPOCH;

use piko_net::fd_limit;
use prometheus::{Counter, IntGauge, IntGaugeVec, Registry};
use tokio::runtime::Handle;

use crate::metrics::{add, gauge, gauges};

/// Ticks a second in `/proc` (`USER_HZ`), the same on every Linux that Rust compiles for.
const TICKS: u64 = 100;

/// The metrics of a process and its runtimes.
#[derive(Debug)]
pub struct ProcessMetrics {
    cpu: Counter,
    memory: IntGauge,
    open: IntGauge,
    max_fds: IntGauge,
    workers: IntGauge,
    tasks: IntGaugeVec,
    queued: IntGaugeVec,
}

impl ProcessMetrics {
    /// Declares them.
    pub fn new(r: &Registry) -> ProcessMetrics {
        let started = gauge(r, "process_start_time_seconds", "When the process began, in seconds since 1970");
        // systemd's `ProcSubset=pid` hides the boot time. Metrics are declared at startup, so the clock is close enough.
        let now = || UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        started.set(value(started_at().unwrap_or_else(now)));
        ProcessMetrics {
            cpu: add(r, Counter::new("process_cpu_seconds_total", "CPU time that the process has used")),
            memory: gauge(r, "process_resident_memory_bytes", "Memory of the process that is in RAM"),
            open: gauge(r, "process_open_fds", "Descriptors that the process has open"),
            max_fds: gauge(r, "process_max_fds", "Descriptors that it may have open"),
            workers: gauge(r, "piko_runtime_workers", "Threads that carry traffic"),
            tasks: gauges(r, "piko_runtime_tasks", "Tasks of a runtime that have not ended", &["runtime"]),
            queued: gauges(
                r,
                "piko_runtime_queued_tasks",
                "Tasks of a runtime that other threads have woken, and that wait for their turn",
                &["runtime"],
            ),
        }
    }

    /// Sets them as they are. `runtimes`: those that carry traffic, in their order.
    pub fn read<'r>(&self, runtimes: impl Iterator<Item = &'r Handle>) {
        let cpu = cpu_ticks().unwrap_or_default() as f64 / TICKS as f64;
        // A counter that is told to fall panics.
        self.cpu.inc_by((cpu - self.cpu.get()).max(0.0));
        self.memory.set(memory().map_or(0, value));
        self.open.set(fd_limit::open().map_or(0, value));
        // Without a limit, none is reached.
        self.max_fds.set(fd_limit::limit().map_or(i64::MAX, value));
        let mut workers = 0;
        for (number, runtime) in runtimes.enumerate() {
            let (number, runtime) = (number.to_string(), runtime.metrics());
            workers += runtime.num_workers();
            self.tasks.with_label_values(&[&number]).set(runtime.num_alive_tasks() as i64);
            self.queued.with_label_values(&[&number]).set(runtime.global_queue_depth() as i64);
        }
        self.workers.set(workers as i64);
    }
}

fn value(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// CPU time that all threads have used, in programs and in the kernel.
fn cpu_ticks() -> Option<u64> {
    Some(stat(14)? + stat(15)?)
}

/// Seconds since 1970.
fn started_at() -> Option<u64> {
    // That of the process counts from the machine's start.
    Some(number("/proc/stat", "btime")? + stat(22)? / TICKS)
}

/// Bytes.
fn memory() -> Option<u64> {
    Some(number("/proc/self/status", "VmRSS:")? * 1024)
}

/// A field of `/proc/self/stat`, by its number in proc_pid_stat(5).
fn stat(field: usize) -> Option<u64> {
    let text = read_to_string("/proc/self/stat").ok()?;
    // The second one is the program's name in parentheses, which may have spaces.
    let (_, from_third) = text.rsplit_once(')')?;
    from_third.split_whitespace().nth(field.checked_sub(3)?)?.parse().ok()
}

/// The number behind a word that a line of the file begins with.
fn number(file: &str, word: &str) -> Option<u64> {
    let text = read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(word))?.split_whitespace().next()?.parse().ok()
}

#[cfg(target_os = "linux")]
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::time::{Duration, Instant, SystemTime};

    use super::*;

    #[test]
    fn cpu_time_and_memory_are_measured() {
        let before = cpu_ticks().unwrap();
        let busy = Instant::now();
        while cpu_ticks().unwrap() < before + 5 {
            assert!(busy.elapsed() < Duration::from_secs(30), "no CPU time is counted");
        }
        let held = vec![1_u8; 64 << 20];
        assert!(memory().unwrap() > held.len() as u64);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let age = now.saturating_sub(started_at().unwrap());
        assert!(age < 3600, "it began {age} s ago");
    }
}
