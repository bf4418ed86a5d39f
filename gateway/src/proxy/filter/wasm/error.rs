//! The response to a request whose plugin has failed.

use piko_plugin_host::PluginError;
use piko_policy::Failure;

pub(crate) fn failure(error: PluginError) -> Failure {
    match error {
        PluginError::Failed => Failure::Plugin,
        PluginError::BackendFailed => Failure::PluginBackend,
        PluginError::BodyTooLarge => Failure::BodyTooLarge,
        PluginError::BodyUnreadable => Failure::Truncated,
    }
}
