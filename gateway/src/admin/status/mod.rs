//! Read-only routes that report the state of a node or the cluster.

pub(crate) mod agents;
pub(crate) mod clocks;
pub(crate) mod config_status;
pub(crate) mod explain;
pub(crate) mod key_sets;
pub(crate) mod scrape;
pub(crate) mod view;
