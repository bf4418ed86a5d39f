//! The log of a run on the simulated clock, and its first violation of a rule.

use std::sync::OnceLock;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing_subscriber::fmt::format::Writer;

const SHORT_TRACE: usize = 40;

static START: OnceLock<Instant> = OnceLock::new();
static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());
/// With the number of lines before it.
static VIOLATION: OnceLock<(String, usize)> = OnceLock::new();

struct Lines;

impl std::io::Write for Lines {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        LINES.lock().push(String::from_utf8_lossy(line).into());
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Seconds since the start of the run.
pub(crate) fn now() -> f64 {
    START.get_or_init(Instant::now).elapsed().as_secs_f64()
}

pub(crate) async fn sleep(seconds: f64) {
    tokio::time::sleep(std::time::Duration::from_secs_f64(seconds)).await;
}

pub(crate) fn start() {
    let default =
        "tunnels=info,piko_agent::supervisor=info,piko_agent::tunnel=info,piko_gateway::upstream=info";
    let timer: fn(&mut Writer<'_>) -> std::fmt::Result = |line| write!(line, "{:7.3}", now());
    let subscriber =
        tracing_subscriber::fmt().with_env_filter(std::env::var("TUNNEL_LOG").unwrap_or(default.into()));
    subscriber.with_timer(timer).with_ansi(false).with_level(false).with_writer(|| Lines).init();
}

/// Records a violation unless the rule `holds`.
pub(crate) fn check(rule: u8, holds: bool, otherwise: std::fmt::Arguments<'_>) {
    if !holds {
        VIOLATION.get_or_init(|| (format!("rule {rule} at {:.3} s: {otherwise}", now()), LINES.lock().len()));
    }
}

/// The violation, and the lines that lead to it.
pub(crate) fn finish() -> (Option<String>, String) {
    let lines = LINES.lock();
    let (violation, end) = VIOLATION.get().cloned().unzip();
    let end = end.unwrap_or(lines.len());
    let start = if std::env::var("TUNNEL_LOG").is_ok() { 0 } else { end.saturating_sub(SHORT_TRACE) };
    (violation, lines[start..end].concat())
}
