//! The logins of a node: the entry points for protected requests and for the login paths.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{HeaderValue, Method, Response};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::browser::cookies::Cookies;
use crate::browser::request::{LoginRequest, host_of};
use crate::browser::response::text;
use crate::config::{CALLBACK_PATH, HANDOVER_PATH, LOGOUT_PATH, LoginConfig};
use crate::error::{LoginError, error_code, excerpt};
use crate::flow::Flow;
use crate::login::Login;
use crate::logout::LOGGED_OUT;
use crate::provider::Provider;
use crate::refresh::{RefreshOwners, parse_query};
use crate::seal::{Purpose, now};
use crate::session::claims::ClaimFilter;

/// The name is part of cookie names.
const MAX_NAME_LEN: usize = 64;

type HostFilter = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The result of checking a request for a session.
pub enum Authentication {
    /// A logged-in user whom the rules allow.
    Session {
        /// From the ID token and UserInfo. `email` is absent if it is unverified.
        claims: Arc<Map<String, Value>>,
        /// Set-Cookie values of a refreshed session. Send them with any response, or a rotated token is lost.
        set_cookies: Vec<HeaderValue>,
    },
    /// A logged-in user whom the rules do not allow.
    Denied {
        /// As for an allowed user.
        set_cookies: Vec<HeaderValue>,
    },
    /// A session whose claims the provider cannot renew at the moment.
    Stale {
        /// Set-Cookie values with the rotated refresh token.
        set_cookies: Vec<HeaderValue>,
    },
    /// A browser navigation without a session. The response starts a login.
    Redirect(Response<Bytes>),
    /// Any other request without a session.
    Anonymous,
}

/// The configured logins, by name.
pub struct Logins {
    logins: BTreeMap<String, Arc<Login>>,
    key: [u8; 32],
    hosts: Option<HostFilter>,
    owners: Option<Arc<dyn RefreshOwners>>,
}

impl fmt::Debug for Logins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.logins.keys()).finish()
    }
}

impl Logins {
    /// Reads the secret and TLS files, and contacts no provider. All nodes need the same `key`. Unchanged logins keep
    /// their caches from `previous`. `filter` returns the filter for the sessions of a login.
    ///
    /// # Errors
    /// If a setting is invalid or a file is unreadable. The message names the configuration key.
    pub fn new(
        configs: &BTreeMap<String, LoginConfig>,
        key: [u8; 32],
        filter: impl Fn(&str) -> Arc<dyn ClaimFilter>,
        previous: Option<&Logins>,
    ) -> Result<Logins, String> {
        let previous = previous.filter(|previous| previous.key == key);
        let mut logins = BTreeMap::new();
        for (name, config) in configs {
            let config_key = format!("proxy.logins.{name}");
            let is_token = name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
            if !is_token || !(1..=MAX_NAME_LEN).contains(&name.len()) {
                return Err(format!(
                    "{config_key}: a name has 1 to {MAX_NAME_LEN} letters, digits, `-` or `_`"
                ));
            }
            config
                .validate(&config_key)
                .map_err(|invalid| format!("{}: {}", invalid.key, invalid.message))?;
            let secret = config.load_secret(&config_key)?;
            let login = match previous.and_then(|previous| previous.logins.get(name)) {
                Some(old) if old.config == *config && old.provider.has_secret(&secret) => {
                    old.with_filter(filter(name))
                }
                _ => {
                    Login::new(name, config, Provider::new(&config_key, config, secret)?, filter(name), &key)
                }
            };
            logins.insert(name.clone(), Arc::new(login));
        }
        Ok(Logins { logins, key, hosts: None, owners: None })
    }

    /// The same logins with other filters. Reads no file.
    #[must_use]
    pub fn with_filters(&self, filter: impl Fn(&str) -> Arc<dyn ClaimFilter>) -> Logins {
        let logins =
            self.logins.iter().map(|(name, login)| (name.clone(), Arc::new(login.with_filter(filter(name)))));
        Logins {
            logins: logins.collect(),
            key: self.key,
            hosts: self.hosts.clone(),
            owners: self.owners.clone(),
        }
    }

    /// Restricts logins to the hosts that `allowed` accepts. It receives them in lowercase, without a port.
    ///
    /// Clients choose the Host header, and the recipient of a handover can turn it into a session. `allowed` must
    /// therefore accept only hosts that resolve to the cluster. Without it, a login with a `callback` serves no host;
    /// for the others, the provider's list of redirect URIs has this role.
    #[must_use]
    pub fn with_hosts(self, allowed: Arc<dyn Fn(&str) -> bool + Send + Sync>) -> Logins {
        Logins { hosts: Some(allowed), ..self }
    }

    /// Leaves the refresh of each session to the node that owns it.
    #[must_use]
    pub fn with_owners(self, owners: Option<Arc<dyn RefreshOwners>>) -> Logins {
        Logins { owners, ..self }
    }

    /// Also accepts what is sealed with `key`, and moves such sessions to the current key.
    #[must_use]
    pub fn with_accepted_key(mut self, key: Option<[u8; 32]>) -> Logins {
        if let Some(key) = key.filter(|key| *key != self.key) {
            for login in self.logins.values_mut() {
                Arc::make_mut(login).accept_key(&key);
            }
        }
        self
    }

    /// Whether a login has this name.
    pub fn contains(&self, name: &str) -> bool {
        self.logins.contains_key(name)
    }

    /// Checks a request for a session of the login `name` whose claims `allows` accepts. Refreshes it if that is due.
    ///
    /// # Errors
    /// If the provider is needed and unavailable, or a login cannot start on this host.
    pub async fn authenticate(
        &self,
        name: &str,
        request: LoginRequest<'_>,
        allows: impl Fn(&Map<String, Value>) -> bool,
    ) -> Result<Authentication, LoginError> {
        let login =
            self.logins.get(name).ok_or_else(|| LoginError::invalid(format!("unknown login {name:?}")))?;
        let Some(origin) = request.origin() else { return Ok(Authentication::Anonymous) };
        // A session is bound to a host. With an endpoint header, that of one host would open every other endpoint.
        if request.overrides_endpoint() || request.is_cross_origin_websocket(&origin) {
            return Ok(Authentication::Anonymous);
        }
        let cookies = Cookies::of(request);
        let now = now();
        let entry = login.open(cookies, &origin, now);
        if let Some(entry) = &entry {
            // The slow paths are boxed to keep this future small.
            let current = match login.needs_refresh(&entry.session, now) {
                true => login.clone().refresh(entry.clone(), self.owners.clone(), now).boxed().await,
                false => Ok(entry.clone()),
            };
            match current {
                Ok(current) => {
                    let is_same = Arc::ptr_eq(&current, entry) && !Login::needs_reseal(entry, now);
                    let set_cookies = if is_same { Vec::new() } else { login.set_cookies(cookies, &current) };
                    if current.session.is_stale(now) {
                        return Ok(Authentication::Stale { set_cookies });
                    }
                    let profile = &current.session.profile;
                    if allows(&profile.claims) {
                        return Ok(Authentication::Session { claims: profile.claims.clone(), set_cookies });
                    }
                    // Otherwise the rules have changed, and a new login fetches the claims that they need.
                    if profile.is_complete_for(&login.filter_id) {
                        return Ok(Authentication::Denied { set_cookies });
                    }
                }
                // The cookie is not deleted: another node may just have replaced it.
                Err(LoginError::Invalid(reason)) => tracing::debug!(login = name, %reason, "session ended"),
                Err(error) => return Err(error),
            }
        }
        if !request.is_navigation() {
            return Ok(Authentication::Anonymous);
        }
        self.check_origin(login, &origin)?;
        let replaces = entry.map(|entry| entry.session.created);
        login.start(request, &origin, replaces).boxed().await.map(Authentication::Redirect)
    }

    /// Responds to another node's [`RefreshOwners::query`]. Returns `None` unless it names a valid session.
    pub fn refresh_for_peer(&self, query: &str) -> Option<Bytes> {
        let [name, origin, sealed] = parse_query(query)?;
        let login = self.logins.get(&name)?;
        let progress = login.clone().progress(login.unseal(&sealed, &origin, now())?);
        serde_json::to_vec(&progress).ok().map(Bytes::from)
    }

    /// Responds to a request under [`PATH_PREFIX`](crate::PATH_PREFIX): the callback, the handover or the logout.
    ///
    /// # Errors
    /// If the request is invalid, or the provider refuses the login or is unavailable.
    pub async fn serve(&self, request: LoginRequest<'_>) -> Result<Response<Bytes>, LoginError> {
        let origin =
            request.origin().ok_or_else(|| LoginError::invalid("the request has an invalid host"))?;
        let is_get = *request.method == Method::GET;
        match request.path() {
            CALLBACK_PATH if is_get => self.callback(request, &origin).boxed().await,
            HANDOVER_PATH if is_get => self.handover(request, &origin).boxed().await,
            LOGOUT_PATH if is_get || *request.method == Method::POST => {
                self.logout(request, &origin).boxed().await
            }
            _ => Err(LoginError::invalid(format!(
                "unknown login path or method; to log out, open {LOGOUT_PATH}"
            ))),
        }
    }

    async fn callback(&self, request: LoginRequest<'_>, origin: &str) -> Result<Response<Bytes>, LoginError> {
        let (login, flow) = self.open_state::<Flow>(request, Purpose::State)?;
        self.check_origin(login, &flow.origin)?;
        // Logins may share a callback, so one provider must not respond for another (RFC 9207).
        if request.param("iss").is_some_and(|issuer| !login.provider.is_issuer(&issuer)) {
            return Err(LoginError::invalid("the response comes from another provider"));
        }
        if let Some(error) = request.param("error") {
            let description = excerpt(&request.param("error_description").unwrap_or_default());
            let message = format!("the provider refused the login: {} {description:?}", error_code(&error));
            return Err(LoginError::invalid(message));
        }
        let code = request.param("code").ok_or_else(|| LoginError::invalid("the provider sent no code"))?;
        if flow.origin == origin {
            login.finish(request, &flow, &code).await
        } else if login.config.callback.is_some() {
            login.hand_over(&flow, &code)
        } else {
            Err(LoginError::invalid("this login was started on another host"))
        }
    }

    async fn handover(&self, request: LoginRequest<'_>, origin: &str) -> Result<Response<Bytes>, LoginError> {
        let (login, (flow, code)) = self.open_state::<(Flow, String)>(request, Purpose::Handover(origin))?;
        self.check_origin(login, origin)?;
        login.finish(request, &flow, &code).await
    }

    async fn logout(&self, request: LoginRequest<'_>, origin: &str) -> Result<Response<Bytes>, LoginError> {
        if request.is_cross_origin() {
            return Err(LoginError::invalid("another site cannot log you out; enter this address yourself"));
        }
        let cookies = Cookies::of(request);
        let mut deletions = Vec::new();
        let mut active = None;
        for login in self.logins.values() {
            deletions.extend(cookies.set_session(&login.name, "", 0));
            active = active.or_else(|| login.open(cookies, origin, now()).map(|entry| (login, entry)));
        }
        match active {
            Some((login, entry)) => login.log_out(&entry.session, deletions).await,
            None => Ok(text(LOGGED_OUT, deletions)),
        }
    }

    /// Opens the `state` parameter, which is `LOGIN.SEALED`.
    fn open_state<T: DeserializeOwned>(
        &self,
        request: LoginRequest<'_>,
        purpose: Purpose<'_>,
    ) -> Result<(&Login, T), LoginError> {
        let state = request.param("state").unwrap_or_default();
        let opened = state.split_once('.').and_then(|(name, sealed)| {
            let login: &Login = self.logins.get(name)?;
            Some((login, login.sealer.open::<T>(purpose, sealed, now())?))
        });
        opened.ok_or_else(|| LoginError::invalid("this login has expired or is invalid; open the page again"))
    }

    /// Checks that a browser may be sent to `origin` with a code.
    fn check_origin(&self, login: &Login, origin: &str) -> Result<(), LoginError> {
        let callback = login.config.callback.as_deref();
        let host = host_of(origin);
        if !self.hosts.as_ref().map_or(callback.is_none(), |allowed| allowed(host)) {
            return Err(LoginError::invalid(format!(
                "cannot log in on {host}, which is not under proxy.domains"
            )));
        }
        if callback.is_some_and(|url| url.starts_with("https:")) && !origin.starts_with("https:") {
            return Err(LoginError::invalid(
                "this login requires HTTPS; behind a load balancer, check X-Forwarded-Proto and proxy.trusted_proxies",
            ));
        }
        Ok(())
    }
}
