//! Connections with a maximum age, for a virtual IP. A busy connection would otherwise stay with one replica, even after
//! the load balancer has taken that one out.

use std::sync::Arc;
use std::time::Duration;

use piko_service::client::pool::Pool;
use tokio::time::Instant;

use crate::pool_map::PoolMap;

/// The age after which a connection gets no new request.
const MAX_AGE: Duration = Duration::from_secs(2);
/// The maximum number of pools that are kept. An old one stays until its last request ends.
const MAX_POOLS: usize = 10_000;

/// A series of pools, with a new one for each period of [`MAX_AGE`].
pub(crate) struct AgingPool {
    create: Box<dyn Fn() -> Pool + Send + Sync>,
    started: Instant,
    pub(crate) pools: PoolMap<u64>,
}

impl AgingPool {
    pub(crate) fn new(create: impl Fn() -> Pool + Send + Sync + 'static) -> AgingPool {
        AgingPool { create: Box::new(create), started: Instant::now(), pools: PoolMap::new(MAX_POOLS) }
    }

    pub(crate) fn get(&self) -> Arc<Pool> {
        let period = self.started.elapsed().as_secs() / MAX_AGE.as_secs();
        self.pools.get_or_create(period, &self.create)
    }
}
