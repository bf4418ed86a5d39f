//! Helpers shared by the commands.

pub(crate) mod config_kind;
#[cfg(feature = "server")]
pub(crate) mod document;
pub(crate) mod exit;
#[cfg_attr(not(feature = "server"), path = "no_gateway.rs")]
pub(crate) mod gateway;
pub(crate) mod help;
#[cfg(feature = "server")]
pub(crate) mod pinned;
pub(crate) mod preflight;
pub(crate) mod process;
pub(crate) mod raw_path;
pub(crate) mod repeated;
#[cfg(any(unix, feature = "server"))]
pub(crate) mod sandbox;
pub(crate) mod saved_connection;
pub(crate) mod secrets;
pub(crate) mod shell_word;
pub(crate) mod short_help;
#[cfg(feature = "server")]
pub(crate) mod static_directory;
pub(crate) mod suggest;
pub(crate) mod table;
#[cfg(feature = "server")]
pub(crate) mod time;
pub(crate) mod token_grants;
