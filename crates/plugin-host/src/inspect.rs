//! Offline plugin inspection and the default cache directory.

use std::path::{Path, PathBuf};

use crate::cache::Cache;
use crate::component::{self, Hooks, LoadError};
use crate::engine::Runtime;

/// The default cache directory: `$XDG_CACHE_HOME/piko/plugins` or `~/.cache/piko/plugins`. Returns `None` and logs a
/// warning if it is unusable.
pub fn default_cache() -> Option<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let base = set("XDG_CACHE_HOME").or_else(|| Some(set("HOME")?.join(".cache")))?;
    let dir = base.join("piko").join("plugins");
    match Cache::open(&dir) {
        Ok(_) => Some(dir),
        Err(e) => {
            let path = dir.display();
            tracing::warn!("plugin cache disabled, every start will recompile: {path}: {e}");
            None
        }
    }
}

/// Checks a file against the contract by compiling it, without running it. The result is cached for the next start.
///
/// # Errors
/// If the file is not a valid plugin.
pub fn inspect(path: &Path) -> Result<ComponentInfo, LoadError> {
    let runtime = Runtime::new().map_err(|e| LoadError::Compile(format!("{e:#}")))?;
    let cache = default_cache().and_then(|dir| Cache::open(&dir).ok());
    let compiled = component::load(&runtime, cache.as_ref(), path, "")?;
    let hooks = compiled.hooks();
    Ok(ComponentInfo { hooks, imports: compiled.imports, size: compiled.size, digest: compiled.digest })
}

/// A description of a valid plugin file.
#[derive(Debug)]
pub struct ComponentInfo {
    /// The hooks it exports, at least one.
    pub hooks: Hooks,
    /// The interfaces it imports, with their versions.
    pub imports: Vec<String>,
    /// The file size in bytes.
    pub size: usize,
    /// SHA-256 of the file, in hexadecimal.
    pub digest: String,
}
