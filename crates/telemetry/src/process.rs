//! Process metrics, named as in the official Prometheus clients, and metrics of the runtimes that carry traffic.
//!
//! Values come from `/proc` and are zero without it. The `prometheus` crate's collector is not used: it counts CPU time
//! in whole seconds and adds four dependencies to every program that embeds an agent.

use std::fs::read_to_string;

use piko_net::fd_limit;
use piko_units::unix_time;
use prometheus::{Counter, IntGauge, IntGaugeVec, Registry};
use tokio::runtime::Handle;

use crate::metrics::{add, gauge, gauges};

/// Clock ticks per second in `/proc` (`USER_HZ`). The same on every Linux target that Rust supports.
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
    /// Registers the metrics.
    pub fn new(r: &Registry) -> ProcessMetrics {
        let started = gauge(r, "process_start_time_seconds", "Process start time, in Unix seconds");
        // systemd's `ProcSubset=pid` hides the boot time. Metrics are declared at startup, so the clock is close enough.
        let now = || unix_time().as_secs();
        started.set(value(started_at().unwrap_or_else(now)));
        ProcessMetrics {
            cpu: add(r, Counter::new("process_cpu_seconds_total", "CPU time used by the process")),
            memory: gauge(r, "process_resident_memory_bytes", "Resident memory of the process"),
            open: gauge(r, "process_open_fds", "Open file descriptors"),
            max_fds: gauge(r, "process_max_fds", "Maximum number of open file descriptors"),
            workers: gauge(r, "piko_runtime_workers", "Worker threads that carry traffic"),
            tasks: gauges(r, "piko_runtime_tasks", "Live tasks per runtime", &["runtime"]),
            queued: gauges(
                r,
                "piko_runtime_queued_tasks",
                "Tasks woken by other threads and waiting in the runtime's global queue",
                &["runtime"],
            ),
        }
    }

    /// Updates the metrics. `runtimes` are those that carry traffic, labeled by index.
    pub fn read<'r>(&self, runtimes: impl Iterator<Item = &'r Handle>) {
        let cpu = cpu_ticks().unwrap_or_default() as f64 / TICKS as f64;
        // A negative increment would panic.
        self.cpu.inc_by((cpu - self.cpu.get()).max(0.0));
        self.memory.set(memory().map_or(0, value));
        self.open.set(fd_limit::open().map_or(0, value));
        self.max_fds.set(fd_limit::limit().map_or(i64::MAX, value));
        let mut workers = 0;
        for (number, runtime) in runtimes.enumerate() {
            let number = number.to_string();
            let runtime = runtime.metrics();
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

/// User and system CPU time of all threads.
fn cpu_ticks() -> Option<u64> {
    Some(stat(14)? + stat(15)?)
}

/// Process start time, in Unix seconds.
fn started_at() -> Option<u64> {
    // The process's start time is relative to boot.
    Some(number("/proc/stat", "btime")? + stat(22)? / TICKS)
}

/// Resident memory in bytes.
fn memory() -> Option<u64> {
    Some(number("/proc/self/status", "VmRSS:")? * 1024)
}

/// A field of `/proc/self/stat`, by its number in proc_pid_stat(5).
fn stat(field: usize) -> Option<u64> {
    let text = read_to_string("/proc/self/stat").ok()?;
    // The second field is the program name in parentheses, which may contain spaces.
    let (_, from_third) = text.rsplit_once(')')?;
    from_third.split_whitespace().nth(field.checked_sub(3)?)?.parse().ok()
}

/// The number that follows `word` at the start of a line in `file`.
fn number(file: &str, word: &str) -> Option<u64> {
    let text = read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(word))?.split_whitespace().next()?.parse().ok()
}

#[cfg(target_os = "linux")]
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::time::{Duration, Instant};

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
        let now = unix_time().as_secs();
        let age = now.saturating_sub(started_at().unwrap());
        assert!(age < 3600, "it began {age} s ago");
    }
}
