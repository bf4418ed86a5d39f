//! A chain's errors as the plugin host reports them. They are here because a released method of the chain returns them.

use crate::filter::FilterError;
use crate::stream::BodyStream;

/// The reason why plugins rejected a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PluginError {
    /// A plugin with `on_error: deny` failed.
    Failed,
    /// A plugin with `on_error: deny` failed because a backend or the store did.
    BackendFailed,
    /// The request body exceeds a plugin's `max_body`. `on_error` does not apply, since a client could otherwise bypass
    /// the plugin.
    BodyTooLarge,
    /// Reading the body failed, for a reason that the reader knows.
    BodyUnreadable,
}

impl From<FilterError> for PluginError {
    fn from(error: FilterError) -> PluginError {
        if error == FilterError::PluginBackend { PluginError::BackendFailed } else { PluginError::Failed }
    }
}

impl BodyStream {
    /// Runs the filters as [`BodyStream::run_filters`] does, and reports a failure as a plugin's.
    ///
    /// # Errors
    /// If a transform has failed.
    pub async fn advance(&mut self) -> Result<bool, PluginError> {
        Ok(self.run_filters().await?)
    }
}
