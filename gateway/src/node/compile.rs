//! The compilation of a configuration into a [`Snapshot`], at startup, on reload, and when the dynamic
//! document changes.

use std::sync::Arc;

use piko_plugin_host::{ReloadCounts, When};
use piko_policy::PolicyLoader;
use tracing::warn;

use super::error::{StartError, setting};
use crate::config::{Addresses, ProxyConfig, TrustedProxies};
use crate::downstream::pages::Pages;
use crate::dynamic::Overlay;
use crate::metrics::Metrics;
use crate::plugins::Plugins;
use crate::replicated::reservations::Reservations;
use crate::route::limiter::Limiter;
use crate::snapshot::{Guards, Snapshot, overlay_settings};

/// The components that snapshots are compiled with. They outlive every snapshot.
pub(super) struct Compiler {
    pub(super) policies: Arc<PolicyLoader>,
    pub(super) plugins: Arc<Plugins>,
    pub(super) reservations: Arc<Reservations>,
    pub(super) metrics: Arc<Metrics>,
}

impl Compiler {
    /// Compiles the snapshot that a node starts with.
    pub(super) async fn compile_first(
        &self,
        overlay: Arc<Overlay>,
        guards: Guards,
    ) -> Result<Snapshot, StartError> {
        let (snapshot, _) = self.compile(overlay, guards, None).await?;
        Ok(snapshot)
    }

    /// Reads the files of a validated configuration, and compiles the snapshot that replaces `previous`, if there is
    /// one.
    ///
    /// After an error, nothing has changed. Otherwise the caller must publish the snapshot, since `previous` no longer
    /// follows plugin files and agents' claims.
    pub(super) async fn compile(
        &self,
        overlay: Arc<Overlay>,
        guards: Guards,
        previous: Option<&Snapshot>,
    ) -> Result<(Snapshot, ReloadCounts), StartError> {
        let config = &overlay.config;
        let proxy = &overlay.config.proxy;
        let previous_policies = previous.map(|previous| &*previous.policies);
        let policies = self.policies.load(overlay_settings(&overlay), previous_policies).map_err(setting)?;
        let pages = Arc::new(Pages::load(proxy.error_pages.dir.as_deref())?);
        let trusted_proxies = TrustedProxies::parse(&proxy.trusted_proxies).map_err(setting)?;
        let when = if previous.is_some() { When::Reload } else { When::Start };
        let counts = self.plugins.load(&config.plugins, overlay.file().plugin_methods(), when).await?;
        self.reservations.reload(overlay.hosts.clone());
        log_warnings(&overlay.warnings(overlay.keys()));
        let snapshot = Snapshot {
            guards,
            policies: Arc::new(policies),
            plugins: self.plugins.live(),
            reservations: self.reservations.live(),
            limiter: self.limiter(proxy, previous),
            pages,
            trusted_proxies,
            addresses: Arc::new(Addresses::new(proxy)),
            trust_warning: Arc::default(),
            config: config.clone(),
            overlay,
        };
        Ok((snapshot, counts))
    }

    /// Compiles the snapshot for a new dynamic document on top of the running configuration file. Unlike
    /// [`Compiler::compile`], this reads no file and cannot fail.
    pub(super) fn update(&self, overlay: Arc<Overlay>, guards: Guards, running: &Snapshot) -> Snapshot {
        let proxy = &overlay.config.proxy;
        for entry in running.overlay.removed_in(&overlay) {
            self.policies.forget(entry);
        }
        self.reservations.reload(overlay.hosts.clone());
        let warnings = if running.overlay.is_waiting() {
            overlay.warnings(overlay.keys())
        } else {
            overlay.warnings(overlay.changed_keys(&running.overlay))
        };
        log_warnings(&warnings);
        Snapshot {
            guards,
            policies: Arc::new(self.policies.update(overlay_settings(&overlay), &running.policies)),
            reservations: self.reservations.live(),
            addresses: Arc::new(Addresses::new(proxy)),
            config: overlay.config.clone(),
            overlay,
            ..running.clone()
        }
    }

    /// Returns the previous limiter unless `proxy.limits` has changed, so that requests in flight keep counting toward
    /// the concurrency limits.
    fn limiter(&self, proxy: &ProxyConfig, previous: Option<&Snapshot>) -> Arc<Limiter> {
        match previous.filter(|previous| previous.config.proxy.limits == proxy.limits) {
            Some(previous) => previous.limiter.clone(),
            None => Arc::new(Limiter::new(proxy.limits, self.metrics.clone())),
        }
    }
}

fn log_warnings(warnings: &[String]) {
    for warning in warnings {
        warn!(warning = warning.as_str(), "dynamic: an entry may not do what is intended");
    }
}
