//! The parts of the gateway that commands of both builds use. `no_gateway.rs` replaces it in the agent-only build.

use std::error::Error;
use std::fmt::Display;

use piko_gateway::StartError;
pub(crate) use piko_gateway::config::Config;

use super::exit::BadConfig;

/// Checks that this build has the server. The argument begins the error of the agent-only build.
pub(crate) fn require(_: impl Display) -> Result<(), BadConfig> {
    Ok(())
}

/// The environment variables of server commands.
pub(crate) fn variables() -> Vec<String> {
    let mut variables = piko_config::variables::<Config>();
    variables.extend(piko_plugin_host::Remote::VARIABLES.map(str::to_owned));
    variables
}

/// Whether a node failed to start because of its configuration.
pub(crate) fn is_config_error(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref::<StartError>().is_some_and(StartError::is_config)
}

/// Whether a node failed to open a port.
pub(crate) fn is_port_error(error: &(dyn Error + 'static)) -> bool {
    matches!(error.downcast_ref::<StartError>(), Some(StartError::Bind { .. } | StartError::Serve(_)))
}
