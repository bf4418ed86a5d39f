//! The lifecycle of an additional lane of a tunnel or peer link.

use std::time::Duration;

use piko_tunnel::SessionError;
use piko_tunnel::control::ControlStream;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::target::LaneGuard;

/// How long a lane may outlive its tunnel or link, so that a graceful shutdown can finish the lane's streams.
const LINGER: Duration = Duration::from_secs(300);

/// Serves a lane until its connection ends. `driver` performs the I/O, `parent_closed` signals that the tunnel or link
/// has ended, and `abort` closes the lane immediately.
pub(crate) async fn serve(
    lane: LaneGuard,
    driver: impl Future<Output = SessionError>,
    control: ControlStream,
    parent_closed: &CancellationToken,
    abort: &CancellationToken,
) {
    let linger_expired = async {
        parent_closed.cancelled().await;
        sleep(LINGER).await;
    };
    tokio::select! {
        ended = driver => debug!(reason = %ended, "lane closed"),
        () = drain(control, lane) => {}
        () = linger_expired => {}
        () = abort.cancelled() => {}
    }
}

/// Waits for the end of the lane's control stream, which carries no messages. Its end means that the remote side
/// accepts no more streams on this lane.
async fn drain(control: ControlStream, lane: LaneGuard) {
    let (mut sender, mut receiver) = control.split();
    while let Ok(Some(_)) = receiver.recv().await {}
    // Unregister first: no request may start on the lane after the acknowledgment.
    drop(lane);
    sender.finish();
    std::future::pending().await
}
