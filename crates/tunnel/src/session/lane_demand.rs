//! The rule for whether the transfers that share a bulk lane need another one.
//!
//! One connection can fail to fill a line because it takes random loss for congestion, or because its socket buffers
//! are smaller than the bandwidth-delay product. Another connection then adds throughput. On a line that is already
//! full, it only lengthens the queue in which every keystroke waits. The tunnel carries no transfers at that point, so
//! its PINGs show whether the line has such a queue.

use std::time::Duration;

use crate::limits::MAX_BULK_LANES;

/// A PING that is delayed by this much has waited in a queue. Less is not worth a handshake.
pub(super) const MAX_DELAY: Duration = Duration::from_millis(15);
/// The samples for which a lane's congestion window may grow before the lane is judged.
const WARM_UP_SAMPLES: u32 = 2;
/// The consecutive samples of an empty line that justify a second connection with BBR. BBR itself drains the queue for
/// a few round trips now and then.
const BBR_SAMPLES: u32 = 8;
/// BBR keeps a short queue on a full line, so only a delay below this counts as an empty one.
const MIN_BBR_DELAY: Duration = Duration::from_millis(3);
/// On a long line, that limit is the round-trip time divided by this, which allows for jitter.
const BBR_DELAY_DIVISOR: u32 = 16;
/// With this many bytes in flight, a connection may be limited by its socket buffers.
const LARGE_WINDOW: u64 = 1 << 20;

/// How a sender reacts to packet loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CongestionControl {
    /// It slows down, as CUBIC does. Further connections cannot overfill a line, so they are opened on little evidence.
    LossBased,
    /// It keeps its rate, so further connections overfill a full line.
    Bbr,
}

impl CongestionControl {
    /// Into how many lanes a saturated one splits. Each step takes a handshake, which is slow on a lossy line.
    pub(super) fn split_factor(self) -> usize {
        match self {
            CongestionControl::LossBased => MAX_BULK_LANES,
            CongestionControl::Bbr => 2,
        }
    }
}

/// What the handshake has shown about the two ends of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ends {
    pub(super) local: CongestionControl,
    pub(super) remote: CongestionControl,
    /// Whether the remote end can move a transfer from one bulk lane to another, which Piko 0.6 cannot.
    pub(super) can_move_again: bool,
}

/// The state of a shared lane during one interval.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) sender: CongestionControl,
    /// The round-trip time of the empty line.
    pub(super) min_rtt: Duration,
    /// By how much a PING on the tunnel exceeded `min_rtt`.
    pub(super) line_delay: Duration,
    /// The same for a PING on the lane, which also waits in the lane's send queue.
    pub(super) lane_delay: Duration,
    /// The bytes that the lane carried per round trip.
    pub(super) in_flight: u64,
}

/// The evidence that one lane has gathered since its transfers last changed.
#[derive(Debug, Default)]
pub(super) struct LaneDemand {
    samples: u32,
    /// The latest consecutive samples in which the lane was saturated and the line was not.
    saturated_samples: u32,
}

impl LaneDemand {
    /// Records a sample, and returns whether another lane would add throughput.
    pub(super) fn needs_another_lane(&mut self, sample: Sample) -> bool {
        self.samples = self.samples.saturating_add(1);
        if self.samples <= WARM_UP_SAMPLES {
            return false;
        }
        if !sample.is_lane_saturated() || sample.is_line_full() {
            self.saturated_samples = 0;
            return false;
        }
        self.saturated_samples = self.saturated_samples.saturating_add(1);
        match sample.sender {
            CongestionControl::LossBased => true,
            CongestionControl::Bbr => self.saturated_samples >= BBR_SAMPLES,
        }
    }
}

impl Sample {
    /// Whether the connection limits the transfers. Otherwise their sources or readers do.
    fn is_lane_saturated(&self) -> bool {
        self.lane_delay >= MAX_DELAY || self.in_flight >= LARGE_WINDOW
    }

    fn is_line_full(&self) -> bool {
        let limit = match self.sender {
            CongestionControl::LossBased => MAX_DELAY,
            CongestionControl::Bbr => MIN_BBR_DELAY.max(self.min_rtt / BBR_DELAY_DIVISOR),
        };
        self.line_delay >= limit
    }
}

#[cfg(test)]
mod tests {
    use super::CongestionControl::{Bbr, LossBased};
    use super::*;

    fn sample(sender: CongestionControl, line_ms: u64, lane_ms: u64, in_flight: u64) -> Sample {
        Sample {
            sender,
            min_rtt: Duration::from_millis(60),
            line_delay: Duration::from_millis(line_ms),
            lane_delay: Duration::from_millis(lane_ms),
            in_flight,
        }
    }

    /// Repeats the samples for a minute.
    fn asks_for_a_lane(samples: &[Sample]) -> bool {
        let mut demand = LaneDemand::default();
        samples.iter().cycle().take(300).any(|sample| demand.needs_another_lane(*sample))
    }

    #[test]
    fn a_full_line_gets_no_further_lane() {
        for sender in [LossBased, Bbr] {
            assert!(!asks_for_a_lane(&[sample(sender, 60, 90, 75_000)]));
            assert!(!asks_for_a_lane(&[sample(sender, 20, 20, 3_000_000)]));
        }
    }

    #[test]
    fn a_lane_that_leaves_the_line_empty_gets_another() {
        for sender in [LossBased, Bbr] {
            assert!(asks_for_a_lane(&[sample(sender, 1, 100, 10_000)]), "slowed down by loss");
            assert!(asks_for_a_lane(&[sample(sender, 1, 2, 3_000_000)]), "limited by its buffers");
        }
    }

    #[test]
    fn transfers_that_are_slow_by_themselves_share_one_lane() {
        for sender in [LossBased, Bbr] {
            assert!(!asks_for_a_lane(&[sample(sender, 0, 1, 30_000)]));
        }
    }

    #[test]
    fn a_short_varying_delay_is_a_full_line_only_with_bbr() {
        let delays = |sender| [9, 1, 2, 0, 12, 1].map(|line_ms| sample(sender, line_ms, 100, 75_000));
        assert!(!asks_for_a_lane(&delays(Bbr)));
        assert!(asks_for_a_lane(&delays(LossBased)));
    }
}
