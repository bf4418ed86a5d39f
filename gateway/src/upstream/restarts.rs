//! The agents that have just started. Nobody will resume the suspended tunnels of their previous processes.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A start may precede the suspension of the old tunnel by a PING's interval and timeout.
const RETENTION: Duration = Duration::from_secs(30);
/// Beyond this a start is ignored, and the old tunnel times out.
const CAPACITY: usize = 4_096;

/// The last start of each instance, and the key of its agent ID.
#[derive(Default)]
pub(super) struct Restarts(Mutex<HashMap<[u8; 16], (Instant, u32)>>);

impl Restarts {
    pub(super) fn record(&self, instance: [u8; 16], agent: u32) {
        let (mut all, now) = (self.0.lock(), Instant::now());
        if all.len() >= CAPACITY {
            all.retain(|_, (at, _)| now - *at < RETENTION);
        }
        if all.len() < CAPACITY {
            all.insert(instance, (now, agent));
        }
    }

    /// Whether another process has recently taken over the instance.
    pub(super) fn has_replaced(&self, instance: [u8; 16], agent: u32) -> bool {
        self.0.lock().get(&instance).is_some_and(|(at, other)| *other != agent && at.elapsed() < RETENTION)
    }
}
