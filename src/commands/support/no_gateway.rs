//! The replacement for `gateway.rs` in the agent-only build.

use std::error::Error;
use std::fmt::Display;

use piko_units::{ConfigSpec, Invalid};

use super::exit::BadConfig;

const AGENT_ONLY: &str = "this build of piko has only the agent. For the full build, use the `piko` package or image, \
    or `cargo install` without --no-default-features (see docs/start/install.md)";

/// A node's configuration, which is never valid in this build. Call [`require`] first for a better error.
#[derive(Default, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
pub(crate) struct Config {}

impl ConfigSpec for Config {
    fn validate(&self) -> Result<(), Invalid> {
        Err(Invalid::new("server", AGENT_ONLY))
    }
}

/// Fails with `problem` and how to get the full build.
pub(crate) fn require(problem: impl Display) -> Result<(), BadConfig> {
    Err(BadConfig(format!("{problem}: {AGENT_ONLY}")))
}

pub(crate) fn variables() -> Vec<String> {
    Vec::new()
}

pub(crate) fn is_config_error(_: &(dyn Error + 'static)) -> bool {
    false
}

pub(crate) fn is_port_error(_: &(dyn Error + 'static)) -> bool {
    false
}
