//! Log rate limit for plugins. Clients control how often a plugin runs, and would otherwise control log volume.

use std::time::Duration;

use parking_lot::Mutex;
use prometheus::IntCounter;
use tokio::time::Instant;
use tracing::warn;

/// Maximum message length in bytes. Longer messages are truncated.
const MAX_MESSAGE: usize = 4 << 10;
/// Maximum lines per [`WINDOW`]: enough for debugging a plugin, and at most 400 KiB per second.
const MAX_LINES: u32 = 100;
/// The rate limit window.
const WINDOW: Duration = Duration::from_secs(1);

/// One plugin's log rate limiter. It belongs to the plugin's name, so a reload does not reset it.
pub(crate) struct LogLimiter {
    window: Mutex<Window>,
    dropped: IntCounter,
}

struct Window {
    began: Instant,
    lines: u32,
}

/// The rate limit decision for one line.
#[derive(Debug, PartialEq, Eq)]
enum Line {
    Written,
    /// The first line dropped in its window, which triggers a warning.
    FirstDropped,
    Dropped,
}

impl LogLimiter {
    pub(crate) fn new(dropped: IntCounter) -> Self {
        LogLimiter { window: Mutex::new(Window { began: Instant::now(), lines: 0 }), dropped }
    }

    /// The number of lines dropped since the node started.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.get()
    }

    /// Whether a line may be written. Logs a warning for the first dropped line of a window.
    pub(crate) fn may_log(&self, plugin: &str) -> bool {
        let line = self.count();
        if line == Line::FirstDropped {
            let dropped = self.dropped();
            warn!(plugin, dropped, "more than {MAX_LINES} log lines in a second: dropping the rest");
        }
        line == Line::Written
    }

    fn count(&self) -> Line {
        let mut window = self.window.lock();
        if window.began.elapsed() >= WINDOW {
            *window = Window { began: Instant::now(), lines: 0 };
        }
        window.lines = window.lines.saturating_add(1);
        if window.lines <= MAX_LINES {
            return Line::Written;
        }
        self.dropped.inc();
        if window.lines == MAX_LINES + 1 { Line::FirstDropped } else { Line::Dropped }
    }
}

/// Truncates a plugin's message for the log.
pub(crate) fn truncate(message: &str) -> &str {
    &message[..message.floor_char_boundary(MAX_MESSAGE)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lines_above_the_limit_are_dropped_and_counted() {
        let lines = LogLimiter::new(IntCounter::new("dropped", "lines").expect("a metric"));
        let burst = |n: u32| (0..n).map(|_| lines.count()).collect::<Vec<_>>();
        let first = burst(1000);
        assert!(first[..100].iter().all(|line| *line == Line::Written));
        assert_eq!(first[100], Line::FirstDropped, "warns once per window");
        assert!(first[101..].iter().all(|line| *line == Line::Dropped));
        assert_eq!(lines.dropped(), 900);
        tokio::time::advance(WINDOW).await;
        assert!(burst(100).iter().all(|line| *line == Line::Written), "the limit resets each second");
        assert_eq!(lines.dropped(), 900);
    }
}
