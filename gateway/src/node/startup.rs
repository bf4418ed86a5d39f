//! The first phases of [`Node::start`](super::Node::start): loading the files, compiling the configuration and starting
//! gossip. `services` and `serving` have the later phases.

use std::sync::Arc;

use arc_swap::ArcSwap;
use piko_policy::PolicyLoader;
use piko_store::StoreHandle;
use piko_telemetry::traces::Traces;
use piko_tunnel::Settings;

use super::check::Loaded;
use super::compile::Compiler;
use super::error::{StartError, setting};
use super::membership;
use super::shared::{Routing, Shared};
use super::shared_keys::SavedSharedKeys;
use super::sockets::LocalAddrs;
use crate::cluster::Cluster;
use crate::cluster::trust::{ClusterKey, LinkAuth, Purpose};
use crate::config::Config;
use crate::dynamic::{LocalCopy, Overlay};
use crate::events::{Events, PreparedWebhooks, Spool};
use crate::metrics::Metrics;
use crate::peer::PeerCas;
use crate::peer::refresh::SessionOwners;
use crate::plugins::{ClusterDirectory, Plugins};
use crate::replicated::certificates::{CertificateSource, PreparedCertificates};
use crate::replicated::reservations::Reservations;
use crate::replicated::revocation::Revocations;
use crate::runtime::data_dir::DataDir;
use crate::runtime::tls::NodeTls;
use crate::runtime::workers::Workers;
use crate::snapshot::{Current, Guards};
use crate::tenants::deletion::Deletions;

/// The loaded inputs that several phases read. Each phase is a method of this type.
pub(super) struct Startup {
    pub(super) config: Arc<Config>,
    pub(super) data_dir: Option<DataDir>,
    /// The key from `cluster.secret`, if that is set.
    pub(super) key: Option<ClusterKey>,
    pub(super) tls: NodeTls,
    pub(super) revocations: Arc<Revocations>,
    pub(super) deletions: Deletions,
    pub(super) shared_keys: Arc<SavedSharedKeys>,
}

/// The loaded inputs that are each moved into a single phase.
pub(super) struct Prepared {
    pub(super) overlay: Arc<Overlay>,
    pub(super) guards: Guards,
    pub(super) webhooks: PreparedWebhooks,
    pub(super) certificates: LoadedCertificates,
    /// The node's copy of the dynamic document, or `None` without a dynamic source.
    pub(super) dynamic: Option<LocalCopy>,
}

/// The proxy port's certificates, which have been read but are not managed yet.
pub(super) struct LoadedCertificates {
    pub(super) source: CertificateSource,
    pub(super) prepared: PreparedCertificates,
}

/// The first snapshot, and the components that compiled it.
pub(super) struct Compiled {
    pub(super) snapshot: Current,
    pub(super) compiler: Compiler,
    pub(super) store: Arc<StoreHandle>,
    /// The plugins' view of the cluster. It is connected once gossip has started.
    directory: Arc<ClusterDirectory>,
    /// The policies' access to the nodes that refresh login sessions. It is connected once gossip has started.
    session_owners: Arc<SessionOwners>,
}

impl Startup {
    /// Opens `data_dir`, and reads the saved state, the secrets and the certificates.
    pub(super) async fn load(config: Arc<Config>) -> Result<(Startup, Prepared), StartError> {
        let data_dir = config.data_dir().map(DataDir::open).transpose()?;
        let Loaded { dynamic, overlay, revocations, mut guards, key, previous_key, tls, webhooks } =
            Loaded::new(&config, data_dir.as_ref()).await?;

        guards.tenants = Arc::new(guards.tenants.next(&overlay));
        let shared_keys = Arc::new(SavedSharedKeys::load(data_dir.as_ref())?);
        guards.former_keys = Arc::new(shared_keys.keys());

        let keys = [key.as_ref(), previous_key.as_ref()];
        let source = CertificateSource::new(&config.proxy, tls.proxy.clone(), data_dir.clone(), keys);
        let prepared = source.load(&config.proxy).map_err(StartError::Setting)?;
        let certificates = LoadedCertificates { source, prepared };

        let deletions = Deletions::load(data_dir.as_ref(), revocations.clone())?;

        let startup = Startup { config, data_dir, key, tls, revocations, deletions, shared_keys };
        Ok((startup, Prepared { overlay, guards, webhooks, certificates, dynamic }))
    }

    /// Compiles the policies and the plugins into the first snapshot.
    pub(super) async fn compile(
        &self,
        overlay: Arc<Overlay>,
        guards: Guards,
    ) -> Result<Compiled, StartError> {
        let config = &self.config;
        let metrics = Arc::new(Metrics::new(config.metrics.max_endpoints as usize));
        let store = Arc::new(StoreHandle::new(&metrics.registry()));
        store.replace(store.load(&config.store).map_err(setting)?);

        let directory = Arc::new(ClusterDirectory::default());
        let cache = config.plugin_cache_dir.clone();
        let plugins = Arc::new(Plugins::new(directory.clone(), metrics.registry(), cache, store.clone()));
        let reservations = Reservations::new(&config.proxy);
        reservations.set_revocations(self.revocations.shared());
        let session_owners = Arc::new(SessionOwners::default());
        let loader = self.policy_loader(&store, &metrics).with_refresh_owners(session_owners.clone());
        let compiler = Compiler { policies: Arc::new(loader), plugins, reservations, metrics };

        let snapshot = compiler.compile_first(overlay, guards).await?;
        if let Some(tls) = &self.tls.proxy {
            tls.request_client_certs(snapshot.policies.wants_client_certs);
        }
        let snapshot = Arc::new(ArcSwap::from_pointee(snapshot));
        Ok(Compiled { snapshot, compiler, store, directory, session_owners })
    }

    fn policy_loader(&self, store: &Arc<StoreHandle>, metrics: &Metrics) -> PolicyLoader {
        let session_key = |key: &ClusterKey| key.key("login sessions", &[]);
        // Without a cluster key, login sessions are valid only on this node and until it restarts.
        let sealing_key = self.key.as_ref().map_or_else(rand::random, session_key);
        PolicyLoader::new(sealing_key, store.clone(), &metrics.registry())
            .with_revocations(self.revocations.shared())
            .with_accepted_session_key(self.accepted_key().map(session_key))
    }

    /// Returns the key from `cluster.accepted_secret`, which is set during a rotation.
    pub(super) fn accepted_key(&self) -> Option<&ClusterKey> {
        self.key.as_ref().and_then(ClusterKey::accepted)
    }

    /// Binds the gossip port and starts gossip, without joining any node.
    pub(super) async fn start_gossip(
        &self,
        bound: &LocalAddrs,
        metrics: &Metrics,
    ) -> Result<Arc<Cluster>, StartError> {
        let options = membership::options(&self.config, bound, self.key.clone())?;
        Ok(Arc::new(Cluster::start(options, metrics.gossip.clone()).await?))
    }

    /// Builds the router and the other state that the ports share, and connects plugins and logins to the cluster.
    pub(super) fn build_shared(
        &self,
        compiled: &Compiled,
        cluster: &Cluster,
        webhooks: PreparedWebhooks,
        workers: Arc<Workers>,
        traces: Traces,
    ) -> Result<Shared, StartError> {
        let Compiler { plugins, reservations, metrics, .. } = &compiled.compiler;
        let routing = Routing::new(&self.config, cluster.table(), metrics);
        compiled.directory.set(cluster.table(), &routing.router);
        if self.key.is_some() {
            compiled.session_owners.connect(&cluster.table(), &routing.links);
        }

        let link_tls = self.tls.between_nodes()?;
        let link_auth =
            LinkAuth::new(Purpose::Peer, self.key.as_ref(), link_tls)?.only_for(cluster.local_user());
        let stalled = metrics.targets.stalled.clone();
        let settings = Settings { stalled, ..Settings::from(&self.config.tunnel) };
        let spool = Spool::new(self.data_dir.as_ref());
        let events = Events::new(cluster.table().local_id(), webhooks, spool, &metrics.registry());
        Ok(Shared {
            routing,
            plugins: plugins.clone(),
            metrics: metrics.clone(),
            snapshot: compiled.snapshot.clone(),
            link_auth,
            peer_cas: PeerCas::new(&self.tls, self.revocations.rechecks.clone()),
            settings,
            workers,
            traces,
            events,
            reservations: reservations.clone(),
        })
    }
}
