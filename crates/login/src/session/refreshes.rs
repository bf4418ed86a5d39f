//! One refresh per cookie and node.
//!
//! A provider that rotates refresh tokens accepts each one once. Concurrent requests therefore share one refresh, and
//! its result is kept for the requests that the browser sent before it saw the new cookie.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::data::{RETRY_DELAY, SealedSession};
use crate::error::LoginError;
use crate::seal::SALT_CHARS;

/// Longer than a refresh can take.
const RETENTION: Duration = Duration::from_secs(60);
/// Bounds memory, and the requests in flight to the provider.
const MAX_ENTRIES: usize = 4096;

pub(crate) type RefreshResult = Result<Arc<SealedSession>, LoginError>;
pub(crate) type SharedRefresh = Shared<BoxFuture<'static, RefreshResult>>;

/// Identifies a cookie by its random prefix.
pub(crate) fn key_of(sealed: &str) -> &str {
    sealed.get(..SALT_CHARS).unwrap_or(sealed)
}

struct Entry {
    started: Instant,
    result: SharedRefresh,
}

impl Entry {
    fn is_current(&self) -> bool {
        let has_failed = matches!(self.result.peek(), Some(Err(LoginError::ProviderUnavailable(_))));
        self.started.elapsed() < if has_failed { RETRY_DELAY } else { RETENTION }
    }
}

#[derive(Default)]
pub(crate) struct Refreshes {
    /// By the key of the cookie that is being replaced.
    entries: Mutex<HashMap<String, Entry>>,
}

impl Refreshes {
    /// Joins the refresh of the verified cookie `sealed`, or starts `refresh`.
    pub(crate) fn join(&self, sealed: &str, refresh: BoxFuture<'static, RefreshResult>) -> SharedRefresh {
        let key = key_of(sealed);
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get(key).filter(|entry| entry.is_current()) {
            return entry.result.clone();
        }
        entries.retain(|_, entry| entry.is_current());
        if entries.len() >= MAX_ENTRIES {
            entries.retain(|_, entry| entry.result.peek().is_none());
        }
        if entries.len() >= MAX_ENTRIES {
            let error = LoginError::unavailable("too many session refreshes are in flight");
            return std::future::ready(Err(error)).boxed().shared();
        }
        // A task, so that a client that disconnects does not lose a rotated token. The HTTP timeouts bound it.
        let task = tokio::spawn(refresh);
        let result = async move {
            task.await.unwrap_or_else(|_| Err(LoginError::unavailable("the session refresh was aborted")))
        };
        let result = result.boxed().shared();
        entries.insert(key.to_owned(), Entry { started: Instant::now(), result: result.clone() });
        result
    }
}
