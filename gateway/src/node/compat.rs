//! Methods that `Node` had in earlier releases, kept so that their users still compile.

use piko_plugin_host::{HostError, PluginConfig, ReloadCounts, When};

use super::Node;
use crate::admin::AdminCommand;
use crate::snapshot::Snapshot;

impl Node {
    /// Former name of [`Node::mark_ready`].
    #[deprecated(note = "use `Node::mark_ready`")]
    pub async fn be_ready(&self) {
        self.mark_ready().await;
    }

    /// Former name of [`Node::next_command`].
    #[deprecated(note = "use `Node::next_command`")]
    pub async fn order(&self) -> AdminCommand {
        self.next_command().await
    }

    /// Replaces the plugin chain atomically and leaves the rest of the configuration unchanged.
    ///
    /// # Errors
    /// Returns an error if a plugin fails to load. The current chain then stays in place.
    #[deprecated(note = "use `Node::reload`, which applies every reloadable setting")]
    pub async fn reload_plugins(&self, plugins: &[PluginConfig]) -> Result<ReloadCounts, HostError> {
        let compiler = self.reloader.compiler.lock().await;
        let methods = self.admin.snapshot.load().overlay.file().plugin_methods();
        let counts = compiler.plugins.load(plugins, methods, When::Reload).await?;
        let running = self.admin.snapshot.load_full();
        let snapshot = Snapshot { plugins: compiler.plugins.live(), ..Snapshot::clone(&running) };
        self.reloader.switch(snapshot, &running);
        Ok(counts)
    }
}
