//! The configuration errors of [`Node::start`](super::Node::start), found without starting a node.

use std::sync::Arc;

use piko_store::StoreHandle;

use super::error::{StartError, setting};
use super::membership;
use crate::config::Config;
use crate::downstream::pages::Pages;
use crate::dynamic::LocalCopy;
use crate::dynamic::Overlay;
use crate::events::PreparedWebhooks;
use crate::metrics::Metrics;
use crate::replicated::revocation::Revocations;
use crate::runtime::data_dir::DataDir;
use crate::runtime::tls::NodeTls;
use crate::snapshot::Guards;

/// Loads what a node loads at startup, except policies, plugins and ACME, which have their own checks. It changes nothing,
/// so the node may be running.
///
/// # Errors
/// The first error that would keep the node from starting.
pub async fn check_startup(config: &Config) -> Result<(), StartError> {
    let data_dir = config.data_dir().map(DataDir::inspect).transpose()?;
    LocalCopy::load(&config.dynamic, data_dir.as_ref()).map_err(StartError::Setting)?;
    let overlay = Overlay::at_start(Arc::new(config.clone())).map_err(setting)?;
    Guards::new(&overlay, &[], &Revocations::load(data_dir.as_ref())?)?;
    membership::key(config).await?;
    membership::previous_key(config).await?;
    NodeTls::load(config)?.between_nodes()?;
    PreparedWebhooks::load(&config.events).map_err(StartError::Setting)?;
    StoreHandle::new(&Metrics::new(0).registry()).load(&config.store).map_err(setting)?;
    Pages::load(config.proxy.error_pages.dir.as_deref())?;
    Ok(())
}
