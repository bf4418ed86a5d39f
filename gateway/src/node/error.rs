//! Startup and reload errors.

use std::io::ErrorKind;

use piko_auth::KeyError;
use piko_net::port::is_transient;
use piko_plugin_host::{HostError, LoadError};
use piko_wire::InvalidNode;

use crate::cluster::ClusterError;
use crate::config::secret::SecretError;
use crate::downstream::pages::PagesError;
use crate::runtime::data_dir::DataDirError;
use crate::runtime::tls::PortTlsError;

/// An error while starting or reloading a node.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port could not be bound.
    #[error("{key}: cannot listen on {addr}: {source}{}", advice(source))]
    Bind {
        /// The configuration key of the address.
        key: &'static str,
        /// The address as configured.
        addr: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// A port could not be set up.
    #[error("cannot serve: {0}")]
    Serve(#[from] std::io::Error),
    /// A reload would disable authentication on a port.
    #[error(
        "{0}.auth no longer has a key, which would disable authentication. The file may be truncated; if this is intended, restart the node"
    )]
    Opens(&'static str),
    /// The cluster secret is invalid, or its file is unreadable.
    #[error("{key}: {source}")]
    Secret {
        /// The configuration key, and the file path if there is one.
        key: String,
        /// The underlying error.
        source: SecretError,
    },
    /// The node ID or its prefix is invalid. Configuration validation normally catches this first.
    #[error("cluster.node_id: {0}")]
    Id(#[from] InvalidNode),
    /// A token verification key is invalid. Configuration validation normally catches this first.
    #[error("auth: {0}")]
    Key(#[from] KeyError),
    /// A certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] PortTlsError),
    /// The error pages cannot be loaded.
    #[error(transparent)]
    Pages(#[from] PagesError),
    /// `data_dir`, or a file or value of a policy or webhook, cannot be used. The message starts with its key.
    #[error("{0}")]
    Setting(String),
    /// A plugin cannot be loaded.
    #[error(transparent)]
    Plugin(#[from] HostError),
    /// Gossip could not start, or the join failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

impl From<DataDirError> for StartError {
    fn from(error: DataDirError) -> StartError {
        StartError::Setting(error.to_string())
    }
}

impl StartError {
    /// Returns whether the configuration is at fault, so that retrying cannot succeed.
    pub fn is_config(&self) -> bool {
        match self {
            StartError::Bind { source, .. } => !is_transient(source),
            StartError::Opens(_)
            | StartError::Secret { .. }
            | StartError::Key(_)
            | StartError::Id(_)
            | StartError::Setting(_)
            | StartError::Tls(_)
            | StartError::Pages(_) => true,
            StartError::Plugin(HostError::Plugin { source: LoadError::Remote(e), .. }) => !e.is_transient(),
            StartError::Plugin(e) => !matches!(e, HostError::Engine(_)),
            StartError::Serve(_) | StartError::Cluster(_) => false,
        }
    }
}

/// Returns a hint to append to a bind error, or an empty string.
fn advice(error: &std::io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied => {
            " (ports below 1024 require CAP_NET_BIND_SERVICE: see docs/guides/systemd.md)"
        }
        _ => "",
    }
}

/// Converts an invalid setting into an error whose message starts with the setting's key.
pub(super) fn setting(invalid: piko_units::Invalid) -> StartError {
    StartError::Setting(format!("{}: {}", invalid.key, invalid.message))
}
