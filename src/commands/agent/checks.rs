//! The checks of an agent's configuration that depend on this process, at startup and on reload.

use piko_agent::config::{AgentConfig, ResolvedListener};
use piko_config::ConfigError;
use piko_units::Invalid;

use super::directory;
use crate::commands::support::process::BASIC_AUTH_VARIABLE;

/// Returns the listeners, if their directories can be served.
pub(super) fn listeners(config: &AgentConfig) -> anyhow::Result<Vec<ResolvedListener>> {
    let listeners = config.resolve_all().map_err(ConfigError::Invalid)?;
    for listener in &listeners {
        let origin = format!("{}: the directory", listener.endpoint);
        listener.directory().into_iter().try_for_each(|path| directory::check(&origin, path))?;
    }
    Ok(listeners)
}

/// Fails if `PIKO_BASIC_AUTH` is set but would be ignored, since the user would believe the services are protected.
pub(super) fn reject_unused_basic_auth(config: &AgentConfig) -> Result<(), ConfigError> {
    if std::env::var_os(BASIC_AUTH_VARIABLE).is_none() {
        return Ok(());
    }
    let listeners = config.resolve().map_err(ConfigError::Invalid)?;
    if !config.discovery.is_enabled() && listeners.iter().all(|listener| listener.basic_auth.is_some()) {
        return Ok(());
    }
    let message = "only applies to `piko agent http`, so these listeners would be unprotected; unset it and set \
        basic_auth on each listener in the configuration file";
    Err(ConfigError::Invalid(Invalid::new(BASIC_AUTH_VARIABLE, message)))
}
