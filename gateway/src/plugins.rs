//! Plugin loading and reloading, and the cluster directory that plugins query.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use http::{Request, Response};
use piko_plugin_host::{
    AuthMethods, Chain, Directory, Generation, Hook, Host, HostError, HostOptions, PluginConfig,
    PluginStatus, ReloadCounts, SendError, UpstreamIds, When,
};
use piko_policy::PluginHooks;
use piko_store::StoreHandle;
use piko_wire::{EndpointKey, RouteId, TenantId};
use prometheus::Registry;
use tokio::sync::{Mutex, Notify};
use tokio_util::sync::CancellationToken;

use crate::cluster::Table;
use crate::route::preference::agent_id;
use crate::route::{Router, subrequest};

/// The plugins' view of the cluster. It is empty at first, because plugins load before the cluster starts.
#[derive(Default)]
pub(crate) struct ClusterDirectory {
    table: OnceLock<Arc<Table>>,
    router: OnceLock<Weak<Router>>,
}

impl ClusterDirectory {
    /// Connects the directory to the cluster, once that has started.
    pub(crate) fn set(&self, table: Arc<Table>, router: &Arc<Router>) {
        let _ = self.router.set(Arc::downgrade(router));
        let _ = self.table.set(table);
    }

    /// The listener that would serve an endpoint, which may be a wildcard, and its number of upstreams.
    fn listener(&self, endpoint: &str) -> Option<(EndpointKey, u32)> {
        let EndpointKey { tenant, endpoint } = endpoint.parse().ok()?;
        let table = self.table.get()?;
        let wildcards = endpoint.wildcards().filter_map(|wildcard| wildcard.parse().ok());
        let names = std::iter::once(endpoint.clone()).chain(wildcards);
        let mut keys = names.map(|endpoint| EndpointKey { tenant: tenant.clone(), endpoint });
        keys.find_map(|key| {
            let count = table.upstreams(&key);
            (count > 0).then_some((key, count))
        })
    }
}

/// The sorted IDs of the agents that would take a new request on one of these routes.
fn usable_ids(router: &Router, routes: &[RouteId]) -> Vec<String> {
    let keys = BTreeSet::from_iter(routes.iter().flat_map(|route| router.usable_agents(route)));
    keys.into_iter().map(|key| agent_id(key).into()).collect()
}

impl Directory for ClusterDirectory {
    fn endpoints(&self, prefix: &str, limit: usize) -> Vec<String> {
        let found = self.table.get().map(|table| table.endpoints(prefix, limit)).unwrap_or_default();
        found.iter().map(ToString::to_string).collect()
    }

    fn upstreams(&self, endpoint: &str) -> u32 {
        self.listener(endpoint).map_or(0, |(_, count)| count)
    }

    fn upstream_ids(&self, endpoint: &str) -> UpstreamIds {
        let router = self.router.get().and_then(Weak::upgrade);
        let Some(router) = router else { return UpstreamIds::Known(Vec::new()) };
        let Some((listener, _)) = self.listener(endpoint) else { return UpstreamIds::Known(Vec::new()) };
        let routes = RouteId::all(&listener);
        if routes.iter().all(|route| router.knows_usable_agents(route)) {
            return UpstreamIds::Known(usable_ids(&router, &routes));
        }
        UpstreamIds::Queried(Box::pin(async move {
            join_all(routes.iter().map(|route| router.learn_usable_agents(route))).await;
            usable_ids(&router, &routes)
        }))
    }

    fn endpoint(&self, tenant: Option<&str>, name: &str) -> Option<String> {
        let tenant = tenant.map(str::parse::<TenantId>).transpose().ok()?;
        EndpointKey::within(tenant.as_ref(), name).ok().map(|key| key.to_string())
    }

    fn send<'a>(
        &'a self,
        endpoint: &'a str,
        request: Request<Bytes>,
        max_body: usize,
    ) -> BoxFuture<'a, Result<Response<Bytes>, SendError>> {
        Box::pin(async move {
            let not_running = || SendError::Unreachable("the node is not running".into());
            let router = self.router.get().and_then(Weak::upgrade).ok_or_else(not_running)?;
            let endpoint: EndpointKey = endpoint.parse().map_err(|_| not_running())?;
            // A call on behalf of a client's request carries the tenants' generation from when that request began.
            let generation = match request.extensions().get::<Generation>() {
                Some(generation) => generation.0,
                None => router.owners.generation(),
            };
            subrequest::send(&router, &endpoint, generation, request, max_body).await
        })
    }
}

/// The plugins of one configuration. Only a change of their files replaces the chain.
#[derive(Clone)]
pub(crate) struct LiveChain(Option<Arc<ArcSwap<Chain>>>);

impl LiveChain {
    /// The current chain, or `None` if there are no plugins.
    pub(crate) fn current(&self) -> Option<Arc<Chain>> {
        self.0.as_ref().map(|chain| chain.load_full()).filter(|chain| !chain.is_empty())
    }

    /// Whether any plugin may read the client's token.
    pub(crate) fn reads_token(&self) -> bool {
        self.0.as_ref().is_some_and(|chain| chain.load().reads_token())
    }

    /// The hooks of the plugins that match an endpoint.
    pub(crate) fn hooks_for(&self, endpoint: &EndpointKey) -> PluginHooks {
        let hooks = self.current().map(|chain| chain.hooks_for(&endpoint.to_string())).unwrap_or_default();
        let sees_http = hooks.has(Hook::Request) || hooks.has(Hook::RequestBody) || hooks.sees_response();
        PluginHooks { sees_http, sees_tcp: hooks.has(Hook::Connect) }
    }
}

/// The node's plugins. The WebAssembly engine starts only when the first plugin is loaded.
pub(crate) struct Plugins {
    directory: Arc<ClusterDirectory>,
    registry: Registry,
    /// The configured `plugin_cache_dir`, or `None` for the default.
    cache: Option<PathBuf>,
    store: Arc<StoreHandle>,
    host: OnceLock<Arc<Host>>,
    /// The lock that serializes loads.
    starting: Mutex<()>,
    /// The signal that `host` has been set, for which [`Plugins::watch`] waits.
    started: Notify,
}

impl Plugins {
    /// Creates an empty set. Call [`Plugins::load`] to fill it.
    pub(crate) fn new(
        directory: Arc<ClusterDirectory>,
        registry: Registry,
        cache: Option<PathBuf>,
        store: Arc<StoreHandle>,
    ) -> Self {
        let host = OnceLock::new();
        let starting = Mutex::default();
        let started = Notify::new();
        Plugins { directory, registry, cache, store, host, starting, started }
    }

    /// The chain of the list that was loaded last.
    pub(crate) fn live(&self) -> LiveChain {
        LiveChain(self.host.get().map(|host| host.live()))
    }

    /// The status of every plugin, in chain order.
    pub(crate) fn status(&self) -> Vec<PluginStatus> {
        self.host.get().map(|host| host.status()).unwrap_or_default()
    }

    /// Loads a new list of plugins. It takes effect with the next [`LiveChain`] that [`Plugins::live`] returns.
    ///
    /// # Errors
    /// Returns an error if any plugin fails to load. The current chain then stays in place.
    pub(crate) async fn load(
        &self,
        plugins: &[PluginConfig],
        methods: AuthMethods,
        when: When,
    ) -> Result<ReloadCounts, HostError> {
        let _guard = self.starting.lock().await;
        let host = match self.host.get() {
            Some(host) => host,
            None if plugins.is_empty() => return Ok(ReloadCounts { loaded: 0, total: 0 }),
            None => self.start_host().await?,
        };
        host.take_with_methods(plugins, methods, when).await
    }

    /// Starts the WebAssembly engine. The caller holds `starting`.
    async fn start_host(&self) -> Result<&Arc<Host>, HostError> {
        let options = HostOptions {
            directory: self.directory.clone(),
            registry: self.registry.clone(),
            // A configured directory is always used. The default is used only if it passes its checks.
            cache: self.cache.clone().or_else(piko_plugin_host::default_cache),
            store: Some(self.store.clone()),
            clock: Arc::default(),
        };
        // The host starts without plugins. It can register its metrics only once, so a plugin that fails to load must
        // not take the host with it.
        let host = Host::start(options, &[]).await?;
        let host = self.host.get_or_init(|| Arc::new(host));
        self.started.notify_one();
        Ok(host)
    }

    /// Waits for `on-complete` calls and detached backend requests.
    pub(crate) async fn flush(&self) {
        if let Some(host) = self.host.get() {
            host.flush().await;
        }
    }

    /// Runs the `on-unload` hooks.
    pub(crate) async fn unload(&self) {
        if let Some(host) = self.host.get() {
            host.unload().await;
        }
    }

    /// Reloads plugins whose files change and runs their timers, until stopped.
    pub(crate) async fn watch(self: Arc<Self>, stop: CancellationToken) {
        while self.host.get().is_none() {
            if stop.run_until_cancelled(self.started.notified()).await.is_none() {
                return;
            }
        }
        if let Some(host) = self.host.get() {
            host.clone().watch(stop).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unqualified_endpoint_uses_the_request_tenant() {
        let endpoint = |tenant, name| ClusterDirectory::default().endpoint(tenant, name);
        assert_eq!(endpoint(Some("acme"), "shop").as_deref(), Some("acme/shop"));
        assert_eq!(endpoint(Some("acme"), "other/shop").as_deref(), Some("other/shop"));
        assert_eq!(endpoint(None, "shop").as_deref(), Some("shop"));
        assert_eq!(endpoint(Some("acme"), "a b"), None);
    }
}
