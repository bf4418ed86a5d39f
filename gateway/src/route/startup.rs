//! The first moments of a node that starts alone. Its agents have yet to reconnect, so a host may seem unknown, or lead
//! to a wildcard or a standby, only because the right agent is a little later than the others.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The longest time that a client is held. Running agents dial at least every 2 s during a restart, so a longer hold
/// would only delay the clients of those that are back.
const MAX_HOLD: Duration = Duration::from_secs(3);

/// The period of `proxy.endpoint_grace` that begins when the ports open.
pub(crate) struct StartupGrace {
    grace: Duration,
    /// The start of the period. It stays unset on a node that has joined others, whose table is complete.
    started_at: OnceLock<Instant>,
}

impl StartupGrace {
    pub(super) fn new(grace: Duration) -> StartupGrace {
        StartupGrace { grace, started_at: OnceLock::new() }
    }

    /// Starts the period. Only the first call counts.
    pub(crate) fn start(&self) {
        self.started_at.get_or_init(Instant::now);
    }

    /// Returns whether a client that arrives now has to wait.
    pub(crate) fn is_holding(&self) -> bool {
        self.end_of_hold().is_some()
    }

    /// Holds a new client, before its host or port is looked up. Returns whether it had to wait.
    pub(crate) async fn hold(&self) -> bool {
        let Some(end) = self.end_of_hold() else { return false };
        // The box keeps the timer out of the future of every connection.
        Box::pin(sleep_until(end)).await;
        true
    }

    /// Returns when the hold ends, or `None` if it is not in progress.
    fn end_of_hold(&self) -> Option<Instant> {
        let end = *self.started_at.get()? + self.grace.min(MAX_HOLD);
        if Instant::now() < end { Some(end) } else { None }
    }

    /// Returns whether any endpoint may still get its first upstream.
    pub(super) fn is_active(&self) -> bool {
        self.started_at.get().is_some_and(|at| at.elapsed() < self.grace)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    async fn held_for(startup: &StartupGrace) -> Duration {
        let began = Instant::now();
        startup.hold().await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn the_hold_counts_from_the_start_and_is_bounded() {
        for (grace, arrival, held) in [(0, 0, 0), (2, 0, 2), (2, 1, 1), (2, 5, 0), (60, 1, 2)] {
            let startup = StartupGrace::new(grace * SECOND);
            assert_eq!(held_for(&startup).await, Duration::ZERO, "a node that has joined others");
            startup.start();
            sleep(arrival * SECOND).await;
            assert_eq!(held_for(&startup).await, held * SECOND);
            assert_eq!(startup.is_active(), grace == 60);
        }
    }
}
