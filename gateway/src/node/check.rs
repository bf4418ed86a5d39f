//! The configuration errors of [`Node::start`](super::Node::start), found without starting a node.

use std::sync::Arc;

use piko_store::StoreHandle;

use super::error::{StartError, setting};
use super::membership;
use super::shared_keys::SavedSharedKeys;
use crate::cluster::trust::ClusterKey;
use crate::config::Config;
use crate::downstream::pages::Pages;
use crate::dynamic::{LocalCopy, Overlay};
use crate::events::PreparedWebhooks;
use crate::metrics::Metrics;
use crate::replicated::reservations::SavedClaims;
use crate::replicated::revocation::Revocations;
use crate::runtime::data_dir::DataDir;
use crate::runtime::tls::NodeTls;
use crate::snapshot::Guards;
use crate::tenants::deletion::Deletions;

/// The inputs that a node reads before it builds its components.
pub(super) struct Loaded {
    pub(super) dynamic: Option<LocalCopy>,
    pub(super) overlay: Arc<Overlay>,
    pub(super) revocations: Arc<Revocations>,
    pub(super) guards: Guards,
    pub(super) key: Option<ClusterKey>,
    pub(super) previous_key: Option<ClusterKey>,
    pub(super) tls: NodeTls,
    pub(super) webhooks: PreparedWebhooks,
}

impl Loaded {
    pub(super) async fn new(config: &Arc<Config>, data_dir: Option<&DataDir>) -> Result<Loaded, StartError> {
        let dynamic = LocalCopy::load(&config.dynamic, data_dir).map_err(StartError::Setting)?;
        let overlay = Arc::new(Overlay::at_start(config.clone()).map_err(setting)?);
        let revocations = Arc::new(Revocations::load(data_dir)?);
        if let Some(data_dir) = data_dir {
            SavedClaims::check(data_dir)?;
        }
        let guards = Guards::new(&overlay, &[], &revocations)?;
        let key = membership::key(config).await?;
        let tls = NodeTls::load(config)?;
        let previous_key = membership::previous_key(config).await?;
        let webhooks = PreparedWebhooks::load(&config.events).map_err(StartError::Setting)?;
        Ok(Loaded { dynamic, overlay, revocations, guards, key, previous_key, tls, webhooks })
    }
}

/// Loads what a node loads at startup, except for policies, plugins and ACME, which have their own checks. Nothing is
/// changed, so the node may be running.
///
/// # Errors
/// Returns the first error that would keep the node from starting, or from accepting tokens.
pub async fn check_startup(config: &Config) -> Result<(), StartError> {
    let data_dir = config.data_dir().map(DataDir::inspect).transpose()?;
    let loaded = Loaded::new(&Arc::new(config.clone()), data_dir.as_ref()).await?;
    loaded.tls.between_nodes()?;
    Deletions::load(data_dir.as_ref(), loaded.revocations)?;
    SavedSharedKeys::load(data_dir.as_ref())?;
    for keys in loaded.guards.key_sets() {
        keys.check_file().await?;
    }
    StoreHandle::new(&Metrics::new(0).registry()).load(&config.store).map_err(setting)?;
    Pages::load(config.proxy.error_pages.dir.as_deref())?;
    Ok(())
}
