//! The sources of a component: a file, a built-in plugin, or a download.

use std::borrow::Cow;
use std::path::Path;

use crate::builtin::Builtin;
use crate::config::PluginConfig;
use crate::load::cache::Cache;
use crate::load::component::{LoadError, MAX_FILE};
use crate::remote::Remote;

/// Returns the component of an `https://` or `oci://` source, or `None` for any other.
pub(crate) async fn download(
    config: &PluginConfig,
    cache: Option<&Cache>,
) -> Result<Option<Vec<u8>>, LoadError> {
    let Some(remote) = Remote::parse(&config.path)? else { return Ok(None) };
    Ok(Some(remote.fetch(&config.sha256, cache.and_then(Cache::dir)).await?))
}

/// Reads a file or built-in plugin.
pub(crate) fn read(path: &Path) -> Result<Cow<'static, [u8]>, LoadError> {
    if let Some(builtin) = Builtin::find(path)? {
        return Ok(builtin.component.into());
    }
    let size = std::fs::metadata(path)?.len();
    // Check before reading, so a path to a disk image cannot exhaust memory.
    if size > MAX_FILE {
        return Err(LoadError::TooLarge(size));
    }
    Ok(std::fs::read(path)?.into())
}

/// Whether the component may export `on-listen`. The check needs no compilation, and errs toward true.
pub(crate) fn may_export_listen_hook(path: &Path) -> bool {
    read(path).ok().is_none_or(|bytes| memchr::memmem::find(&bytes, b"piko:plugin/listen-hook@").is_some())
}
