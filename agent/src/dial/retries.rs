//! The one backoff that all of an agent's connections share while they try to resume, so that together they stay below
//! a load balancer's rate limit.

use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

const MIN_DELAY: Duration = Duration::from_millis(50);
/// The early part of an outage, during which a node that has seen a reset still waits for the session.
const EARLY: Duration = Duration::from_secs(10);
const MAX_EARLY_DELAY: Duration = Duration::from_millis(1_500);
/// The longest delay after that. Another tunnel's success or a change of the network ends a delay early.
const MAX_DELAY: Duration = Duration::from_secs(8);

pub(crate) struct Retries {
    /// The lock by which connections take turns to wait.
    turn: Mutex<()>,
    /// When a connection last went down.
    since: watch::Sender<Instant>,
}

impl Retries {
    pub(super) fn new() -> Retries {
        Retries { turn: Mutex::new(()), since: watch::Sender::new(Instant::now()) }
    }

    /// Starts again at the shortest delay.
    pub(crate) fn reset(&self) {
        self.since.send_replace(Instant::now());
    }

    /// Waits until the caller may retry. The delay is up to half the outage so far. Cancel safe.
    pub(crate) async fn wait(&self) {
        let _turn = self.turn.lock().await;
        let mut since = self.since.subscribe();
        let outage = since.borrow_and_update().elapsed();
        let max_delay = if outage < EARLY { MAX_EARLY_DELAY } else { MAX_DELAY };
        let delay = (outage / 2).clamp(MIN_DELAY, max_delay);
        let _ = timeout(delay.mul_f32(rand::random_range(0.5..1.0)), since.changed()).await;
    }
}
