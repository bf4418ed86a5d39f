//! The builder of an embedded agent.

use std::fmt;
use std::num::NonZero;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use piko_net::tls::ClientTlsConfig;
use piko_telemetry::traces::Traces;
use piko_units::{ConfigSpec as _, HumanDuration, Invalid};

use super::handle::Handle;
use super::running::Running;
use crate::agent::Agent;
use crate::config::AgentConfig;
use crate::dial::token::Provider;
use crate::error::AgentError;
use crate::local::client_addr::TrustedProxies;
use crate::local::handler::BoxError;

/// A builder that configures and starts an agent. [`Agent::builder`] creates one.
///
/// Nothing is validated before [`start`](Builder::start). An error names the key in [`AgentConfig`] that corresponds to
/// the method at fault.
#[derive(Clone, Default)]
#[must_use]
pub struct Builder {
    config: AgentConfig,
    provider: Option<Provider>,
    threads: Option<NonZero<usize>>,
    trusted_proxies: Vec<String>,
}

impl Agent {
    /// Returns a builder for an agent whose listeners can change while it runs.
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl Builder {
    /// Replaces the whole configuration, so call it first. The listeners in `config` are registered too.
    pub fn config(mut self, config: AgentConfig) -> Self {
        self.config = config;
        self
    }

    /// Sets the URL of the cluster's upstream port. The default is `http://localhost:8001`.
    pub fn url(mut self, url: impl Into<String>) -> Self {
        self.config.connect.url = url.into();
        self
    }

    /// Sets the bearer token. [`Handle::set_token`] replaces it while the agent runs.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.config.connect.token = token.into().into();
        self
    }

    /// Reads the token from a file. When the file changes, open tunnels switch to the new token.
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.config.connect.token_file = Some(path.into());
        self
    }

    /// Fetches tokens with `provider`, which must return one within 10 seconds.
    ///
    /// The provider is called before each handshake. It is also called after two thirds of the time that its last token
    /// had left, or after an hour if that is sooner. Open tunnels switch to the new token. Failures are retried.
    pub fn token_provider<F, T>(mut self, provider: F) -> Self
    where
        F: Fn() -> T + Send + Sync + 'static,
        T: Future<Output = Result<String, BoxError>> + Send + 'static,
    {
        self.provider = Some(Arc::new(move || Box::pin(provider().map_err(|error| error.to_string()))));
        self
    }

    /// Sets the tenant whose keys verify the token.
    pub fn tenant(mut self, tenant: impl Into<String>) -> Self {
        self.config.connect.tenant_id = tenant.into();
        self
    }

    /// Sets the agent's name in `piko agents` and in events. The default is the host name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.connect.name = name.into();
        self
    }

    /// Adds a label to find the agent by.
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.config.connect.labels.0.insert(key.into(), value.into());
        self
    }

    /// Trusts the certificates in a PEM file instead of the system's.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.config.connect.tls.root_cas = Some(path.into());
        self
    }

    /// Replaces all TLS settings for an `https` URL.
    pub fn tls(mut self, tls: ClientTlsConfig) -> Self {
        self.config.connect.tls = tls;
        self
    }

    /// Sets the number of tunnels, from 1 to 8, each to a different node. The default is 2.
    pub fn tunnels(mut self, tunnels: usize) -> Self {
        self.config.connect.tunnels = tunnels;
        self
    }

    /// Sets the time limit for the first connection, and for a node to confirm a new listener. The default is 30
    /// seconds.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.config.connect.timeout = HumanDuration::saturating(timeout);
        self
    }

    /// Sets how long to wait for requests in flight at shutdown. The default is 60 seconds.
    pub fn grace_period(mut self, grace_period: Duration) -> Self {
        self.config.grace_period = HumanDuration::saturating(grace_period);
        self
    }

    /// Runs traffic, and the services given to [`Handle::serve`], on dedicated threads instead of the current runtime.
    /// Each thread has a single-threaded runtime.
    pub fn threads(mut self, threads: NonZero<usize>) -> Self {
        self.threads = Some(threads);
        self
    }

    /// Sets the addresses and CIDR ranges of the load balancers in front of the nodes, as in their
    /// `proxy.trusted_proxies`. Without them, the client address of an HTTP request is that of the node's peer.
    pub fn trusted_proxies(mut self, ranges: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.trusted_proxies = ranges.into_iter().map(Into::into).collect();
        self
    }

    /// Starts the agent on the current Tokio runtime. It connects in the background.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, or a file that it names cannot be read.
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime.
    pub fn start(self) -> Result<Handle, AgentError> {
        let Builder { mut config, provider, threads, trusted_proxies } = self;
        if provider.is_some() && (!config.connect.token.is_empty() || config.connect.token_file.is_some()) {
            let message = "cannot be set together with connect.token or connect.token_file";
            return Err(AgentError::Config(Invalid::new("token_provider", message)));
        }
        let trusted = TrustedProxies::parse(&trusted_proxies).map_err(AgentError::Config)?;
        config.validate().map_err(AgentError::Config)?;

        let agent = Agent::build(&config, threads, &Traces::default(), None)?;
        if let Some(provider) = provider {
            agent.cluster.tokens.set_provider(provider);
        }

        // The handle needs the configuration only for its defaults.
        config.listeners = Vec::new();
        config.endpoints = Vec::new();
        Ok(Handle::new(Running::spawn(agent, config, trusted)))
    }

    /// Starts the agent and waits for its first tunnel.
    ///
    /// # Errors
    /// Fails in the same cases as [`start`](Builder::start) and [`Handle::connected`].
    pub async fn connect(self) -> Result<Handle, AgentError> {
        let handle = self.start()?;
        handle.connected().await?;
        Ok(handle)
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("url", &self.config.connect.shown_url()).finish_non_exhaustive()
    }
}
