//! Active health checks for the listeners that configure them. Changes are published to all tunnels.
//!
//! Each listener has one task that runs one check at a time; [`HealthState`] applies the thresholds.

use std::collections::BTreeSet;
use std::sync::Arc;

use piko_service::client::connect;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::config::{Health, Question};
use crate::service::{Service, Target};

/// Endpoints whose services are failing their health checks.
pub(crate) type UnhealthyEndpoints = BTreeSet<String>;

/// The health of one service.
#[derive(Debug)]
struct HealthState {
    healthy: bool,
    /// The number of consecutive results that contradict `healthy`.
    streak: u32,
    /// Whether a check has finished yet. The first result applies immediately, so that no traffic goes to a service
    /// that has never been healthy.
    has_result: bool,
}

impl HealthState {
    fn new() -> HealthState {
        HealthState { healthy: true, streak: 0, has_result: false }
    }

    /// Records a result. Returns true if the state changed.
    fn record(&mut self, passed: bool, config: &Health) -> bool {
        let first = !self.has_result;
        self.has_result = true;
        if passed == self.healthy {
            self.streak = 0;
            return false;
        }
        self.streak += 1;
        let threshold = if self.healthy { config.unhealthy_after } else { config.healthy_after };
        if self.streak < threshold && !first {
            return false;
        }
        self.healthy = passed;
        self.streak = 0;
        true
    }
}

/// Checks a service periodically. Never returns.
pub(crate) async fn probe(
    service: Arc<Service>,
    config: Health,
    unhealthy: watch::Sender<UnhealthyEndpoints>,
) {
    let mut state = HealthState::new();
    let endpoint = service.endpoint.to_string();
    loop {
        let outcome = timeout(config.timeout, check(&service, &config.question)).await;
        let result = outcome.unwrap_or_else(|_| Err("timed out".into()));
        if state.record(result.is_ok(), &config) {
            match &result {
                Ok(()) => info!(endpoint, "service is healthy again"),
                Err(why) => warn!(endpoint, why, "service is unhealthy: health check failed"),
            }
            unhealthy.send_modify(|all| {
                if state.healthy {
                    all.remove(&endpoint);
                } else {
                    all.insert(endpoint.clone());
                }
            });
        }
        sleep(config.interval).await;
    }
}

/// Runs one check. The error describes the failure.
async fn check(service: &Service, question: &Question) -> Result<(), String> {
    match (question, &service.target) {
        (Question::Http(path, host, (first, last)), Target::Http(pool)) => {
            let status = pool.probe(path.clone(), host, service.header_case).await?;
            let passed = (first..=last).contains(&&status);
            if passed { Ok(()) } else { Err(format!("unexpected status {}", status.as_u16())) }
        }
        (Question::Tcp, Target::Http(pool)) => pool.probe_connect().await,
        (_, Target::Tcp(address)) => connect::raw(address, service.proxy_protocol, None)
            .await
            .map(drop)
            .map_err(|failure| failure.row().message.to_owned()),
        // Validation rejects health checks for destinations, and for services in this process.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn config(healthy_after: u32, unhealthy_after: u32) -> Health {
        let second = Duration::from_secs(1);
        Health { question: Question::Tcp, interval: second, timeout: second, healthy_after, unhealthy_after }
    }

    #[test]
    fn state_changes_at_the_threshold() {
        let mut state = HealthState::new();
        let config = config(2, 3);
        let mut states = |results: &[bool]| {
            results.iter().map(|passed| (state.record(*passed, &config), state.healthy)).collect::<Vec<_>>()
        };
        assert_eq!(states(&[false]), [(true, false)], "the first result applies immediately");
        assert_eq!(states(&[true, false, true]), [(false, false); 3]);
        assert_eq!(states(&[true]), [(true, true)]);
        assert_eq!(states(&[false, false, true, false, false]), [(false, true); 5]);
        assert_eq!(states(&[false]), [(true, false)]);
    }

    #[test]
    fn state_follows_any_sequence_of_results() {
        for seed in 0..300 {
            let mut rng = StdRng::seed_from_u64(seed);
            let config = config(rng.random_range(1..5), rng.random_range(1..5));
            let mut state = HealthState::new();
            let mut row = 0;
            let mut last = true;
            for n in 0..200 {
                let passed = rng.random_bool(0.5);
                row = if passed == last { row + 1 } else { 1 };
                last = passed;
                let before = state.healthy;
                let changed = state.record(passed, &config);
                assert_eq!(changed, before != state.healthy, "seed {seed}");
                let threshold = if passed { config.healthy_after } else { config.unhealthy_after };
                assert!(row < threshold || state.healthy == passed, "seed {seed}: {row} in a row are enough");
                assert!(!changed || row >= threshold || n == 0, "seed {seed}: {row} in a row are too few");
            }
        }
    }
}
