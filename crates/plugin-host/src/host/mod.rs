//! The plugin host, which owns the current chain and swaps in new versions once they are loaded.
//!
//! Start at [`Host::take_with_methods`], which loads a plugin list, and [`Host::watch`], which follows its files. Each
//! plugin of the list has a `slot`. `auth_methods` checks a new version, `tick` and `unload` run the hooks of its
//! lifetime, and `status` reports on it.

pub(crate) mod auth_methods;
mod slot;
pub(crate) mod status;
mod tick;
mod unload;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use piko_store::StoreHandle;
use prometheus::Registry;
use slot::{PolledFiles, Slot, fingerprint, slot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use crate::chain::Chain;
use crate::config::PluginConfig;
use crate::contract::hooks::Hook;
use crate::host::auth_methods::AuthMethods;
use crate::host::unload::DRAIN_TIMEOUT;
use crate::isolation::fairness::FairLimit;
use crate::limits::MAX_WAITING;
use crate::load::cache::Cache;
use crate::load::component::LoadError;
use crate::load::engine::Runtime;
use crate::node::directory::Directory;
use crate::node::environment::Environment;
use crate::node::metrics::Metrics;
use crate::node::shared::Shared;
use crate::node::time::Clock;
use crate::version::Version;

/// Polling interval for plugin files. A change is picked up once two polls agree.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between progress messages while a plugin loads.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// The host's dependencies on its node.
pub struct HostOptions {
    /// Cluster queries for plugins.
    pub directory: Arc<dyn Directory>,
    /// The node's registry, for the metrics of all plugins.
    pub registry: Registry,
    /// The directory for compiled plugins. With `None`, every start recompiles them.
    pub cache: Option<PathBuf>,
    /// The shared store. With `None`, plugins keep all state in memory.
    pub store: Option<Arc<StoreHandle>>,
    /// The clock that plugins read.
    pub clock: Arc<Clock>,
}

impl HostOptions {
    /// Options for a host outside a node, with its own metrics.
    pub fn new(directory: Arc<dyn Directory>, cache: Option<PathBuf>) -> HostOptions {
        HostOptions { directory, registry: Registry::new(), cache, store: None, clock: Arc::default() }
    }

    pub(crate) fn environment(self) -> Arc<Environment> {
        Arc::new(Environment {
            directory: self.directory,
            store: self.store,
            clock: self.clock,
            metrics: Metrics::new(&self.registry),
            waiting: FairLimit::new(MAX_WAITING),
            parking: Arc::default(),
            runtime: tokio::runtime::Handle::current(),
            background: TaskTracker::new(),
        })
    }
}

/// A failure to start the host or load a plugin list.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// wasmtime could not reserve its memory, or a thread could not be spawned.
    #[error("plugins: the engine cannot start: {0}")]
    Engine(String),
    /// The cache directory is unusable.
    #[error("plugin_cache_dir: {}: {source}", path.display())]
    Cache {
        /// The directory as configured.
        path: PathBuf,
        /// The I/O or permission error.
        source: std::io::Error,
    },
    /// A plugin failed to load, so the whole list was rejected.
    #[error("plugins[{index}].path: plugin {name:?}: {} {source}", path.display())]
    Plugin {
        /// The plugin's zero-based index in the list.
        index: usize,
        /// The plugin's configured name.
        name: String,
        /// The plugin's file, or its URL without credentials.
        path: PathBuf,
        /// The reason that the plugin did not load.
        source: LoadError,
    },
}

/// The occasion for loading a plugin list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// Node startup. Plugins with `wait_until_loaded: false` load in the background.
    Start,
    /// A reload. The current plugins keep running until the whole new list is loaded.
    Reload,
}

/// The result of a reload.
#[derive(Debug, PartialEq, Eq)]
pub struct ReloadCounts {
    /// Plugins loaded because their file or configuration changed.
    pub loaded: usize,
    /// Plugins in the new chain.
    pub total: usize,
}

/// All plugins of a node.
pub struct Host {
    runtime: Arc<Runtime>,
    cache: Option<Arc<Cache>>,
    env: Arc<Environment>,
    /// The chain. A new plugin list replaces the outer pointer, and a changed file the inner one. See [`Host::live`].
    current: ArcSwap<ArcSwap<Chain>>,
    slots: Mutex<Vec<Slot>>,
    /// The methods that the current list was checked against. A new version of a plugin's file must pass that check
    /// too.
    auth_methods: Mutex<AuthMethods>,
    /// The replaced versions that wait for their requests before `on-unload`.
    unloading: TaskTracker,
    /// The signal for the replaced versions to stop waiting for their requests.
    shutdown: CancellationToken,
    /// The lock that serializes reloads.
    reloading: tokio::sync::Mutex<()>,
}

impl Host {
    /// Starts the host and loads every plugin.
    pub async fn start(options: HostOptions, plugins: &[PluginConfig]) -> Result<Host, HostError> {
        let runtime = Runtime::new().map_err(|e| HostError::Engine(format!("{e:#}")))?;
        let cache = match options.cache.clone() {
            Some(path) => {
                Some(Arc::new(Cache::open(&path).map_err(|source| HostError::Cache { path, source })?))
            }
            None => None,
        };
        let host = Host {
            runtime: Arc::new(runtime),
            cache,
            env: options.environment(),
            current: ArcSwap::default(),
            slots: Mutex::default(),
            auth_methods: Mutex::default(),
            unloading: TaskTracker::new(),
            shutdown: CancellationToken::new(),
            reloading: tokio::sync::Mutex::default(),
        };
        host.take(plugins, When::Reload).await?;
        Ok(host)
    }

    /// The current chain. A request calls this once and keeps the result.
    pub fn current(&self) -> Arc<Chain> {
        self.current.load().load_full()
    }

    /// The chain of the current plugin list. It follows changes of the plugins' files, but [`Host::take`] starts a new one,
    /// so that a node can switch to it together with the rest of its configuration.
    pub fn live(&self) -> Arc<ArcSwap<Chain>> {
        self.current.load_full()
    }

    /// Waits for the work that requests left behind: `on-complete`, chunk hooks and detached backend requests.
    pub async fn flush(&self) {
        self.env.background.close();
        self.env.background.wait().await;
        self.env.background.reopen();
    }

    /// Runs the remaining `on-unload` hooks, which takes up to 3 s. Call it at shutdown, after [`Host::flush`].
    pub async fn unload(&self) {
        self.shutdown.cancel();
        self.unloading.close();
        let chain = self.current();
        // Failures have been logged and counted.
        let _ = tokio::join!(chain.on_unload(), self.unloading.wait());
    }

    /// Replaces the plugin list atomically, reusing unchanged plugins. Plugins that startup does not wait for are
    /// loaded by [`Host::watch`].
    pub async fn take(&self, plugins: &[PluginConfig], when: When) -> Result<ReloadCounts, HostError> {
        self.take_with_methods(plugins, AuthMethods::default(), when).await
    }

    /// Replaces the plugin list like [`Host::take`], but refuses a list whose hooks do not fit the methods of `any_of`.
    pub async fn take_with_methods(
        &self,
        plugins: &[PluginConfig],
        methods: AuthMethods,
        when: When,
    ) -> Result<ReloadCounts, HostError> {
        let _guard = self.reloading.lock().await;
        let old = self.slots.lock().clone();
        let mut slots = Vec::with_capacity(plugins.len());
        let mut loaded = 0;
        for (index, config) in plugins.iter().enumerate() {
            let refused = |source| HostError::Plugin {
                index,
                name: config.name.clone(),
                path: config.shown_path(),
                source,
            };
            // Fingerprint before reading, so `watch` notices a change in between.
            let last_seen = fingerprint(config, None);
            let before = old.iter().find(|slot| slot.version.config.name == config.name);
            if let Some(same) = before
                && same.version.config == *config
                && same.last_seen == last_seen
                && !same.is_stale()
            {
                methods.check(&same.version).map_err(refused)?;
                slots.push(same.clone());
                continue;
            }
            if when == When::Start && !config.wait_until_loaded && last_seen.is_some() {
                slots.push(self.pending(config));
                continue;
            }
            let version = self.load(config, &methods, before, when).await.map_err(refused)?;
            slots.push(slot(version, before, last_seen));
            loaded += 1;
        }

        let total = slots.len();
        *self.auth_methods.lock() = methods;
        self.swap(slots, Arc::default()).await;
        Ok(ReloadCounts { loaded, total })
    }

    /// Reloads plugins whose files change, retries failed downloads and runs `on-tick`, until stopped.
    pub async fn watch(self: Arc<Self>, stop: CancellationToken) {
        let mut previous_poll: Vec<PolledFiles> = Vec::new();
        loop {
            self.maintain(&stop);
            if stop.run_until_cancelled(tokio::time::sleep(WATCH_INTERVAL)).await.is_none() {
                return;
            }

            let slots = self.slots.lock().clone();
            let poll: Vec<_> =
                slots.iter().map(|slot| PolledFiles::of(&slot.version.config, &previous_poll)).collect();
            for (slot, polled) in slots.iter().zip(&poll) {
                if slot.needs_reload(polled, &previous_poll) {
                    let load = self.reload_file(&slot.version.config.name);
                    // Compilation may outlast the shutdown grace period.
                    stop.run_until_cancelled(load).await;
                }
            }
            previous_poll = poll;
        }
    }

    /// Starts the `on-tick` timers of new versions, and maintains each pool of instances.
    fn maintain(&self, stop: &CancellationToken) {
        for version in &self.current().plugins {
            tick::ensure_started(version, stop);
            if let Some(pool) = &version.pool {
                pool.maintain();
            }
        }
    }

    /// Loads a plugin's files again. If the new version is refused, the old one keeps running.
    async fn reload_file(&self, name: &str) {
        let _guard = self.reloading.lock().await;
        let mut slots = self.slots.lock().clone();
        // A reload may have removed the plugin since `watch` polled.
        let Some(at) = slots.iter().position(|slot| slot.version.config.name == name) else { return };
        let before = slots[at].clone();
        // Fingerprint before reading, as in `take`.
        let last_seen = fingerprint(&before.version.config, None);
        let methods = self.auth_methods.lock().clone();

        match self.load(&before.version.config, &methods, Some(&before), When::Reload).await {
            Ok(version) => slots[at] = slot(version, Some(&before), last_seen),
            Err(e) => {
                let path = before.version.config.shown_path().display().to_string();
                match &before.version.pool {
                    Some(_) => warn!(plugin = name, "new version refused, keeping the old one: {path} {e}"),
                    None => {
                        warn!(plugin = name, "plugin refused, on_error applies to its requests: {path} {e}")
                    }
                }
                before.version.shared.reloaded("refused");
                slots[at] = before.refuse(&e, last_seen);
            }
        }
        self.swap(slots, self.live()).await;
    }

    /// Loads and checks a new version. The future is boxed, so that the loader is compiled only in this crate.
    fn load<'a>(
        &'a self,
        config: &'a PluginConfig,
        methods: &'a AuthMethods,
        before: Option<&'a Slot>,
        when: When,
    ) -> BoxFuture<'a, Result<Version, LoadError>> {
        Box::pin(async move {
            let shared = before.map_or_else(|| self.shared(config), |slot| slot.version.shared.clone());
            let started = std::time::Instant::now();
            let load = Version::load(self.runtime.clone(), self.cache.clone(), shared, config.clone());
            let version = log_progress(load, &config.name, when).await?;
            methods.check(&version)?;
            version.shared.reloaded("loaded");
            let digest = version.compiled().map(|compiled| compiled.digest.as_str());
            let took_ms = started.elapsed().as_millis() as u64;
            info!(plugin = %config.name, digest, took_ms, "plugin loaded");
            Ok(version)
        })
    }

    fn shared(&self, config: &PluginConfig) -> Arc<Shared> {
        Arc::new(Shared::new(&config.name, self.env.clone()))
    }

    /// A slot for a plugin that loads in the background. It has no fingerprint, so `watch` sees its file as changed.
    fn pending(&self, config: &PluginConfig) -> Slot {
        let version = Arc::new(Version::pending(self.shared(config), config.clone()));
        Slot { version, number: 0, last_seen: None, refused: None, retry: None }
    }

    /// Publishes the chain of `slots` through `live`, retires the versions that it replaces, and prunes the cache.
    async fn swap(&self, slots: Vec<Slot>, live: Arc<ArcSwap<Chain>>) {
        let plugins: Vec<_> = slots.iter().map(|slot| slot.version.clone()).collect();
        let digest = |version: &Arc<Version>| Some(version.compiled()?.digest.clone());
        // This is `None` while a plugin is pending, since its digest is not known yet.
        let running_digests: Option<Vec<_>> = plugins.iter().map(digest).collect();

        let before = std::mem::replace(&mut *self.slots.lock(), slots);
        let chain = Arc::new(Chain::new(plugins));
        live.store(chain.clone());
        self.current.store(live);

        for slot in &before {
            let is_replaced = !chain.plugins.iter().any(|version| Arc::ptr_eq(version, &slot.version));
            if is_replaced {
                self.retire(slot.version.clone());
            }
        }

        if let Some(cache) = self.cache.clone()
            && let Some(running) = running_digests
        {
            let runtime = self.runtime.clone();
            let _ = tokio::task::spawn_blocking(move || cache.prune(&runtime.engine, &running)).await;
        }
    }

    /// Retires a replaced version. One that has `on-unload` first waits for its requests, and then runs that hook.
    fn retire(&self, version: Arc<Version>) {
        if !version.hooks.contains(Hook::Unload) {
            version.retire();
            return;
        }
        version.retired.cancel();
        let shutdown = self.shutdown.clone();
        let unload = async move {
            shutdown.run_until_cancelled(tokio::time::timeout(DRAIN_TIMEOUT, version.drained())).await;
            // A failure has been logged and counted.
            let _ = version.unload().await;
            version.retire();
        };
        self.unloading.spawn_on(unload, &self.env.runtime);
    }
}

/// Awaits `load`, logging progress periodically.
async fn log_progress<T>(load: impl Future<Output = T>, plugin: &str, when: When) -> T {
    let mut load = std::pin::pin!(load);
    let mut waited = Duration::ZERO;
    loop {
        if let Ok(loaded) = tokio::time::timeout(PROGRESS_INTERVAL, &mut load).await {
            return loaded;
        }
        waited += PROGRESS_INTERVAL;
        let waited_s = waited.as_secs();
        match when {
            When::Start => info!(
                plugin,
                waited_s, "waiting for a plugin to compile; set wait_until_loaded: false to start without it"
            ),
            When::Reload => info!(plugin, waited_s, "compiling plugin"),
        }
    }
}
