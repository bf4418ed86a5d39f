//! One multiplexed connection to the store, reopened on demand.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::IntCounterVec;
use redis::{Cmd, FromRedisValue, RedisError};
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use crate::connector::Connector;
use crate::server::Link;
use crate::sharding;

/// After a failure, operations fail at once for this long, so that an outage adds little latency.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);

/// A connection that has been idle for this long is checked before use. Redis and proxies close idle connections, and an
/// operation that finds that out cannot be retried.
const CHECK_AFTER: Duration = Duration::from_secs(1);

/// A failed operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store is unreachable, timed out or rejected the command.
    #[error("the store is unavailable")]
    Unavailable,
    /// The key holds a value that is not a counter.
    #[error("the value is not a counter")]
    NotACounter,
}

/// One connection attempt and its result, shared by the operations that use it.
type Attempt = Arc<OnceCell<Result<Link, String>>>;

pub(crate) struct Connection {
    connector: Connector,
    timeout: Duration,
    /// The current attempt, and the earliest time to make it.
    current: Mutex<(Attempt, Instant)>,
    last_success: Mutex<Instant>,
    is_down: AtomicBool,
    operations: IntCounterVec,
}

impl Connection {
    pub(crate) fn new(connector: Connector, timeout: Duration, operations: IntCounterVec) -> Connection {
        let current = Mutex::new((Attempt::default(), Instant::now()));
        let last_success = Mutex::new(Instant::now());
        Connection { connector, timeout, current, last_success, is_down: AtomicBool::new(false), operations }
    }

    pub(crate) async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, StoreError> {
        let result = self.try_query(command).await;
        let failed = matches!(result, Err(StoreError::Unavailable));
        self.operations.with_label_values(&[if failed { "error" } else { "ok" }]).inc();
        if !failed && self.is_down.load(Relaxed) && self.is_down.swap(false, Relaxed) {
            info!("store is available again");
        }
        result
    }

    async fn try_query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, StoreError> {
        let (mut attempt, not_before) = self.current.lock().clone();
        if Instant::now() < not_before {
            return Err(StoreError::Unavailable);
        }
        let query = async {
            if self.was_closed_while_idle(&attempt).await {
                let mut current = self.current.lock();
                if Arc::ptr_eq(&current.0, &attempt) {
                    current.0 = Attempt::default();
                }
                attempt = current.0.clone();
            }
            let link = attempt.get_or_init(|| Box::pin(self.connector.connect())).await.as_ref()?;
            Ok::<Result<T, RedisError>, String>(command.query_async(&mut link.connection.clone()).await)
        };
        let reason = match timeout(self.timeout, query).await {
            Ok(Ok(Ok(value))) => {
                *self.last_success.lock() = Instant::now();
                return Ok(value);
            }
            Ok(Ok(Err(e))) if is_not_a_counter(&e) => return Err(StoreError::NotACounter),
            Ok(Ok(Err(e))) => sharding::explain(&e).map_or_else(|| e.to_string(), str::to_owned),
            Ok(Err(reason)) => reason,
            Err(_) => format!("no response within {:?}", self.timeout),
        };
        // Reconnect after any error: a failover leaves a connection that is open but read-only.
        let mut current = self.current.lock();
        if Arc::ptr_eq(&current.0, &attempt) {
            *current = (Attempt::default(), Instant::now() + RECONNECT_DELAY);
            if !self.is_down.swap(true, Relaxed) {
                warn!(error = reason, "store is unavailable");
            }
        }
        Err(StoreError::Unavailable)
    }

    async fn was_closed_while_idle(&self, attempt: &Attempt) -> bool {
        let is_idle = self.last_success.lock().elapsed() >= CHECK_AFTER;
        if !is_idle {
            return false;
        }
        let Some(Ok(link)) = attempt.get() else { return false };
        // Any reply will do, including that of an ACL without PING.
        redis::cmd("PING").exec_async(&mut link.connection.clone()).await.is_err_and(|e| e.is_io_error())
    }
}

fn is_not_a_counter(error: &RedisError) -> bool {
    error
        .detail()
        .is_some_and(|detail| detail.contains("not an integer") || detail.contains("would overflow"))
}
