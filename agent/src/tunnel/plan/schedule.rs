//! The schedule of dials. [`Plan::next_dial`] derives the time of the next one from the tunnels' states and the recent
//! failures, and no event sets it.

use std::time::Duration;

use piko_units::Backoff;
use tokio::time::Instant;

use super::Plan;
use super::search::{Cause, Failure, MAX_ATTEMPTS, RECONNECT_BACKOFF, RESUME_HEAD_START};
use super::tunnel::{PlannedTunnel, Resumption, State};

/// The delays between rounds of [`MAX_ATTEMPTS`]. Each round costs about 15 kB, and the agent's URL may never lead to
/// another node.
pub(super) const SEARCH_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(30), Duration::from_secs(6 * 3600));
/// The minimum time between rounds while no other node is known. The search goes on because a node outside the cluster
/// may share the URL.
const BLIND_SEARCH_INTERVAL: Duration = Duration::from_secs(3600);
/// Agents spread their search for a node that has joined over this time.
const JOIN_JITTER: Duration = Duration::from_secs(5);

/// For this long after the loss of the last tunnel, which covers a reboot, no delay exceeds [`OUTAGE_RETRY`].
const OUTAGE_PERIOD: Duration = Duration::from_secs(120);
const OUTAGE_RETRY: Duration = Duration::from_secs(2);
/// The longest delay during a restart, or behind a connection limit. A node that starts holds its clients for twice as
/// long by default.
const FAST_RETRY: Duration = Duration::from_millis(500);

/// The head start of a resumption while many replaced tunnels are still open.
const LONG_HEAD_START: Duration = Duration::from_secs(3);

impl Plan {
    /// Returns when to dial next, or `None` if no dial is wanted.
    pub(super) fn next_dial(&self) -> Option<Instant> {
        if self.is_dialing || self.open() >= self.wanted {
            return None;
        }
        let after_failures = match self.search.last_failure {
            None => self.search.started_at + self.first_delay(),
            // The dial has spent its delay waiting.
            Some((Failure::NoPermit, at)) => at,
            Some((Failure::NoNewNode, at)) => at + self.retry_delay(at),
        };
        let head_starts = self.tunnels.iter().filter_map(|tunnel| self.head_start_end(tunnel));
        Some(head_starts.chain(self.flapping.until).fold(after_failures, Instant::max))
    }

    /// Returns the number of failed attempts in this round. Without an open tunnel, the first round never ends.
    pub(super) fn attempts(&self) -> u32 {
        if self.open() > 0 { self.search.failures % MAX_ATTEMPTS } else { self.search.failures }
    }

    fn first_delay(&self) -> Duration {
        match self.search.cause {
            Cause::NodeJoined => JOIN_JITTER.mul_f64(self.search.jitter),
            Cause::TunnelChanged => Duration::ZERO,
        }
    }

    fn retry_delay(&self, failed_at: Instant) -> Duration {
        let Some(retries) = self.attempts().checked_sub(1) else { return self.delay_between_rounds() };
        // The next dial may go to the draining node itself, and the tunnel's token may be about to expire.
        if self.search.failures == MAX_ATTEMPTS && self.depends_on_draining() {
            return Duration::ZERO;
        }
        let mut delay = RECONNECT_BACKOFF.delay(retries);
        if self.limited_since.is_some() || self.expects_restart(failed_at) {
            delay = delay.min(FAST_RETRY);
        } else if failed_at < self.search.started_at + OUTAGE_PERIOD {
            delay = delay.min(OUTAGE_RETRY);
        }
        delay.mul_f64(self.search.jitter)
    }

    fn delay_between_rounds(&self) -> Duration {
        let delay = SEARCH_BACKOFF.delay(self.search.failures / MAX_ATTEMPTS - 1);
        let has_all_nodes = self.cluster_size.is_some_and(|nodes| nodes.max(self.max_open) <= self.open());
        if has_all_nodes { delay.max(BLIND_SEARCH_INTERVAL) } else { delay }
    }

    /// Returns until when a suspended tunnel may be resumed before a replacement is dialed. In a cluster its
    /// replacement is usually dialed at once, in case its node is dead.
    fn head_start_end(&self, tunnel: &PlannedTunnel) -> Option<Instant> {
        let suspension = tunnel.suspension?;
        if tunnel.state != State::Wanted
            || matches!(suspension.resumption, Resumption::Unsupported | Resumption::Refused)
        {
            None
        } else if self.has_many_replaced() {
            Some(suspension.since + LONG_HEAD_START)
        } else if self.is_cluster_of_one() {
            Some(suspension.since + RESUME_HEAD_START)
        } else {
            None
        }
    }
}
