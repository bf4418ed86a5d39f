//! The replacement of a running node's snapshot, after a reload of the file or a change of the dynamic document.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use piko_net::tls::{RootCas, ServerTls};
use piko_plugin_host::ReloadCounts;
use piko_store::StoreHandle;
use piko_units::ConfigSpec as _;
use tokio::sync::Mutex;
use tracing::{info, warn};

use super::compile::Compiler;
use super::error::{StartError, setting};
use super::in_effect;
use super::shared_keys::SavedSharedKeys;
use super::trust_files::TrustFiles;
use crate::admin::{self, ReloadEffects};
use crate::config::Config;
use crate::config::weakened::weakened_guards;
use crate::dynamic::{Overlay, Publisher};
use crate::events::PreparedWebhooks;
use crate::route::Router;
use crate::runtime::recheck::{Closed, Recheck};
use crate::runtime::tasks::Tasks;
use crate::snapshot::{Guards, Snapshot};
use crate::tenants::Tenants;
use crate::tenants::deletion::Deletions;

/// The maximum number of invalid entries that are logged for one change. `/status/config` counts all of them.
const MAX_LOGGED_ERRORS: usize = 20;

/// The only writer of a running node's snapshot. Every change ends in [`Reloader::switch`].
pub(super) struct Reloader {
    /// The lock on the compiler is held for the whole of a change, so changes apply one at a time.
    pub(super) compiler: Mutex<Compiler>,
    /// The configuration at startup, whose non-reloadable keys are still in effect.
    pub(super) started_with: Arc<Config>,
    pub(super) admin: Arc<admin::State>,
    pub(super) router: Arc<Router>,
    pub(super) deletions: Deletions,
    pub(super) shared_keys: Arc<SavedSharedKeys>,
    pub(super) store: Arc<StoreHandle>,
    pub(super) proxy_tls: Option<ServerTls>,
    /// The CAs of `cluster.peer.tls.client.root_cas`, if peer links verify certificates with them.
    pub(super) peer_roots: Option<Arc<RootCas>>,
    pub(super) background: Tasks,
    /// The callbacks that notify the upstream and proxy ports of a new snapshot.
    pub(super) ports: [Box<dyn Fn() + Send + Sync>; 2],
}

impl Reloader {
    /// Applies a new configuration file. Everything that can fail is prepared before anything is swapped in, so a
    /// reload is atomic.
    pub(super) async fn reload(&self, config: Config) -> Result<ReloadCounts, StartError> {
        let compiler = self.compiler.lock().await;
        let running = self.admin.snapshot.load_full();
        let before = running.overlay.file();
        let config = Arc::new(config);

        // The new file may have dropped policies that only its new source provides, so it cannot be used with the old
        // one.
        if before.dynamic.url != config.dynamic.url || before.dynamic.store != config.dynamic.store {
            return Err(StartError::Setting("dynamic: a change of url or store needs a restart".into()));
        }
        let effective = in_effect::validate(&self.started_with, &config)?;

        let overlay = Overlay::new(config.clone(), running.overlay.document.clone(), &compiler.policies);
        let overlay = Arc::new(overlay.map_err(setting)?);
        let known = running.guards.key_sets();
        let guards = Guards::new(&overlay, &known, &self.admin.revocations.local)?;
        guards.check_auth_not_disabled(&running.guards, &running.guards.tenants.next(&overlay))?;

        let webhooks = PreparedWebhooks::load(&config.events).map_err(StartError::Setting)?;
        let store = self.store.load(&config.store).map_err(setting)?;
        let certificates =
            self.admin.proxy_certificates.prepare(&config.proxy).map_err(StartError::Setting)?;
        let (trust_files, new_keys) = tokio::join!(
            TrustFiles::read(&self.admin.certificates, self.peer_roots.as_deref(), &guards),
            guards.fetch_new_keys(&known, &self.background)
        );
        new_keys?;
        let trust_files = trust_files?;
        let (snapshot, counts) = compiler.compile(overlay, guards, Some(&running)).await?;

        // Nothing can fail from here on.
        self.store.replace(store);
        let key_set_warnings = trust_files.apply();
        let (snapshot, recheck) = self.switch(snapshot, &running);
        self.admin.proxy_certificates.apply(&snapshot.config.proxy, certificates, &self.background);
        for guard in weakened_guards(before, &config) {
            guard.log("reload");
        }
        self.admin.events.reload(webhooks);
        self.deletions.save().await;
        self.shared_keys.save(&snapshot.guards).await;

        let mut warnings = effective.warnings();
        warnings.extend(snapshot.guards.former_key_warning().map(str::to_owned));
        for warning in &warnings {
            warn!("{warning}");
        }
        // The compiler has already logged the warnings about dynamic entries, so they are only reported.
        warnings.extend(snapshot.overlay.reload_warnings(&running.overlay));
        self.report(ReloadEffects { closed: recheck.closed().await, key_set_warnings, warnings });
        Ok(counts)
    }

    /// Logs what a reload has withdrawn, and keeps it for the response of the admin port.
    fn report(&self, effects: ReloadEffects) {
        for warning in &effects.key_set_warnings {
            warn!("reload: {warning}");
        }
        if effects.closed != Closed::default() {
            let Closed { tunnels, connections } = effects.closed;
            info!(
                tunnels,
                connections, "reload: closed what a removed tenant, key, CA or password had opened"
            );
        }
        *self.admin.last_reload.lock() = effects;
    }

    /// Switches every port to a snapshot in one atomic swap. The services that run beside requests are updated next,
    /// and the connections that have lost their access close.
    pub(super) fn switch(&self, mut snapshot: Snapshot, previous: &Snapshot) -> (Arc<Snapshot>, Recheck) {
        let revocations = &self.admin.revocations.local;
        let revoked_before = revocations.current().digest();
        snapshot.guards.tenants = self.advance_tenants(&previous.guards.tenants, &snapshot.overlay);
        snapshot.guards.inherit_former_keys(&previous.guards);

        let snapshot = Arc::new(snapshot);
        self.admin.snapshot.store(snapshot.clone());

        let has_other_tenants = snapshot.guards.tenants.differs_from(&previous.guards.tenants);
        if has_other_tenants {
            self.router.tenancy.enable();
            self.forget_former_tenants(&snapshot.guards.tenants, previous);
        }

        // Most changes of the dynamic document withdraw nothing, and must not wake every connection.
        let has_other_guards = !Arc::ptr_eq(&snapshot.guards.clients, &previous.guards.clients);
        let has_revoked = revocations.current().digest() != revoked_before;
        let recheck = if has_other_tenants || has_other_guards || has_revoked {
            revocations.rechecks.start()
        } else {
            Recheck::default()
        };

        self.router.set_rules((&snapshot.config.health).into());
        if let Some(tls) = &self.proxy_tls {
            tls.request_client_certs(snapshot.policies.wants_client_certs);
        }
        for notify in &self.ports {
            notify();
        }
        log_new_errors(&snapshot.overlay, &previous.overlay);
        (snapshot, recheck)
    }

    /// Returns the tenants of the next snapshot. The revocations, the router and the reservations learn of deleted and
    /// closed tenants here, before that snapshot takes effect.
    fn advance_tenants(&self, before: &Tenants, overlay: &Overlay) -> Arc<Tenants> {
        let mut tenants = before.next(overlay);
        self.deletions.record(&tenants, overlay);
        tenants.close(self.deletions.successions.outdated());

        for id in before.lost_in(&tenants, &self.admin.revocations.local.current()) {
            self.router.owners.record(id, tenants.generation);
        }
        self.router.owners.set_closed(tenants.unroutable());
        self.admin.reservations.local.set_successions(self.deletions.successions.times());
        Arc::new(tenants)
    }

    /// Drops the metrics of deleted tenants and the reservations of IDs that may have a new owner. It also warns about
    /// removed tenants that are back.
    fn forget_former_tenants(&self, tenants: &Tenants, previous: &Snapshot) {
        let before = &previous.guards.tenants;
        self.admin.metrics.endpoints.forget(|id| tenants.is_deleted_since(id, before));
        // When the first document arrives, all of its tenants and keys look new, although none has changed hands.
        if !previous.overlay.is_waiting() {
            self.admin.reservations.local.release(|id| tenants.may_have_new_owner(id, before));
            self.deletions.warn_of_returned(tenants, before);
        }
    }

    /// Closes the tenants whose ID has changed hands on another node.
    pub(super) async fn apply_successions(&self) {
        let _change = self.compiler.lock().await;
        let running = self.admin.snapshot.load_full();
        let successions = &self.deletions.successions;
        if running.guards.tenants.closed != successions.outdated() {
            self.switch(Snapshot::clone(&running), &running);
        }
        self.admin.reservations.local.set_successions(successions.times());
        successions.save().await;
    }

    /// Returns a task that applies the successions whenever a peer reports new ones. It does not keep the reloader
    /// alive.
    pub(super) fn follow_successions(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        let reloader = Arc::downgrade(self);
        let successions = self.deletions.successions.clone();
        async move {
            loop {
                successions.learned.notified().await;
                let Some(reloader) = reloader.upgrade() else { return };
                reloader.apply_successions().await;
            }
        }
    }

    /// Applies an overlay that was compiled from a new dynamic document.
    async fn apply_overlay(&self, mut overlay: Arc<Overlay>) -> Result<(), String> {
        let compiler = self.compiler.lock().await;
        let running = self.admin.snapshot.load_full();
        if !Arc::ptr_eq(overlay.file(), running.overlay.file()) {
            // The file was reloaded after the overlay was compiled, so the document is compiled again.
            let document = overlay.document.clone().unwrap_or_default();
            let recompiled = running.overlay.with_document(document, &compiler.policies);
            overlay = Arc::new(recompiled.map_err(|invalid| setting(invalid).to_string())?);
        }

        let mut guards = running.guards.clone();
        if !overlay.has_same_tenants(&running.overlay) {
            let known = running.guards.key_sets();
            guards =
                Guards::new(&overlay, &known, &self.admin.revocations.local).map_err(|e| e.to_string())?;
            // The first fetch is not awaited, because one tenant's key server must not delay the other tenants'
            // entries.
            guards.refresh_new_keys(&known, &self.background);
            self.admin.proxy_certificates.set_names(&overlay.config.proxy);
        }

        self.switch(compiler.update(overlay.clone(), guards, &running), &running);
        for guard in overlay.weakened_since(&running.overlay) {
            guard.log("a dynamic entry");
        }
        self.deletions.save().await;
        let entries = overlay.document.as_ref().map(|document| document.entries().count());
        info!(
            revision = overlay.revision(),
            entries,
            errors = overlay.errors.len(),
            "dynamic: document applied"
        );
        Ok(())
    }
}

impl Publisher for Reloader {
    fn publish(&self, overlay: Arc<Overlay>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.apply_overlay(overlay))
    }
}

/// Logs the errors of dynamic entries that `previous` did not have.
fn log_new_errors(overlay: &Overlay, previous: &Overlay) {
    let new = overlay.errors.iter().filter(|(key, error)| previous.errors.get(key) != Some(error));
    for (entry, error) in new.take(MAX_LOGGED_ERRORS) {
        warn!(%entry, error = error.message, closed = error.closed, "dynamic: an entry is not in effect");
    }
}
