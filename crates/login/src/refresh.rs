//! The refresh of a session, once per cookie in the whole cluster.
//!
//! Parallel requests reach different nodes, and a provider that rotates refresh tokens ends the session if it sees one
//! twice. Each cookie therefore has an owner, the only node that refreshes it. The others poll that node for the result.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use piko_units::Backoff;
use tokio::time::{sleep, timeout};
use url::form_urlencoded;

use crate::error::LoginError;
use crate::login::Login;
use crate::seal::now;
use crate::session::data::SealedSession;
use crate::session::refreshes::{RefreshResult, key_of};

const POLL: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// Longer than the owner's requests to the provider can take.
const TIMEOUT: Duration = Duration::from_secs(45);
/// How long a request waits for a refresh that it does not need yet.
const EARLY_REFRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// How many refreshes a cookie may lag behind.
const MAX_REFRESH_CHAIN: usize = 4;

/// The new cookie, or `None` while the refresh is in flight.
type Progress = Option<Result<String, LoginError>>;

/// The way to the nodes that own session cookies.
pub trait RefreshOwners: Send + Sync {
    /// Passes `query` to [`Logins::refresh_for_peer`](crate::Logins::refresh_for_peer) on the node that owns `key`.
    /// Returns `None` if that is this node, or if it has no result. This node then refreshes the session itself.
    fn query<'a>(&'a self, key: &'a str, query: &'a str) -> BoxFuture<'a, Option<Bytes>>;
}

/// The login, the origin and the cookie that a query names.
pub(crate) fn parse_query(query: &str) -> Option<[String; 3]> {
    let items = form_urlencoded::parse(query.as_bytes()).map(|(item, _)| item.into_owned());
    items.take(3).collect::<Vec<_>>().try_into().ok()
}

impl Login {
    /// Returns the renewed session, or `entry` if the refresh fails while its access token is still valid.
    pub(crate) async fn refresh(
        self: Arc<Self>,
        entry: Arc<SealedSession>,
        owners: Option<Arc<dyn RefreshOwners>>,
        now: u64,
    ) -> RefreshResult {
        let mut current = entry;
        // A retained result may itself have expired. Its token is then the one to present.
        for _ in 0..MAX_REFRESH_CHAIN {
            let Some(refresh) = current.session.refresh.clone() else { break };
            let renewal = self.clone().renew_at_owner(current.clone(), owners.clone()).boxed();
            let shared = self.awaited.join(&current.sealed, renewal);
            if now < refresh.expires {
                let early = tokio::time::timeout(EARLY_REFRESH_TIMEOUT, shared).await;
                return Ok(early.ok().and_then(Result::ok).unwrap_or(current));
            }
            current = shared.await?;
            if current
                .session
                .refresh
                .as_ref()
                .is_none_or(|refresh| now < refresh.expires.max(refresh.retry_at))
            {
                return Ok(current);
            }
        }
        Err(LoginError::invalid("the session has expired"))
    }

    /// Has the owner refresh the session.
    async fn renew_at_owner(
        self: Arc<Self>,
        entry: Arc<SealedSession>,
        owners: Option<Arc<dyn RefreshOwners>>,
    ) -> RefreshResult {
        let result = match owners {
            Some(owners) => timeout(TIMEOUT, self.poll_owner(&entry, &*owners))
                .await
                .map_err(|_| LoginError::unavailable("the session refresh timed out on another node"))?,
            None => None,
        };
        match result {
            Some(sealed) => self
                .unseal(&sealed?, &entry.origin, now())
                .ok_or_else(|| LoginError::invalid("the session has expired")),
            None => self.renew_here(entry).await,
        }
    }

    async fn poll_owner(
        &self,
        entry: &SealedSession,
        owners: &dyn RefreshOwners,
    ) -> Option<Result<String, LoginError>> {
        let encode = |item: &String| form_urlencoded::byte_serialize(item.as_bytes()).collect::<String>();
        let query = [&self.name, &entry.origin, &entry.sealed].map(encode).join("&");
        let mut backoff = POLL;
        loop {
            let response = owners.query(key_of(&entry.sealed), &query).await?;
            match serde_json::from_slice::<Progress>(&response).ok()? {
                Some(result) => return Some(result),
                None => sleep(backoff.next_delay()).await,
            }
        }
    }

    /// The owner's side. It does not wait, so that a slow provider holds none of the permits for queries between nodes.
    pub(crate) fn progress(self: Arc<Self>, entry: Arc<SealedSession>) -> Progress {
        let result = self.renew_here(entry).now_or_never()?;
        Some(result.map(|renewed| renewed.sealed.clone()))
    }
}
