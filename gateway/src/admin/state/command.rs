//! Admin commands that the embedding program executes, and their results.

use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use crate::runtime::recheck::Closed;

/// An admin command for the program that runs the node.
#[derive(Debug)]
pub enum AdminCommand {
    /// Reload the configuration and send back the result.
    Reload(oneshot::Sender<ReloadResult>),
}

/// The result of a configuration reload.
pub type ReloadResult = Result<ReloadReport, String>;

/// The summary of a successful reload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReloadReport {
    /// The number of plugins that were loaded or reloaded.
    pub loaded_plugins: usize,
    /// Keys that have changed and need a restart.
    pub needs_restart: Vec<String>,
}

/// What a reload has withdrawn. It is apart from [`ReloadReport`], whose fields are fixed by its release.
#[derive(Clone, Default, Serialize)]
pub(crate) struct ReloadEffects {
    pub(crate) closed: Closed,
    /// The key sets that could not be fetched, and keep their previous keys.
    pub(crate) key_set_warnings: Vec<String>,
    /// The warnings about the configuration that is now in effect, including what it exposes.
    pub(crate) warnings: Vec<String>,
}

/// Creates the command channel. A capacity of one is enough, because senders wait for the result.
pub(crate) fn channel() -> (mpsc::Sender<AdminCommand>, mpsc::Receiver<AdminCommand>) {
    mpsc::channel(1)
}
