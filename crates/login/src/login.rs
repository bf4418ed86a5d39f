//! One configured login, and the life cycle of its sessions.

use std::sync::Arc;

use futures_util::FutureExt as _;
use http::HeaderValue;

use crate::browser::cookies::{Cookies, MAX_SESSION_LEN};
use crate::config::LoginConfig;
use crate::error::LoginError;
use crate::provider::Provider;
use crate::seal::{Purpose, Sealer, hash, now};
use crate::session::cache::SessionCache;
use crate::session::claims::ClaimFilter;
use crate::session::data::{SealedSession, Session};
use crate::session::refreshes::{RefreshResult, Refreshes, SharedRefresh};

/// Keeps the response head within the 4 KiB that NGINX buffers by default.
const PREFERRED_SESSION_LEN: usize = 3000;

/// Characters of the hash that identifies a filter.
const FILTER_ID_LEN: usize = 11;

/// No node refreshes a session while more of its token's validity remains.
const MAX_REFRESH_PERCENT: u64 = 40;

/// Clones share their caches, so that a reload can replace the filter.
#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) name: String,
    pub(crate) config: LoginConfig,
    pub(crate) provider: Arc<Provider>,
    pub(crate) sealer: Sealer,
    filter: Arc<dyn ClaimFilter>,
    pub(crate) filter_id: String,
    cache: Arc<SessionCache>,
    /// The refreshes that this node performs as their owner.
    refreshes: Arc<Refreshes>,
    /// Those that its requests wait for. They are apart, so that nodes that disagree on the owner cannot deadlock.
    pub(crate) awaited: Arc<Refreshes>,
    /// The share of a token's validity that remains when this node refreshes it. It differs among nodes, so that they
    /// rarely refresh together while the owner of a cookie is unreachable.
    refresh_percent: u64,
}

impl Login {
    pub(crate) fn new(
        name: &str,
        config: &LoginConfig,
        provider: Provider,
        filter: Arc<dyn ClaimFilter>,
        key: &[u8; 32],
    ) -> Login {
        Login {
            name: name.to_owned(),
            config: config.clone(),
            provider: Arc::new(provider),
            sealer: sealer(key, name, config),
            filter_id: filter_id(&*filter),
            filter,
            cache: Arc::new(SessionCache::new()),
            refreshes: Arc::default(),
            awaited: Arc::default(),
            refresh_percent: rand::random_range(10..=MAX_REFRESH_PERCENT),
        }
    }

    pub(crate) fn with_filter(&self, filter: Arc<dyn ClaimFilter>) -> Login {
        Login { filter_id: filter_id(&*filter), filter, ..self.clone() }
    }

    pub(crate) fn accept_key(&mut self, key: &[u8; 32]) {
        self.sealer.accept(sealer(key, &self.name, &self.config));
    }

    /// The request's session, if it is authentic, for this origin and within its lifetime.
    pub(crate) fn open(&self, cookies: Cookies<'_>, origin: &str, now: u64) -> Option<Arc<SealedSession>> {
        self.unseal(&cookies.session(&self.name)?, origin, now)
    }

    pub(crate) fn unseal(&self, sealed: &str, origin: &str, now: u64) -> Option<Arc<SealedSession>> {
        let entry = match self.cache.get(origin, sealed) {
            Some(entry) => entry,
            None => {
                let session: Session = self.sealer.open(Purpose::Session(origin), sealed, now)?;
                let resealed = self.sealer.reseal(Purpose::Session(origin), sealed);
                let entry = Arc::new(SealedSession {
                    session,
                    origin: origin.to_owned(),
                    sealed: sealed.to_owned(),
                    resealed,
                });
                self.cache.insert(entry.clone());
                entry
            }
        };
        (now < self.expiry(&entry.session)).then_some(entry)
    }

    pub(crate) fn seal(&self, mut session: Session, origin: &str) -> Result<SealedSession, LoginError> {
        let purpose = Purpose::Session(origin);
        let expires = self.expiry(&session);
        session.profile = session.profile.filtered(&*self.filter, &self.filter_id);
        let seal = |session: &Session| match self.sealer.seal(purpose, expires, session)? {
            sealed if sealed.len() <= PREFERRED_SESSION_LEN => Ok(sealed),
            _ => self.sealer.seal_compressed(purpose, expires, session),
        };
        let mut sealed = seal(&session)?;
        if sealed.len() > PREFERRED_SESSION_LEN && session.id_token.take().is_some() {
            sealed = seal(&session)?;
        }
        if sealed.len() > MAX_SESSION_LEN {
            return Err(LoginError::invalid(format!(
                "the session needs {} bytes of cookies and the limit is {MAX_SESSION_LEN}; use fewer claim rules, or \
                 have the provider send shorter claims",
                sealed.len()
            )));
        }
        Ok(SealedSession { session, origin: origin.to_owned(), sealed, resealed: None })
    }

    pub(crate) fn set_cookies(&self, cookies: Cookies<'_>, entry: &SealedSession) -> Vec<HeaderValue> {
        let sealed = entry.resealed.as_ref().unwrap_or(&entry.sealed);
        cookies.set_session(&self.name, sealed, self.expiry(&entry.session).saturating_sub(now()))
    }

    /// Whether to replace a cookie under the accepted key. Not while another node may refresh the session, since that
    /// could overwrite a rotated token.
    pub(crate) fn needs_reseal(entry: &SealedSession, now: u64) -> bool {
        entry.resealed.is_some()
            && entry.session.refresh.as_ref().is_none_or(|refresh| !refresh.is_due(now, MAX_REFRESH_PERCENT))
    }

    pub(crate) fn needs_refresh(&self, session: &Session, now: u64) -> bool {
        session.refresh.as_ref().is_some_and(|refresh| refresh.is_due(now, self.refresh_percent))
    }

    /// Joins this node's refresh of a session at the provider, or starts it.
    pub(crate) fn renew_here(self: Arc<Self>, entry: Arc<SealedSession>) -> SharedRefresh {
        self.refreshes.join(&entry.sealed, self.clone().renew(entry.clone()).boxed())
    }

    async fn renew(self: Arc<Self>, entry: Arc<SealedSession>) -> RefreshResult {
        let Some(refresh) = &entry.session.refresh else { return Ok(entry) };
        let session = self.provider.refresh(&entry.session, refresh).await.inspect_err(|error| {
            if let LoginError::ProviderUnavailable(_) = error {
                tracing::warn!(login = self.name, %error, "cannot refresh a login session");
            }
        })?;
        self.seal(session, &entry.origin).map(Arc::new)
    }

    /// From the current configuration, so that a shorter lifetime also applies to existing sessions.
    fn expiry(&self, session: &Session) -> u64 {
        session.created.saturating_add(self.config.session_lifetime.get().as_secs())
    }
}

/// Sessions do not survive a change of provider or client.
fn sealer(key: &[u8; 32], name: &str, config: &LoginConfig) -> Sealer {
    Sealer::new(key, &[name, config.provider_url(), config.client_id.as_str()])
}

fn filter_id(filter: &dyn ClaimFilter) -> String {
    hash(&filter.rules()).chars().take(FILTER_ID_LEN).collect()
}
