//! Routes that change the state of a node or the cluster.

pub(crate) mod commands;
pub(crate) mod config_api;
pub(crate) mod reload;
mod restore;
pub(crate) mod revocations;
