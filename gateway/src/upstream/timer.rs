//! Boxed timers. Tunnels are mostly idle, and inline timers would permanently enlarge each tunnel's future.

use std::time::Duration;

/// Sleeps on a heap-allocated timer.
pub(super) async fn sleep(time: Duration) {
    Box::pin(tokio::time::sleep(time)).await;
}
