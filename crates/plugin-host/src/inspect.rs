//! Offline plugin inspection and the default cache directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::config::PluginConfig;
use crate::contract::hooks::Hooks;
use crate::host::HostOptions;
use crate::instances::instance::Factory;
use crate::load::cache::Cache;
use crate::load::component::{self, LoadError};
use crate::load::engine::Runtime;
use crate::load::source;
use crate::node::shared::Shared;

/// The default cache directory: `$XDG_CACHE_HOME/piko/plugins` or `~/.cache/piko/plugins`. Returns `None` and logs a
/// warning if it is unusable.
pub fn default_cache() -> Option<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let base = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")))?;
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

/// Checks a file against the contract by compiling it, without calling `init`. The result is cached for the next start.
///
/// # Errors
/// If the file is not a valid plugin.
pub async fn inspect(options: HostOptions, path: &Path) -> Result<ComponentInfo, LoadError> {
    let runtime = Runtime::new().map_err(|e| LoadError::Compile(format!("{e:#}")))?;
    let cache = options.cache.as_ref().and_then(|dir| Cache::open(dir).ok());
    let compiled = component::load(&runtime, cache.as_ref(), &source::read(path)?, "")?;

    let shared = Arc::new(Shared::new("plugin", options.environment()));
    let factory = Factory::new(compiled, shared, &PluginConfig::new("plugin", path))?;
    let _ticking = runtime.ticking();
    let hooks = factory.hooks().await?;

    let compiled = factory.compiled;
    let contract = compiled.contract.version();
    Ok(ComponentInfo {
        contract,
        hooks,
        imports: compiled.imports,
        size: compiled.size,
        digest: compiled.digest,
    })
}

/// A description of a valid plugin file.
#[derive(Debug)]
pub struct ComponentInfo {
    /// The version of `piko:plugin` that it implements.
    pub contract: &'static str,
    /// The hooks it implements, at least one.
    pub hooks: Hooks,
    /// The interfaces it imports, with their versions.
    pub imports: Vec<String>,
    /// The file size in bytes.
    pub size: usize,
    /// SHA-256 of the file, in hexadecimal.
    pub digest: String,
}
