//! The checks of an agent's configuration that depend on this process, at startup and on reload.

use std::num::NonZero;

use piko_agent::Agent;
use piko_agent::config::{AgentConfig, ListenerConfig, ResolvedListener, parse_addr};
use piko_config::ConfigError;
use piko_units::Invalid;

use super::{directory, discovery};
use crate::commands::support::process::BASIC_AUTH_VARIABLE;

/// Returns the listeners, if their directories can be served.
pub(super) fn listeners(config: &AgentConfig) -> anyhow::Result<Vec<ResolvedListener>> {
    let listeners = config.resolve_all().map_err(ConfigError::Invalid)?;
    for listener in &listeners {
        let origin = format!("{}: the directory", listener.endpoint);
        if let Some(path) = listener.directory() {
            directory::check(&origin, path)?;
        }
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

/// Fails if the command's listener, which replaces those of the file, would publish one's endpoint or service without
/// one of its guards.
pub(super) fn reject_dropped_guards(config: &AgentConfig, own: &ListenerConfig) -> Result<(), ConfigError> {
    let guards = |listener: &ListenerConfig| {
        [
            ("basic_auth", listener.basic_auth.is_some()),
            ("allow_ips", !listener.allow_ips.is_empty()),
            ("logins", !listener.logins.is_empty()),
            ("upgrades", !listener.upgrades.iter().any(|upgrade| upgrade == "*")),
        ]
    };
    let service = |listener: &ListenerConfig| {
        Some(
            parse_addr(&listener.addr, listener.protocol)
                .ok()?
                .to_string()
                .replace("//127.0.0.1:", "//localhost:"),
        )
    };
    for (i, listener) in config.listeners.iter().enumerate() {
        let is_same = listener.endpoint_id.eq_ignore_ascii_case(&own.endpoint_id)
            || service(listener).is_some_and(|addr| Some(addr) == service(own));
        let mut pairs = guards(listener).into_iter().zip(guards(own));
        if is_same && let Some(((key, _), _)) = pairs.find(|((_, in_file), (_, kept))| *in_file && !*kept) {
            let message = format!(
                "this command replaces the file's listeners, so {} would be unprotected; use `piko agent start` \
                 with this file, or give this command the same protection",
                own.endpoint_id
            );
            return Err(ConfigError::Invalid(Invalid::new(format!("listeners[{i}].{key}"), message)));
        }
    }
    Ok(())
}

/// Takes the steps of `piko agent start` up to its first connection, for `piko doctor`. `None` if it has no listeners.
pub(crate) async fn startup(config: &AgentConfig) -> anyhow::Result<Option<Agent>> {
    reject_unused_basic_auth(config)?;
    let (traces, _) = crate::traces::new(&config.traces)?;
    if listeners(config)?.is_empty() && !config.discovery.is_enabled() {
        return Ok(None);
    }
    discovery::Sources::new(config).await?;
    let (to_directory, _) = tokio::sync::mpsc::channel(1);
    Ok(Some(Agent::with_file_server(config.clone(), NonZero::<usize>::MIN, &traces, to_directory)?))
}
