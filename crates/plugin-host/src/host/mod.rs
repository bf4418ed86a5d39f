//! Holds the current chain; loads new versions aside and swaps them in.

mod slot;
pub(crate) mod status;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use piko_units::file::Fingerprint;
use prometheus::Registry;
use slot::{Slot, fingerprint, slot};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::cache::Cache;
use crate::chain::Chain;
use crate::component::LoadError;
use crate::config::PluginConfig;
use crate::directory::Directory;
use crate::engine::Runtime;
use crate::metrics::Metrics;
use crate::pool::Pool;
use crate::shared::Shared;
use crate::version::Version;

/// How often plugin files are looked at. A change counts once it looks the same twice.
const WATCH: Duration = Duration::from_millis(500);

/// How long a plugin may take to load before the log says so, and again after each such time.
const PATIENCE: Duration = Duration::from_secs(3);

/// What a host needs of its node.
pub struct HostOptions {
    /// What plugins may ask about the cluster.
    pub directory: Arc<dyn Directory>,
    /// The node's registry, for the metrics of all plugins.
    pub registry: Registry,
    /// Where compiled plugins are kept. With `None` nowhere: each start compiles them anew.
    pub cache: Option<PathBuf>,
}

/// A plugin that cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The engine cannot start: wasmtime could not reserve its memory, or no thread could be made.
    #[error("plugins: the engine cannot start: {0}")]
    Engine(String),
    /// The directory of compiled plugins is not good.
    #[error("plugin_cache_dir: {}: {source}", path.display())]
    Cache {
        /// The directory as configured.
        path: PathBuf,
        /// The system's error, or whose the directory should be.
        source: std::io::Error,
    },
    /// One plugin of the list cannot be loaded. None of the new list is taken then.
    #[error("plugins[{index}].path: plugin {name:?}: {} {source}", path.display())]
    Plugin {
        /// Its place in the list, from 0.
        index: usize,
        /// Its configured name.
        name: String,
        /// The file that was read for it.
        path: PathBuf,
        /// What is wrong with it.
        source: LoadError,
    },
}

/// When a list of plugins is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// The node starts: it has no plugins yet, and does not wait for those that say so.
    Start,
    /// What runs goes on until all of the new list is loaded.
    Reload,
}

/// How much a reload changed.
#[derive(Debug, PartialEq, Eq)]
pub struct ReloadCounts {
    /// Plugins that were loaded anew, for a new file or a new configuration.
    pub loaded: usize,
    /// Plugins in the chain now.
    pub total: usize,
}

/// All plugins of a node.
pub struct Host {
    runtime: Arc<Runtime>,
    cache: Option<Arc<Cache>>,
    directory: Arc<dyn Directory>,
    metrics: Arc<Metrics>,
    current: ArcSwap<Chain>,
    slots: Mutex<Vec<Slot>>,
    /// One reload at a time.
    reloading: tokio::sync::Mutex<()>,
}

impl Host {
    /// Loads every plugin, or says which cannot be.
    pub async fn start(options: HostOptions, plugins: &[PluginConfig]) -> Result<Host, HostError> {
        let runtime = Runtime::new().map_err(|e| HostError::Engine(format!("{e:#}")))?;
        let cache = match options.cache {
            Some(path) => {
                Some(Arc::new(Cache::open(&path).map_err(|source| HostError::Cache { path, source })?))
            }
            None => None,
        };
        let host = Host {
            runtime: Arc::new(runtime),
            cache,
            directory: options.directory,
            metrics: Arc::new(Metrics::new(&options.registry)),
            current: ArcSwap::default(),
            slots: Mutex::default(),
            reloading: tokio::sync::Mutex::default(),
        };
        host.take(plugins, When::Reload).await?;
        Ok(host)
    }

    /// The plugins as they are now. A request takes them once.
    pub fn current(&self) -> Arc<Chain> {
        self.current.load_full()
    }

    /// Takes a whole new list: all of it or nothing. What has not changed goes on as it is. What a node that starts
    /// does not wait for is loaded by [`Host::watch`].
    pub async fn take(&self, plugins: &[PluginConfig], when: When) -> Result<ReloadCounts, HostError> {
        let _one = self.reloading.lock().await;
        let old = self.slots.lock().clone();
        let mut slots = Vec::with_capacity(plugins.len());
        let mut loaded = 0;
        for (index, config) in plugins.iter().enumerate() {
            // Before the file is read: if it changes in between, `watch` still sees something new.
            let stamp = fingerprint(&config.path, None);
            let before = old.iter().find(|slot| slot.version.config.name == config.name);
            if let Some(same) = before.filter(|slot| slot.version.config == *config && slot.stamp == stamp) {
                slots.push(same.clone());
                continue;
            }
            if when == When::Start && !config.wait_until_loaded && stamp.is_some() {
                slots.push(self.expected(config));
                continue;
            }
            let version = self.load(config, before, when).await.map_err(|source| HostError::Plugin {
                index,
                name: config.name.clone(),
                path: config.path.clone(),
                source,
            })?;
            slots.push(slot(version, before, stamp));
            loaded += 1;
        }
        let total = slots.len();
        self.swap(slots).await;
        Ok(ReloadCounts { loaded, total })
    }

    /// Reloads plugins whose files change, until stopped.
    pub async fn watch(self: Arc<Self>, stop: CancellationToken) {
        let mut seen: Vec<(PathBuf, Option<Fingerprint>)> = Vec::new();
        while stop.run_until_cancelled(tokio::time::sleep(WATCH)).await.is_some() {
            let slots = self.slots.lock().clone();
            let now: Vec<_> = slots
                .iter()
                .map(|slot| {
                    let path = &slot.version.config.path;
                    let known =
                        seen.iter().find(|(seen, _)| seen == path).and_then(|(_, known)| known.as_ref());
                    (path.clone(), fingerprint(path, known))
                })
                .collect();
            for (slot, file) in slots.iter().zip(&now) {
                // A file that is gone is no new version, and one still being written looks different next time.
                let settled = seen.contains(file) || slot.is_expected();
                if file.1.is_some() && file.1 != slot.stamp && settled {
                    let load = self.reload_file(&slot.version.config.name);
                    // Compiling may take longer than a node has to stop.
                    stop.run_until_cancelled(load).await;
                }
            }
            seen = now;
        }
    }

    async fn reload_file(&self, name: &str) {
        let _one = self.reloading.lock().await;
        let mut slots = self.slots.lock().clone();
        // A reload of the list may have taken it out since `watch` looked.
        let Some(at) = slots.iter().position(|slot| slot.version.config.name == name) else { return };
        let before = slots[at].clone();
        // Before the file is read, as in `reload`.
        let stamp = fingerprint(&before.version.config.path, None);
        match self.load(&before.version.config, Some(&before), When::Reload).await {
            Ok(version) => slots[at] = slot(version, Some(&before), stamp),
            Err(e) => {
                let path = before.version.config.path.display();
                match &before.version.pool {
                    Some(_) => warn!(plugin = name, "new version refused, the old one stays: {path} {e}"),
                    None => warn!(plugin = name, "plugin refused, its requests meet on_error: {path} {e}"),
                }
                before.version.shared.reloaded("refused");
                slots[at] = Slot { stamp, refused: Some(e.to_string()), ..before };
            }
        }
        self.swap(slots).await;
    }

    async fn load(
        &self,
        config: &PluginConfig,
        before: Option<&Slot>,
        when: When,
    ) -> Result<Version, LoadError> {
        let shared = before.map_or_else(|| self.shared(config), |slot| slot.version.shared.clone());
        let started = std::time::Instant::now();
        let load = Version::load(self.runtime.clone(), self.cache.clone(), shared, config.clone());
        let version = told_of(load, &config.name, when).await?;
        version.shared.reloaded("loaded");
        let digest = version.pool.as_ref().map(|pool| pool.compiled.digest.as_str());
        let took_ms = started.elapsed().as_millis() as u64;
        info!(plugin = %config.name, digest, took_ms, "plugin loaded");
        Ok(version)
    }

    fn shared(&self, config: &PluginConfig) -> Arc<Shared> {
        Arc::new(Shared::new(&config.name, self.directory.clone(), self.metrics.clone()))
    }

    /// The place of a plugin that nobody waits for. Without a stamp, its file is news to `watch`.
    fn expected(&self, config: &PluginConfig) -> Slot {
        let version = Arc::new(Version::expected(self.shared(config), config.clone()));
        Slot { version, number: 0, stamp: None, refused: None }
    }

    async fn swap(&self, slots: Vec<Slot>) {
        let plugins: Vec<_> = slots.iter().map(|slot| slot.version.clone()).collect();
        let digest = |version: &Arc<Version>| Some(version.pool.as_ref()?.compiled.digest.clone());
        // `None` while one is yet to be loaded: what it needs is not known.
        let running: Option<Vec<_>> = plugins.iter().map(digest).collect();
        let before = std::mem::replace(&mut *self.slots.lock(), slots);
        let chain = Arc::new(Chain { plugins });
        self.current.store(chain.clone());
        let runs = |slot: &&Slot| chain.plugins.iter().any(|version| Arc::ptr_eq(version, &slot.version));
        for replaced in before.iter().filter(|slot| !runs(slot)) {
            replaced.version.pool.iter().for_each(Pool::retire);
        }
        if let Some((cache, running)) = self.cache.clone().zip(running) {
            let runtime = self.runtime.clone();
            let _ = tokio::task::spawn_blocking(move || cache.tidy(&runtime.engine, &running)).await;
        }
    }
}

/// Waits for a plugin, and says so while that takes long.
async fn told_of<T>(load: impl Future<Output = T>, plugin: &str, when: When) -> T {
    let mut load = std::pin::pin!(load);
    let mut waited = Duration::ZERO;
    loop {
        if let Ok(loaded) = tokio::time::timeout(PATIENCE, &mut load).await {
            return loaded;
        }
        waited += PATIENCE;
        let waited_s = waited.as_secs();
        match when {
            When::Start => info!(
                plugin,
                waited_s,
                "the node waits for a plugin that is being compiled; with wait_until_loaded: false it would not"
            ),
            When::Reload => info!(plugin, waited_s, "a plugin is being compiled"),
        }
    }
}
