//! Per-worker configuration snapshots, replaced atomically on reload. A request keeps the snapshot that it started
//! with.

use std::sync::Arc;

use arc_swap::ArcSwap;
use piko_auth::Guard;
use piko_net::ConnLimits;
use piko_telemetry::access_log::{AccessLog, Side};
use piko_telemetry::traces::Traces;
use pingora_core::apps::HttpServerOptions;
use pingora_core::server::configuration::ServerConf;
use pingora_proxy::HttpProxy;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::gateway::{Gateway, Timeouts};
use super::local_reply::pages::Pages;
use super::rules::Rules;
use crate::config::{ProxyConfig, TrustedProxies};
use crate::metrics::Metrics;
use crate::policy::set::PolicySet;
use crate::replicated::reservations::Reservations;
use crate::route::Router;
use crate::runtime::phase::Phase;

/// Components that survive a reload.
pub(crate) struct Parts {
    pub(crate) rules: Arc<ArcSwap<Rules>>,
    pub(crate) reservations: Arc<Reservations>,
    pub(crate) router: Arc<Router>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) traces: Traces,
    pub(crate) phase: watch::Receiver<Phase>,
    pub(crate) close_websockets: CancellationToken,
    pub(crate) abort_requests: CancellationToken,
}

/// A configuration with its fallible parts already built, so that applying it cannot fail.
pub(crate) struct PreparedConfig {
    pub(crate) config: ProxyConfig,
    pub(crate) auth: Arc<Guard>,
    pub(crate) pages: Pages,
    pub(crate) policy_set: Arc<PolicySet>,
}

/// The state shared by all workers' snapshots.
pub(crate) struct SharedSnapshot {
    config: ProxyConfig,
    auth: Arc<Guard>,
    pages: Arc<Pages>,
    rules: Rules,
}

/// One worker's snapshot.
pub(crate) struct Snapshot {
    pub(crate) proxy: Arc<HttpProxy<Gateway>>,
    /// Maximum size of the request headers, in bytes.
    pub(crate) max_header_bytes: usize,
    /// Limits for newly accepted connections.
    pub(crate) connections: ConnLimits,
    /// Peers that must start each connection with a PROXY protocol header.
    pub(crate) proxy_protocol_sources: TrustedProxies,
    /// The TLS server name under which agents connect.
    pub(crate) agent_host: Option<String>,
}

impl SharedSnapshot {
    pub(crate) fn new(prepared: PreparedConfig, rules: Rules) -> SharedSnapshot {
        let PreparedConfig { config, auth, pages, .. } = prepared;
        SharedSnapshot { config, auth, pages: Arc::new(pages), rules }
    }

    pub(crate) fn config(&self) -> &ProxyConfig {
        &self.config
    }

    /// Builds the successor. In-flight requests keep counting toward the concurrency limits, unless the limits changed.
    pub(crate) fn reloaded(&self, prepared: PreparedConfig, parts: &Parts) -> SharedSnapshot {
        let rules =
            self.rules.reload(&self.config, &prepared.config, prepared.policy_set.clone(), &parts.metrics);
        parts.rules.store(Arc::new(rules.clone()));
        SharedSnapshot::new(prepared, rules)
    }

    /// Builds a snapshot for one worker, so that threads do not contend on reference counts or waiter lists.
    pub(crate) fn snapshot(&self, parts: &Parts) -> Snapshot {
        let config = &self.config;
        let http = &config.http;
        let (head, idle, write) =
            (http.read_header_timeout.limit(), http.idle_timeout.limit(), http.write_timeout.limit());
        let max_header_bytes = http.header_limit();
        let Rules { domains, policies, .. } = self.rules.clone();
        let gateway = Gateway {
            router: parts.router.clone(),
            metrics: parts.metrics.clone(),
            auth: self.auth.clone(),
            pages: self.pages.clone(),
            domains,
            reservations: parts.reservations.clone(),
            policies,
            policy_set: self.rules.policy_set().clone(),
            // Already validated with the configuration.
            trusted_proxies: TrustedProxies::parse(&config.trusted_proxies).unwrap_or_default(),
            access_log: AccessLog::new(&config.access_log, Side::Node),
            traces: parts.traces.clone(),
            phase: parts.phase.clone(),
            close_websockets: parts.close_websockets.clone(),
            abort_requests: parts.abort_requests.child_token(),
            timeouts: Timeouts { request_body: http.read_timeout.limit(), write },
            max_header_bytes,
            underscore_headers: http.underscore_headers,
            keep_alive: idle.is_some(),
        };
        let mut proxy = HttpProxy::new(gateway, Arc::new(ServerConf::default()));
        // Otherwise Pingora rejects CONNECT itself, with no error code, access log line or metrics.
        let mut options = HttpServerOptions::default();
        options.allow_connect_method_proxying = true;
        proxy.server_options = Some(options);
        let connections = ConnLimits {
            first_byte: None,
            // The header timeout, if set, also covers the TLS handshake.
            tls: head.unwrap_or(piko_net::tls::HANDSHAKE_TIMEOUT),
            head,
            idle,
            write,
            http: true,
        };
        let proxy_protocol_sources = if config.proxy_protocol { &config.trusted_proxies[..] } else { &[] };
        let proxy_protocol_sources = TrustedProxies::parse(proxy_protocol_sources).unwrap_or_default();
        let agent_host = Some(config.agent_host.clone()).filter(|host| !host.is_empty());
        Snapshot { proxy: Arc::new(proxy), max_header_bytes, connections, proxy_protocol_sources, agent_host }
    }
}
