//! The move of transfers from a bulk lane that cannot fill the line to others.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::{BulkLane, BulkLanes, LANE_TIMEOUT, SAMPLE_INTERVAL};
use crate::flow::lane_demand::{CongestionControl, LaneDemand, MAX_DELAY, Sample};
use crate::flow::transfer::Direction;
use crate::limits::MAX_BULK_LANES;
use crate::session::node::Opener;

/// A lane with several active transfers.
struct SharedLane {
    transfers: usize,
    /// The lanes that are free or could still be opened.
    spare_lanes: usize,
    sender: CongestionControl,
}

impl BulkLanes {
    /// Passes some of the lane's transfers on to other lanes whenever that would add throughput.
    pub async fn split_when_saturated(&self, lane: &BulkLane, tunnel: &Opener) -> Infallible {
        if lane.opener.ends().can_move_again {
            loop {
                lane.opener.windows().transferring.notified().await;
                Box::pin(self.watch_lane(lane, tunnel)).await;
            }
        }
        std::future::pending().await
    }

    /// Samples the lane until it is no longer shared, or until one attempt to split it is over.
    async fn watch_lane(&self, lane: &BulkLane, tunnel: &Opener) {
        let mut demand = LaneDemand::default();
        let (shared, factor) = loop {
            let Some(shared) = self.describe_if_shared(lane) else {
                return sleep(SAMPLE_INTERVAL).await;
            };
            let sample = sample_lane(&lane.opener, tunnel, shared.sender).await;
            if let Some(factor) = demand.split_factor(sample) {
                break (shared, factor);
            }
        };

        let per_lane = shared.transfers.div_ceil(factor.min(shared.spare_lanes + 1));
        let deadline = Instant::now() + LANE_TIMEOUT;
        while !self.try_split(lane, per_lane) && Instant::now() < deadline {
            sleep(SAMPLE_INTERVAL / 2).await;
        }
        if let Some(lane) = self.lanes.lock().iter_mut().find(|other| other.is(lane)) {
            lane.missing_lanes = 0;
        }
    }

    /// Describes the lane if it has several transfers, and there is room for some of them elsewhere.
    fn describe_if_shared(&self, lane: &BulkLane) -> Option<SharedLane> {
        let lanes = self.lanes.lock();
        let transfers = lanes.iter().find(|other| other.is(lane))?.active_transfers();
        if transfers.len() < 2 {
            return None;
        }
        let spare_lanes = MAX_BULK_LANES - lanes.iter().filter(|other| !other.is_free()).count();
        if spare_lanes == 0 {
            return None;
        }

        let ends = lane.opener.ends();
        let mut senders = transfers.iter().map(|transfer| match transfer.key.direction {
            Direction::Send => ends.local,
            Direction::Receive => ends.remote,
        });
        let is_bbr = senders.all(|sender| sender == CongestionControl::Bbr);
        let sender = if is_bbr { CongestionControl::Bbr } else { CongestionControl::LossBased };
        Some(SharedLane { transfers: transfers.len(), spare_lanes, sender })
    }

    /// Moves the lane's transfers to free lanes until each has `per_lane`. Returns false if it has had to request
    /// lanes.
    fn try_split(&self, lane: &BulkLane, per_lane: usize) -> bool {
        let mut lanes = self.lanes.lock();
        let Some(source) = lanes.iter().position(|other| other.is(lane)) else { return true };
        let mut leaving = lanes[source].active_transfers();
        let excess = leaving.len().saturating_sub(per_lane);
        leaving.retain(|transfer| transfer.can_leave(lane.opener.windows()));
        leaving.truncate(excess);
        for free in lanes.iter_mut().filter(|other| other.is_free()) {
            free.admit(leaving.split_off(leaving.len().saturating_sub(per_lane)));
        }

        lanes[source].missing_lanes = leaving.len().div_ceil(per_lane);
        if leaving.is_empty() {
            return true;
        }
        let missing: usize = lanes.iter().map(|other| other.missing_lanes).sum();
        self.request(lanes.len() + missing);
        false
    }
}

/// Measures a shared lane and its line for at least [`SAMPLE_INTERVAL`].
async fn sample_lane(lane: &Opener, tunnel: &Opener, sender: CongestionControl) -> Sample {
    let line = tunnel.windows().line();
    let mut min_rtt = line.min_rtt();
    if line.has_resumed() {
        // The tunnel's shortest round trip may be from another network.
        min_rtt = min_rtt.max(lane.windows().line().min_rtt());
    }
    let bytes = || lane.windows().own_bytes().iter().sum::<u64>();
    let bytes_before = bytes();
    let start = Instant::now();
    let (line_delay, lane_delay, ()) =
        tokio::join!(ping_delay(tunnel, min_rtt), ping_delay(lane, min_rtt), sleep(SAMPLE_INTERVAL));
    let in_flight = (bytes() - bytes_before) as f64 * min_rtt.div_duration_f64(start.elapsed());
    Sample { sender, min_rtt, line_delay, lane_delay, in_flight: in_flight as u64 }
}

/// Returns by how much a PING exceeds `min_rtt`. It stops waiting at the longest delay that matters.
async fn ping_delay(connection: &Opener, min_rtt: Duration) -> Duration {
    // A connection has one PING at a time, so this one may have to wait for another.
    let acknowledged = timeout(2 * (min_rtt + MAX_DELAY), connection.windows().line().queueing_delay()).await;
    match (acknowledged, connection.round_trip()) {
        (Ok(_), Some(round_trip)) => round_trip.saturating_sub(min_rtt),
        _ => Duration::MAX,
    }
}
