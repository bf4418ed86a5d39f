//! Rebalancing, by which a node with more than its share of agents gradually moves some to other nodes. An agent
//! connects to its new node before it leaves this one.

use std::sync::Arc;
use std::time::Duration;

use piko_cluster::Totals;
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::config::RebalanceConfig;
use crate::peer::readiness::count_ready;
use crate::route::{Links, Registry};
use crate::upstream::inventory::Tunnels;

/// The interval between balance checks.
const INTERVAL: Duration = Duration::from_secs(1);

/// A node's load above its share, in upstreams.
#[derive(Debug, PartialEq)]
struct Excess {
    /// The whole excess. Shedding more would only move the imbalance.
    total: usize,
    /// The part to shed in this interval.
    step: usize,
}

/// Returns the excess, given `local` upstreams on this node and `total` across `nodes` active nodes, or `None` if the
/// node should shed nothing.
fn excess(config: &RebalanceConfig, local: usize, total: u64, nodes: usize) -> Option<Excess> {
    if config.threshold <= 0.0 || nodes < 2 || local < config.min_conns as usize || total == 0 {
        return None;
    }
    let average = total as f64 / nodes as f64;
    let above = local as f64 - average;
    if above < average * config.threshold {
        return None;
    }
    Some(Excess { total: above as usize, step: (average * config.shed_rate).ceil() as usize })
}

/// Rebalances periodically until stopped.
pub(super) async fn run(
    config: RebalanceConfig,
    tunnels: Arc<Tunnels>,
    registry: Arc<Registry>,
    links: Arc<Links>,
    stop: CancellationToken,
) {
    while stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
        let local = registry.counts().upstreams;
        let Totals { nodes, upstreams: total } = links.table().totals();
        if excess(&config, local, total, nodes).is_none() {
            continue;
        }
        // A node that is starting or drained takes no agent, so the others would only trade theirs.
        let nodes = count_ready(&links).await + 1;
        let Some(excess) = excess(&config, local, total, nodes) else { continue };
        let upstreams = tunnels.shed(excess.step, excess.total);
        if upstreams > 0 {
            info!(upstreams, local, total, nodes, "rebalancing: sending agents to other nodes");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sheds_only_the_excess_at_a_limited_rate() {
        let config = RebalanceConfig { threshold: 0.2, shed_rate: 0.1, min_conns: 10 };
        assert_eq!(excess(&config, 200, 300, 3), Some(Excess { total: 100, step: 10 }));
        let excess = |config: &RebalanceConfig, local, total, nodes| {
            excess(config, local, total, nodes).map_or(0, |excess| excess.step)
        };
        assert_eq!(excess(&config, 200, 300, 3), 10, "a tenth of the average each second");
        assert_eq!(excess(&config, 120, 300, 3), 10, "at the threshold");
        assert_eq!(excess(&config, 119, 300, 3), 0, "below it");
        assert_eq!(excess(&config, 12, 20, 2), 1, "the rate rounds up to one");
        // The edge cases are no upstreams, a single node, fewer than `min_conns`, and a zero rate.
        assert_eq!(excess(&config, 0, 0, 3), 0);
        assert_eq!(excess(&config, 100, 100, 1), 0);
        assert_eq!(excess(&config, 9, 9, 3), 0);
        assert_eq!(excess(&RebalanceConfig { shed_rate: 0.0, ..config }, 200, 300, 3), 0);
        assert_eq!(excess(&RebalanceConfig::default(), 200, 300, 3), 0, "off by default");
    }
}
