//! Helpers shared by the commands.

pub(crate) mod config_kind;
pub(crate) mod exit;
pub(crate) mod help;
pub(crate) mod preflight;
pub(crate) mod process;
pub(crate) mod raw_path;
pub(crate) mod secrets;
pub(crate) mod static_directory;
pub(crate) mod suggest;
pub(crate) mod table;
