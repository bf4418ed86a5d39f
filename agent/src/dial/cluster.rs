//! The cluster as a dial target: its URL, credentials, TLS settings and forward proxy.

use std::hash::Hash;

use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use piko_net::tls::LiveClientTls;
use piko_tunnel::Settings;
use piko_tunnel::agent_info::AgentInfo;
use piko_tunnel::handshake::{LOST_TUNNELS, PARK, SUSPENDED_TUNNELS};
use piko_tunnel::resume::handshake::{Greeting, RESUMABLE};
use piko_wire::TenantId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::client_hello::HelloFallback;
use super::connections::Connections;
use super::describe::describe;
use super::instance::Instance;
use super::proxy_env;
use super::retries::Retries;
use super::token::{Source, Tokens};
use super::{DialOptions, LostTunnels, NodeConnection, Purpose};
use crate::config::ConnectConfig;
use crate::error::{AgentError, DialError};

/// A validated dial target.
pub(crate) struct Cluster {
    options: DialOptions,
    pub(crate) tokens: Tokens,
    /// The TLS settings for an `https` URL, which are reloaded when their files change.
    tls: Option<LiveClientTls>,
    /// The tunnels that have ended abruptly, for the next handshake to name.
    pub(crate) lost: LostTunnels,
    /// The tunnels that are suspended, for the next handshake to name.
    pub(crate) suspended: LostTunnels,
    pub(crate) connections: Connections,
    pub(crate) retries: Retries,
    /// When parking last failed for a tunnel.
    pub(super) tunnel_search_failed_at: Mutex<Option<Instant>>,
    /// When parking last failed for a lane.
    pub(super) lane_search_failed_at: Mutex<Option<Instant>>,
    info: AgentInfo,
    instance: Instance,
    /// This is marked as changed when the network has changed, or a tunnel has connected after an outage.
    pub(crate) path_changes: watch::Sender<()>,
}

/// What a client of `piko forward proxy` sends in place of the configured values.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Credentials {
    pub(crate) tenant: Option<TenantId>,
    pub(crate) token: Option<String>,
}

impl Cluster {
    /// Returns the host of the connect URL, unless it uses TLS.
    pub(crate) fn plain_host(&self) -> Option<String> {
        self.tls.is_none().then(|| self.options.url.host().to_owned())
    }

    /// Reads the token and TLS files without connecting.
    pub(crate) fn new(connect: &ConnectConfig) -> Result<Cluster, AgentError> {
        let tokens = Tokens::new(connect)?;
        let url = connect.parsed_url().map_err(AgentError::Config)?;
        let tls = match url.scheme() {
            "https" => Some(LiveClientTls::load(&connect.tls)?),
            _ => None,
        };
        let proxy = proxy_env::proxy(connect, &url)?;
        let first = tls.as_ref().map(LiveClientTls::current);
        let options = DialOptions {
            url,
            token: None,
            tenant_id: (!connect.tenant_id.is_empty()).then(|| connect.tenant_id.clone()),
            agent_id: format!("agent-{:08x}", rand::random::<u32>()),
            headers: connect.headers.map().clone(),
            transport: connect.transport,
            tls: first.as_ref().map(|tls| tls.config.clone()),
            server_name: first.and_then(|tls| tls.server_name),
            hello_fallback: HelloFallback::default(),
            proxy,
            prefer_websocket: false,
            tunnel: None,
            connector: None,
        };
        Ok(Cluster {
            options,
            tokens,
            tls,
            lost: LostTunnels::default(),
            suspended: LostTunnels::default(),
            connections: Connections::new(connect.max_connections),
            retries: Retries::new(),
            tunnel_search_failed_at: Mutex::default(),
            lane_search_failed_at: Mutex::default(),
            info: describe(connect),
            instance: Instance::default(),
            path_changes: watch::Sender::new(()),
        })
    }

    /// Applies the socket options of `settings` to tunnels and lanes.
    pub(crate) fn for_tunnels(mut self, settings: Settings) -> Cluster {
        self.options.tunnel = Some(settings);
        self
    }

    /// Names the agent after its configuration, so that nodes recognize a restart.
    pub(crate) fn with_instance(mut self, listeners: impl Hash) -> Cluster {
        self.instance =
            Instance::new((self.options.url.to_string(), &self.info.name, &self.info.labels, listeners));
        self
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn simulate(&mut self, network: super::Connector, instance: u64) {
        self.options.connector = Some(network);
        self.instance = Instance::named(instance);
    }

    /// Makes `connect.transport: auto` try WebSocket first.
    pub(crate) fn prefer_websocket(&mut self) {
        self.options.prefer_websocket = true;
    }

    /// Returns the host and port that a dial connects to: the forward proxy's, or else the cluster's.
    pub(crate) fn first_hop(&self) -> (&str, u16) {
        let DialOptions { proxy, url, .. } = &self.options;
        proxy.as_ref().map_or((url.host(), url.port()), |proxy| proxy.host_and_port())
    }

    /// Connects directly from now on. Returns whether there was a forward proxy.
    pub(crate) fn bypass_proxy(&mut self) -> bool {
        self.options.proxy.take().is_some()
    }

    /// Returns the source of the token, if nodes authenticate the agent by it. A configured `x-piko-authorization`
    /// header would take precedence.
    pub(crate) fn renewable_token(&self) -> Option<watch::Receiver<Source>> {
        (!self.options.headers.contains_key(piko_wire::headers::AUTHORIZATION))
            .then(|| self.tokens.subscribe())
    }

    /// Connects to any node of the cluster.
    pub(crate) async fn dial(&self, purpose: &Purpose) -> Result<NodeConnection, AgentError> {
        self.dial_as(purpose, &Credentials::default()).await
    }

    /// Connects like [`Cluster::dial`], but offers resumption if it is enabled, and returns the node's greeting.
    /// `on_upgrade` runs after the 101, before the greeting arrives.
    pub(crate) async fn dial_resumable(
        &self,
        purpose: &Purpose,
        mut headers: HeaderMap,
        on_upgrade: impl FnOnce(),
    ) -> Result<(NodeConnection, Option<Greeting>), AgentError> {
        if self.options.tunnel.as_ref().is_some_and(|tunnel| tunnel.resume) {
            headers.insert(RESUMABLE, HeaderValue::from(1));
            self.instance.write(&mut headers);
        } else if !headers.contains_key(PARK) {
            return Ok((self.dial(purpose).await?, None));
        }
        let connection = self.dial_with(purpose, &Credentials::default(), headers).await?;
        self.instance.announced();
        on_upgrade();
        let failed = |error| DialError::Connect(self.options.url.to_string(), error);
        let (greeting, io) = Greeting::receive(connection.io).await.map_err(failed)?;
        Ok((NodeConnection { io, ..connection }, greeting))
    }

    /// Connects like [`Cluster::dial`], but with the credentials of a client.
    pub(crate) fn dial_as<'a>(
        &'a self,
        purpose: &'a Purpose,
        client: &'a Credentials,
    ) -> BoxFuture<'a, Result<NodeConnection, AgentError>> {
        // The future is boxed, so that it is compiled only in this crate.
        Box::pin(self.dial_with(purpose, client, HeaderMap::new()))
    }

    async fn dial_with(
        &self,
        purpose: &Purpose,
        client: &Credentials,
        headers: HeaderMap,
    ) -> Result<NodeConnection, AgentError> {
        let mut options = self.options.clone();
        let is_resumption = matches!(purpose, Purpose::Resume(_));
        options.headers.extend(headers);
        options.tenant_id = client.tenant.as_ref().map(TenantId::to_string).or(options.tenant_id);
        options.token = match &client.token {
            Some(token) => {
                // The configured header would take precedence over the client's token, so that any token would do.
                options.headers.remove(piko_wire::headers::AUTHORIZATION);
                Some(token.clone())
            }
            // The node does not wait for a slow provider.
            None if is_resumption && let Some(last) = self.tokens.last_valid() => Some(last),
            None => self.tokens.fetch().await?,
        };
        if let Some(tls) = &self.tls {
            options.tls = Some(tls.current().config);
        }

        let is_tunnel = matches!(purpose, Purpose::Tunnel { .. });
        let mut reports = None;
        if is_tunnel {
            self.info.write(&mut options.headers);
            let lost = self.lost.write(LOST_TUNNELS, &mut options.headers);
            let suspended = self.suspended.write(SUSPENDED_TUNNELS, &mut options.headers);
            reports = Some((lost, suspended));
        }

        let dialed = super::dial(&options, purpose).await;
        if matches!(
            dialed,
            Ok(_) | Err(DialError::Refused { by_node: true, status: http::StatusCode::CONFLICT, .. })
        ) {
            self.connections.reached();
        }
        // A node acts on the report before it refuses a second tunnel.
        if matches!(dialed, Ok(_) | Err(DialError::Refused { status: http::StatusCode::CONFLICT, .. }))
            && let Some((lost, suspended)) = &reports
        {
            self.lost.reported(lost);
            self.suspended.reported(suspended);
        }
        if is_resumption
            && matches!(dialed, Err(DialError::Refused { status: http::StatusCode::UNAUTHORIZED, .. }))
        {
            // A fresh token is fetched for the next attempt.
            self.tokens.fetch().await?;
        }
        Ok(dialed?)
    }
}
