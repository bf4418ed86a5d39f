//! The lifecycle of an additional lane of a tunnel or peer link.

use std::time::Duration;

use piko_tunnel::SessionError;
use piko_tunnel::control::ControlStream;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::target::{LaneGuard, LaneKind};

/// An unused lane closes after one to two times this long, since it costs memory and PINGs.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// A lane that moves fewer bytes than this in [`IDLE_TIMEOUT`] carries only PINGs.
const IDLE_BYTES: u64 = 2 << 10;

/// Serves a lane until its connection ends, which may be after its tunnel or link has. `driver` performs the I/O, and
/// `abort` closes the lane immediately.
pub(crate) async fn serve(
    lane: LaneGuard,
    driver: impl Future<Output = SessionError>,
    control: ControlStream,
    abort: &CancellationToken,
) {
    tokio::select! {
        ended = driver => debug!(reason = %ended, "lane closed"),
        () = Box::pin(until_unused(lane, control)) => {}
        () = abort.cancelled() => {}
    }
}

/// Waits until the lane is idle or the remote side ends it, then unregisters the lane and lets its streams finish.
async fn until_unused(lane: LaneGuard, control: ControlStream) {
    let (mut sender, mut receiver) = control.split();
    let target = lane.target.clone();
    let transport = lane.transport.clone();
    let is_worker = matches!(lane.kind, LaneKind::Worker(_));

    let may_have_streams = tokio::select! {
        // The control stream carries no messages. Its end means that the remote side accepts no more streams.
        () = async { while let Ok(Some(_)) = receiver.recv().await {} } => true,
        () = idle(&lane) => is_worker,
        never = lane.balance_transfers() => match never {},
    };

    // Unregister first: no request may start on the lane after the acknowledgment.
    drop(lane);
    sender.finish();
    if may_have_streams {
        target.idle().await;
        // The ends of the last streams may still be queued.
        sleep(IDLE_TIMEOUT).await;
    }
    transport.line().queueing_delay().await;
}

/// Waits until the lane has been unused for [`IDLE_TIMEOUT`]. A bulk lane takes no more transfers from then on.
async fn idle(lane: &LaneGuard) {
    let bytes = || lane.transport.opener().windows().own_bytes().iter().sum::<u64>();
    let is_unused = || match &lane.kind {
        LaneKind::Worker(_) => lane.target.inflight() == 0,
        LaneKind::Bulk(bulk) => lane.target.bulk.remove_if_unused(bulk),
    };
    loop {
        let before = bytes();
        sleep(IDLE_TIMEOUT).await;
        if bytes() - before < IDLE_BYTES && is_unused() {
            return;
        }
    }
}
