//! The rule for whether the transfers that share a bulk lane need another one.
//!
//! One connection can fail to fill a line because it takes random loss for congestion, or because its socket buffers
//! are smaller than the bandwidth-delay product. Another connection then adds throughput. On a line that is already
//! full, it only lengthens the queue in which every keystroke waits. The tunnel carries no transfers at that point, so
//! its PINGs show whether the line has such a queue.

use std::time::Duration;

use crate::limits::MAX_BULK_LANES;

/// A PING that is delayed by this much has waited in a queue. Less is not worth a handshake.
pub(crate) const MAX_DELAY: Duration = Duration::from_millis(15);
/// The samples for which a lane's congestion window may grow before any of them counts.
const WARM_UP_SAMPLES: u32 = 2;
/// The consecutive samples of an empty line that justify more connections. A single one may follow a back-off.
const LOSS_BASED_SAMPLES: u32 = 2;
/// The consecutive samples of an empty line that justify more connections with BBR, which drains the queue for a few
/// round trips now and then.
const BBR_SAMPLES: u32 = 8;
/// BBR keeps a short queue on a full line, so only a delay below this counts as an empty one.
const MIN_BBR_DELAY: Duration = Duration::from_millis(3);
/// On a long line, the round-trip time divided by this replaces [`MIN_BBR_DELAY`], which allows for jitter.
const BBR_DELAY_DIVISOR: u32 = 16;
/// With this many bytes in flight, a connection may be limited by its socket buffers.
const LARGE_WINDOW: u64 = 1 << 20;
/// A loss-based sender that keeps fewer bytes in flight on an empty line loses about 0.5 % of its packets or more.
const LOSSY_WINDOW: u64 = 24 << 10;

/// How a sender reacts to packet loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CongestionControl {
    /// The sender slows down, as CUBIC does. Further connections cannot overfill a line, so they are opened on little
    /// evidence.
    LossBased,
    /// The sender keeps its rate, so further connections overfill a full line.
    Bbr,
}

/// What the handshake has shown about the two ends of a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ends {
    pub(crate) local: CongestionControl,
    pub(crate) remote: CongestionControl,
    /// Whether the remote end can move a transfer from one bulk lane to another, which Piko 0.6 cannot.
    pub(crate) can_move_again: bool,
}

/// The state of a shared lane during one interval.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) sender: CongestionControl,
    /// The round-trip time of the empty line.
    pub(crate) min_rtt: Duration,
    /// By how much a PING on the tunnel exceeded `min_rtt`.
    pub(crate) line_delay: Duration,
    /// By how much a PING on the lane exceeded `min_rtt`. That PING also waits in the lane's send queue.
    pub(crate) lane_delay: Duration,
    /// The bytes that the lane carried per round trip.
    pub(crate) in_flight: u64,
}

/// The evidence that one lane has gathered since its transfers last changed.
#[derive(Debug, Default)]
pub(crate) struct LaneDemand {
    samples: u32,
    /// The latest consecutive samples in which the lane was saturated and the line was not.
    saturated_samples: u32,
    /// The sum of [`Sample::in_flight`] over the saturated samples.
    saturated_in_flight: u64,
}

impl LaneDemand {
    /// Records a sample. If more lanes would add throughput, returns into how many this one should split.
    pub(crate) fn split_factor(&mut self, sample: Sample) -> Option<usize> {
        self.samples = self.samples.saturating_add(1);
        if self.samples <= WARM_UP_SAMPLES {
            return None;
        }
        if !sample.is_lane_saturated() || sample.is_line_full() {
            self.saturated_samples = 0;
            self.saturated_in_flight = 0;
            return None;
        }

        self.saturated_samples += 1;
        self.saturated_in_flight += sample.in_flight;
        let window = self.saturated_in_flight / u64::from(self.saturated_samples);
        match sample.sender {
            CongestionControl::Bbr if self.saturated_samples < BBR_SAMPLES => None,
            CongestionControl::LossBased if self.saturated_samples < LOSS_BASED_SAMPLES => None,
            // Each doubling would take a handshake, which is slow on such a line.
            CongestionControl::LossBased if window < LOSSY_WINDOW => Some(MAX_BULK_LANES),
            _ => Some(2),
        }
    }
}

impl Sample {
    /// Returns whether the connection limits the transfers, and not their sources or readers.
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
        samples.iter().cycle().take(300).any(|sample| demand.split_factor(*sample).is_some())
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
    fn one_sample_of_an_empty_line_is_not_enough() {
        let mut samples = [sample(LossBased, 60, 90, 75_000); 20];
        samples[10] = sample(LossBased, 1, 30, 20_000);
        assert!(!asks_for_a_lane(&samples));
    }

    #[test]
    fn only_heavy_loss_justifies_more_than_a_doubling() {
        let factor = |sample| {
            let mut demand = LaneDemand::default();
            (0..20).find_map(|_| demand.split_factor(sample))
        };
        assert_eq!(factor(sample(LossBased, 1, 100, 10_000)), Some(MAX_BULK_LANES));
        assert_eq!(factor(sample(LossBased, 1, 30, 40_000)), Some(2));
        assert_eq!(factor(sample(Bbr, 1, 100, 10_000)), Some(2));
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
