//! A connection pool per client address, so that the peer address of a connection holds for all its requests.

use std::net::SocketAddr;
use std::sync::Arc;

use http::HeaderMap;
use piko_service::client::connect::ConnectFor;
use piko_service::client::pool::Pool;

use super::client_addr::TrustedProxies;
use crate::config::HttpClientConfig;
use crate::pool_map::PoolMap;

/// The maximum number of clients whose connections are kept alive.
const MAX_CLIENTS: usize = 4096;

/// The pools of one listener.
pub(crate) struct ClientPools {
    connect: ConnectFor,
    config: HttpClientConfig,
    threads: usize,
    trusted: TrustedProxies,
    pub(crate) pools: PoolMap<Option<SocketAddr>>,
}

impl ClientPools {
    pub(crate) fn new(
        connect: ConnectFor,
        config: HttpClientConfig,
        threads: usize,
        trusted: TrustedProxies,
    ) -> ClientPools {
        ClientPools { connect, config, threads, trusted, pools: PoolMap::new(MAX_CLIENTS) }
    }

    /// Returns the pool for the client of a request.
    pub(crate) fn get(&self, headers: &HeaderMap) -> Arc<Pool> {
        let client = self.trusted.client(headers);
        self.pools.get_or_create(client, || {
            let connect = self.connect.clone();
            let pool =
                Pool::custom(Arc::new(move || connect(client)), self.config.idle_limits(), self.threads);
            // Idle connections are marked as reusable up front, or every client would wait once to see whether its own
            // closes.
            pool.assume_keeps_idle();
            pool
        })
    }
}
