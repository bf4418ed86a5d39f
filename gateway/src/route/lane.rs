//! One lane of a tunnel or of a peer link, from the first request that may take it to its end.

use std::time::Duration;

use piko_tunnel::SessionError;
use piko_tunnel::control::ControlStream;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::target::LaneGuard;

/// How long lanes outlive the tunnel or the link they belong to: an end that leaves well finishes what is on them.
const LINGER: Duration = Duration::from_secs(300);

/// Serves a lane until its connection ends. `driving` moves its bytes. `over`: what it belongs to has ended. `cut`: ends
/// it at once.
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
        ended = driver => debug!(reason = %ended, "a lane ended"),
        () = drain(control, lane) => {}
        () = linger_expired => {}
        () = abort.cancelled() => {}
    }
}

/// Nothing is said on a lane's control stream. Its end means that the other side takes no more streams here.
async fn drain(control: ControlStream, lane: LaneGuard) {
    let (mut sender, mut receiver) = control.split();
    while let Ok(Some(_)) = receiver.recv().await {}
    // Before the other side is told: no request may begin on the lane after that.
    drop(lane);
    sender.finish();
    std::future::pending().await
}
