//! Methods that `Node` had in release f304093, kept so that its users still compile.

use piko_plugin_host::{HostError, PluginConfig, ReloadCounts, When};

use super::Node;
use crate::snapshot::Snapshot;

impl Node {
    /// Replaces the plugin chain atomically and leaves the rest of the configuration unchanged.
    ///
    /// # Errors
    /// Returns an error if a plugin fails to load. The current chain then stays in place.
    #[deprecated(note = "use `Node::reload`, which applies every reloadable setting")]
    pub async fn reload_plugins(&self, plugins: &[PluginConfig]) -> Result<ReloadCounts, HostError> {
        let compiler = self.compiler.lock().await;
        let counts = compiler.plugins.load(plugins, When::Reload).await?;
        self.publish(Snapshot { plugins: compiler.plugins.live(), ..Snapshot::clone(&self.snapshot.load()) });
        Ok(counts)
    }
}
