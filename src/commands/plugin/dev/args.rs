//! The arguments of `piko plugin dev`.

use std::path::PathBuf;

use crate::commands::plugin::project;

/// Run a plugin in a local node, and rebuild and reload it whenever a source file changes.
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin dev my-plugin --upstream 4000")]
pub(crate) struct Args {
    /// Port for client requests, on loopback. 0 picks a free port.
    #[arg(long, value_name = "port", default_value = "8000")]
    pub(super) port: u16,
    /// Service that receives forwarded requests: a port, host:port or URL. Default: an echo service.
    #[arg(long, value_name = "addr")]
    pub(super) upstream: Option<String>,
    /// Endpoint to serve, which clients or the plugin then name. Repeatable. Default: those that --node names, or else
    /// every request goes to `app`.
    #[arg(long = "endpoint", value_name = "endpoint")]
    pub(super) endpoints: Vec<String>,
    /// YAML file with the plugin's keys, such as config, backends and secrets. Default: dev.yaml, if it exists.
    #[arg(long, value_name = "file")]
    pub(super) keys: Option<PathBuf>,
    /// A node's file, whose policies and plugins take part. Its entry for this plugin takes the place of --keys.
    #[arg(long, value_name = "file", conflicts_with = "keys")]
    pub(super) node: Option<PathBuf>,
    #[command(flatten)]
    pub(super) project: project::Args,
}
