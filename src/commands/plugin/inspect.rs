//! Validation of a component without a node.

use std::path::Path;
use std::sync::Arc;

use piko_plugin_host::{ComponentInfo, HostOptions, LoadError, default_cache};

use crate::commands::support::process;
use crate::commands::support::static_directory::StaticDirectory;

/// The inner error means that the file is not a valid plugin.
pub(super) fn inspect(path: &Path) -> anyhow::Result<Result<ComponentInfo, LoadError>> {
    process::block_on_current_thread(component(path))
}

/// Like [`inspect`], inside a runtime.
pub(super) async fn component(path: &Path) -> Result<ComponentInfo, LoadError> {
    let options = HostOptions::new(Arc::new(StaticDirectory::default()), default_cache());
    piko_plugin_host::inspect(options, path).await
}
