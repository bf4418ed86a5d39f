//! What requests are served by: made of the configuration, for each worker its own, and replaced whole when that is
//! read again. A request ends with what it began with.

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
use crate::phase::Phase;
use crate::route::Router;

/// What stays for as long as the port is open.
pub(crate) struct Parts {
    pub(crate) rules: Arc<ArcSwap<Rules>>,
    pub(crate) router: Arc<Router>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) traces: Traces,
    pub(crate) phase: watch::Receiver<Phase>,
    pub(crate) close_websockets: CancellationToken,
    pub(crate) abort_requests: CancellationToken,
}

/// A configuration, and what of it could have been wrong, made already.
pub(crate) struct PreparedConfig {
    pub(crate) config: ProxyConfig,
    pub(crate) auth: Arc<Guard>,
    pub(crate) pages: Pages,
}

/// What all workers serve by.
pub(crate) struct SharedSnapshot {
    config: ProxyConfig,
    auth: Arc<Guard>,
    pages: Arc<Pages>,
    rules: Rules,
}

/// What one worker serves by.
pub(crate) struct Snapshot {
    pub(crate) proxy: Arc<HttpProxy<Gateway>>,
    /// Bytes that the fields of a head may have.
    pub(crate) max_header_bytes: usize,
    /// Of connections that are accepted from now on.
    pub(crate) connections: ConnLimits,
    /// Who begins each connection by saying who its client is.
    pub(crate) proxy_protocol_sources: TrustedProxies,
}

impl SharedSnapshot {
    pub(crate) fn new(prepared: PreparedConfig, rules: Rules) -> SharedSnapshot {
        let PreparedConfig { config, auth, pages } = prepared;
        SharedSnapshot { config, auth, pages: Arc::new(pages), rules }
    }

    /// The next one. Requests at work are counted on, unless the limits are others: those of before end uncounted.
    pub(crate) fn reloaded(&self, prepared: PreparedConfig, parts: &Parts) -> SharedSnapshot {
        let rules = self.rules.reload(&self.config, &prepared.config, &parts.metrics);
        parts.rules.store(Arc::new(rules.clone()));
        SharedSnapshot::new(prepared, rules)
    }

    /// For one worker: no two threads count or wait at one place.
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
            policies,
            // Checked with the rest of the configuration.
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
        // Else Pingora refuses CONNECT by itself: without a code, and unseen by log and metrics.
        let mut options = HttpServerOptions::default();
        options.allow_connect_method_proxying = true;
        proxy.server_options = Some(options);
        let connections = ConnLimits {
            first_byte: None,
            // The head's limit, if there is one, counts TLS.
            tls: head.unwrap_or(piko_net::tls::HANDSHAKE_TIMEOUT),
            head,
            idle,
            write,
            http: true,
        };
        let proxy_protocol_sources = if config.proxy_protocol { &config.trusted_proxies[..] } else { &[] };
        let proxy_protocol_sources = TrustedProxies::parse(proxy_protocol_sources).unwrap_or_default();
        Snapshot { proxy: Arc::new(proxy), max_header_bytes, connections, proxy_protocol_sources }
    }
}
