//! Buffering of a body for the plugins that read it.

use bytes::Bytes;

use crate::failure::Failed;
use crate::shared::Cause;
use crate::version::Version;

/// A body that can be buffered. No plugin instance is held meanwhile.
pub trait ReadBody: Send {
    /// Reads the whole body, or stops once it exceeds `max` bytes. A later call continues with a new limit.
    fn read(&mut self, max: usize) -> impl Future<Output = Result<Bytes, BodyError>> + Send;
}

/// A failure to buffer a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyError {
    /// It exceeds the limit.
    TooLarge,
    /// It was truncated or timed out.
    Unreadable,
}

impl ReadBody for Bytes {
    async fn read(&mut self, max: usize) -> Result<Bytes, BodyError> {
        if self.len() > max { Err(BodyError::TooLarge) } else { Ok(self.clone()) }
    }
}

/// Returns an earlier plugin's replacement, or else reads `body` within the plugin's limits.
pub(super) async fn buffer(
    plugin: &Version,
    replacement: Option<&Bytes>,
    body: &mut impl ReadBody,
) -> Result<Result<Bytes, BodyError>, Failed> {
    let max = plugin.config.max_body.0 as usize;
    if let Some(replacement) = replacement {
        return Ok(replacement.clone().read(max).await);
    }
    let permit = plugin.pool.as_ref().and_then(|pool| pool.factory.wait_limits.buffering.try_acquire().ok());
    let _permit = permit.ok_or_else(|| Failed::new(Cause::Busy, "is buffering max_waiting bodies"))?;
    Ok(body.read(max).await)
}
