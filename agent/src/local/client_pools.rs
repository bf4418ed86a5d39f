//! A connection pool per client address, so that the peer address of a connection holds for all its requests.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use parking_lot::Mutex;
use piko_service::client::connect::ConnectFor;
use piko_service::client::pool::Pool;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::client_addr::TrustedProxies;
use crate::config::HttpClientConfig;

/// Maximum clients whose connections are kept alive. Further clients get a new connection for each request.
const MAX_CLIENTS: usize = 4096;
/// Interval between evictions. One timer for all pools is cheaper than a task for each.
const EVICTION_INTERVAL: Duration = Duration::from_millis(500);

/// The pools of one listener.
pub(crate) struct ClientPools {
    connect: ConnectFor,
    config: HttpClientConfig,
    threads: usize,
    trusted: TrustedProxies,
    pools: Mutex<HashMap<Option<SocketAddr>, Arc<Pool>>>,
    /// Notified when the first pool is added.
    filled: Notify,
}

impl ClientPools {
    pub(crate) fn new(
        connect: ConnectFor,
        config: HttpClientConfig,
        threads: usize,
        trusted: TrustedProxies,
    ) -> ClientPools {
        ClientPools { connect, config, threads, trusted, pools: Mutex::default(), filled: Notify::new() }
    }

    /// The pool for the client of a request.
    pub(crate) fn get(&self, headers: &HeaderMap) -> Arc<Pool> {
        let client = self.trusted.client(headers);
        let mut pools = self.pools.lock();
        if let Some(pool) = pools.get(&client) {
            return pool.clone();
        }
        let connect = self.connect.clone();
        let pool = Arc::new(Pool::custom(
            Arc::new(move || connect(client)),
            self.config.idle_limits(),
            self.threads,
        ));
        // Otherwise every client would wait once to see whether its idle connection closes.
        pool.record_idle_reuse(true);
        if pools.is_empty() {
            self.filled.notify_one();
        }
        if pools.len() < MAX_CLIENTS {
            pools.insert(client, pool.clone());
        }
        pool
    }

    /// Closes expired connections, and drops the pools that are no longer used. Never returns.
    pub(crate) async fn evict_idle(&self) {
        loop {
            if self.pools.lock().is_empty() {
                self.filled.notified().await;
            }
            sleep(EVICTION_INTERVAL).await;
            self.pools.lock().retain(|_, pool| pool.close_expired() || Arc::strong_count(pool) > 1);
        }
    }
}
