//! The phases of [`Node::start`](super::Node::start) that start the stateful services behind the ports: replication,
//! certificate management and the dynamic source.

use std::sync::Arc;

use super::error::StartError;
use super::shared::Shared;
use super::startup::{Compiled, LoadedCertificates, Startup};
use crate::dynamic::{Dynamic, DynamicParts, LocalCopy};
use crate::replicated::certificates::{CertificateParts, Certificates};
use crate::replicated::reservations::{Reservations, SavedClaims};
use crate::replicated::revocation::Revocations;
use crate::replicated::successions::Successions;
use crate::replicated::{LinkedPeers, Replicator};
use crate::runtime::tasks::Tasks;

/// The services that are ready before any port is served.
pub(super) struct Services {
    pub(super) replicators: Replicators,
    pub(super) certificates: Arc<Certificates>,
    pub(super) dynamic: Option<Arc<Dynamic>>,
}

/// The replicator of each table that the nodes keep in sync.
pub(super) struct Replicators {
    peers: Arc<LinkedPeers>,
    pub(super) revocations: Arc<Replicator<Revocations>>,
    pub(super) reservations: Arc<Replicator<Reservations>>,
    pub(super) successions: Arc<Replicator<Successions>>,
}

impl Startup {
    /// Starts to replicate the tables. Revocations are replicated only with a cluster secret.
    pub(super) fn start_replication(&self, shared: &Shared, background: &Tasks) -> Replicators {
        let stop = || background.stop.clone();
        let routing = &shared.routing;
        let peers = Arc::new(LinkedPeers { table: routing.table.clone(), links: routing.links.clone() });

        let revocations = Replicator::enabled_if(self.key.is_some(), self.revocations.clone(), peers.clone());
        background.spawn(revocations.clone().run(stop()));

        let reservations = Replicator::new(shared.reservations.clone(), peers.clone());
        background.spawn(reservations.clone().run(stop()));
        background.spawn(reservations.clone().announce_changes(stop()));

        let successions = Replicator::new(self.deletions.successions.clone(), peers.clone());
        background.spawn(successions.clone().run(stop()));
        background.spawn(successions.clone().announce_changes(stop()));

        Replicators { peers, revocations, reservations, successions }
    }

    /// Restores the agents' claims from the last run, and records the tenants that have been deleted since then. It also
    /// starts the tasks that save the claims and the admin port's shared keys.
    pub(super) async fn restore_state(&self, shared: &Shared, background: &Tasks) -> Result<(), StartError> {
        if let Some(data_dir) = &self.data_dir {
            let saved = SavedClaims::restore(data_dir, shared.reservations.clone())?;
            let successors = self.deletions.with_other_keys(&self.config);
            shared.reservations.release(|id| successors.contains(id));
            background.spawn(saved.run(background.stop.clone()));
        }
        background.spawn(self.shared_keys.clone().run(shared.snapshot.clone(), background.stop.clone()));

        let snapshot = shared.snapshot.load_full();
        self.deletions.record(&snapshot.guards.tenants, &snapshot.overlay);
        shared.reservations.refresh();
        self.deletions.save().await;
        Ok(())
    }

    /// Starts to manage the proxy port's certificates. None is ordered until the node has joined.
    pub(super) fn start_certificates(
        &self,
        loaded: LoadedCertificates,
        proxy_port: u16,
        shared: &Shared,
        background: &Tasks,
    ) -> Arc<Certificates> {
        let snapshot = shared.snapshot.clone();
        let parts = CertificateParts {
            policies: Arc::new(move || snapshot.load().policies.clone()),
            reservations: shared.reservations.clone(),
            table: shared.routing.table.clone(),
            links: shared.routing.links.clone(),
            events: shared.events.clone(),
            registry: shared.metrics.registry(),
            proxy_port,
        };
        let certificates = Certificates::new(loaded.source, parts);
        certificates.apply(&self.config.proxy, loaded.prepared, background);
        certificates
    }
}

/// Builds the dynamic source. It is not polled until the node's reloader exists.
pub(super) fn dynamic_source(
    copy: LocalCopy,
    compiled: &Compiled,
    replicators: &Replicators,
) -> Arc<Dynamic> {
    let snapshot = compiled.snapshot.clone();
    let parts = DynamicParts {
        current_overlay: Box::new(move || snapshot.load().overlay.clone()),
        loader: compiled.compiler.policies.clone(),
        store: compiled.store.clone(),
        peers: replicators.peers.clone(),
        reservations: compiled.compiler.reservations.clone(),
        revocations: replicators.revocations.clone(),
    };
    Dynamic::new(copy, parts)
}
