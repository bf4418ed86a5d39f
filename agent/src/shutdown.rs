//! The first phase of a shutdown, in which the agent serves until it is replaced or has nothing left to wait for.

use std::time::Duration;

use piko_tunnel::shutdown::StreamTracker;
use tokio_util::sync::CancellationToken;
use tracing::info;

/// The state of a shutdown, which all tunnels share.
#[derive(Default)]
pub(crate) struct Shutdown {
    pub(crate) streams: StreamTracker,
    /// Canceling this makes each tunnel report to its node that the agent is leaving.
    pub(crate) leaving: CancellationToken,
    /// This is canceled when a node reports that other agents serve every endpoint.
    pub(crate) replaced: CancellationToken,
}

impl Shutdown {
    /// Waits until the listeners should be unregistered, because other agents have taken over or no stream is left to
    /// wait for.
    pub(crate) async fn serve_as_last_resort(&self, grace: Duration) {
        let replaced = async {
            info!("shutting down: serving until open streams finish or another agent takes over");
            self.leaving.cancel();
            self.replaced.cancelled().await;
        };
        tokio::select! {
            biased;
            () = self.streams.wait_while_serving(grace) => {}
            () = replaced => {}
        }
    }

    /// Aborts the remaining streams once they are idle. With a replacement, waiting costs nothing, so they stay.
    pub(crate) async fn abort_idle(&self) {
        if self.replaced.is_cancelled() {
            return;
        }
        let abort_long_lived = async {
            self.streams.wait_until_idle().await;
            self.streams.abort_long_lived();
        };
        tokio::join!(abort_long_lived, self.streams.abandon_unanswered());
    }
}
