//! The preference for near agents. Those behind a far peer link get requests only while the nearer ones are busy.
//!
//! Priority, health and affinity are decided first. A local tunnel always counts as near.

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::p2c::Candidate;
use super::target::Target;
use super::weight::AGENT;

/// A link is far if its shortest round trip exceeds this. Zones of one region are a few milliseconds apart.
const FAR_ROUND_TRIP: Duration = Duration::from_millis(20);
/// With this many requests in flight on each near agent, far ones share the traffic.
const SPILLOVER_LOAD: u64 = 8;
/// The number of PINGs that a link gets at once if it seems far, since its handshake may have met a busy node.
const SAMPLES: usize = 5;

/// Marks a link as far until a round trip proves that it is near. Never returns.
pub(crate) async fn measure(link: &Target) -> Infallible {
    let line = link.line();
    let is_near = || line.min_rtt() <= FAR_ROUND_TRIP;
    link.is_far.store(!is_near(), Relaxed);

    let sample = async {
        for _ in 0..SAMPLES {
            line.queueing_delay().await;
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        // The shortest round trip never grows, so a link that is near stays near.
        () = line.until(|_| is_near()) => link.is_far.store(false, Relaxed),
        never = sample => return never,
    }
    std::future::pending().await
}

/// Drops the far candidates if a near one has room.
pub(super) fn prefer_near(candidates: &mut Vec<Candidate<'_>>) {
    let has_near_room = candidates.iter().any(|candidate| {
        keeps_traffic_near(candidate.target.is_far(), candidate.load.load(Relaxed), candidate.weight)
    });
    if has_near_room {
        candidates.retain(|candidate| !candidate.target.is_far());
    }
}

/// Returns whether a healthy candidate with `load` requests in flight makes the far ones unnecessary.
pub(super) fn keeps_traffic_near(is_far: bool, load: usize, weight: u32) -> bool {
    !is_far && has_room(load, weight)
}

/// Returns whether the agents behind a candidate of this weight can take more than `load` requests before far ones
/// help.
fn has_room(load: usize, weight: u32) -> bool {
    load as u64 * u64::from(AGENT) < SPILLOVER_LOAD * u64::from(weight)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_agent_has_room_for_eight_requests_over_all_of_its_paths() {
        for (weight, limit) in [(AGENT, 8), (3 * AGENT, 24), (AGENT / 2, 4)] {
            assert!(has_room(limit - 1, weight));
            assert!(!has_room(limit, weight));
        }
    }
}
