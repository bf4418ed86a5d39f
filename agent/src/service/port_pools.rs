//! A connection pool per port, for an HTTP listener with `destinations`.

use std::sync::Arc;

use http::uri::{Authority, Scheme};
use piko_service::client::destinations::Destinations;
use piko_service::client::error::AgentFailure;
use piko_service::client::pool::{IdleLimits, Pool};
use piko_wire::DestinationAddr;

use crate::config::HttpClientConfig;
use crate::pool_map::PoolMap;

/// The maximum number of ports whose connections are kept alive.
const MAX_PORTS: usize = 64;
/// The maximum number of idle connections per port. With [`MAX_PORTS`], it bounds the listener's file descriptors.
const MAX_IDLE_PER_PORT: usize = 128;

/// The pools of one listener.
pub(crate) struct PortPools {
    pub(crate) destinations: Arc<Destinations>,
    config: HttpClientConfig,
    threads: usize,
    pub(crate) pools: PoolMap<u16>,
}

impl PortPools {
    pub(crate) fn new(
        destinations: Arc<Destinations>,
        config: HttpClientConfig,
        threads: usize,
    ) -> PortPools {
        PortPools { destinations, config, threads, pools: PoolMap::new(MAX_PORTS) }
    }

    /// Returns the pool for the port that a request names.
    pub(crate) fn get(&self, named: Option<&DestinationAddr>) -> Result<Arc<Pool>, AgentFailure> {
        let Some(&DestinationAddr { host: None, port }) = named else {
            return Err(AgentFailure::InvalidDestination);
        };
        let destination = DestinationAddr { host: self.destinations.list().only_host(), port };
        if !self.destinations.list().matches(&destination) {
            return Err(AgentFailure::DestinationNotAllowed);
        }
        let authority =
            Authority::try_from(destination.to_string()).map_err(|_| AgentFailure::InvalidDestination)?;
        Ok(self.pools.get_or_create(port, || {
            let connector =
                self.destinations.clone().connector(destination, self.config.keep_alive_timeout.limit());
            let idle = self.config.idle_limits();
            let idle = IdleLimits { max: idle.max.min(MAX_IDLE_PER_PORT), ..idle };
            Pool::new((Scheme::HTTP, authority), connector, idle, self.threads)
        }))
    }
}
