//! Detection of Redis Cluster, whose redirections the client does not follow.

use redis::{RedisError, cmd};

use crate::config::StoreConfig;
use crate::connector::Connector;

/// Enough that some belong to another shard.
const PROBE_KEYS: usize = 16;

/// The explanation of an error that only a server in cluster mode sends.
pub(crate) fn explain(error: &RedisError) -> Option<&'static str> {
    matches!(error.code(), Some("MOVED" | "ASK" | "CLUSTERDOWN" | "CROSSSLOT"))
        .then_some("the server is in cluster mode, and Redis Cluster is not supported")
}

impl StoreConfig {
    /// Reads a few keys, which every ACL for Piko allows. Returns why the server is unsuitable, if it is. The caller applies
    /// the timeout.
    ///
    /// # Errors
    /// If no store is configured, or it is unavailable.
    pub async fn probe(&self) -> Result<Option<&'static str>, String> {
        let connector = Connector::load(self).map_err(|invalid| invalid.message)?;
        let mut link = connector.ok_or("no store is configured")?.connect().await?;
        for number in 0..PROBE_KEYS {
            let key = format!("{}:probe:{number}", self.prefix);
            if let Err(error) = cmd("GET").arg(key).exec_async(&mut link.connection).await {
                return explain(&error).map(Some).ok_or_else(|| error.to_string());
            }
        }
        Ok(None)
    }
}
