//! Why a node did not start, and whether trying again may help.

use std::io::ErrorKind;

use piko_auth::KeyError;
use piko_net::port::is_transient;
use piko_plugin_host::HostError;
use piko_wire::InvalidNode;

use crate::cluster::ClusterError;
use crate::proxy::PagesError;
use crate::tls::PortTlsError;
use crate::trust::secret::SecretError;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port could not be bound.
    #[error("{key}: cannot listen on {addr}: {source}{}", advice(source))]
    Bind {
        /// The key of the address in the configuration.
        key: &'static str,
        /// The address as it was given there.
        addr: String,
        /// The system's error.
        source: std::io::Error,
    },
    /// A port could not be set up.
    #[error("cannot serve: {0}")]
    Serve(#[from] std::io::Error),
    /// A reload would take the keys of a port that asks for tokens.
    #[error(
        "{0}.auth has no key any more, so everybody would get in. Half of a file may say so; if it is meant, restart the node"
    )]
    Opens(&'static str),
    /// The cluster secret cannot be used, or its file not be read.
    #[error("{key}: {source}")]
    Secret {
        /// The configuration key, and the file where there is one.
        key: String,
        /// What is wrong with it.
        source: SecretError,
    },
    /// The node's id, or what it begins with, is none. The configuration's check says so before.
    #[error("cluster.node_id: {0}")]
    Id(#[from] InvalidNode),
    /// A key that verifies tokens cannot be used. The configuration's check says so before.
    #[error("auth: {0}")]
    Key(#[from] KeyError),
    /// A certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] PortTlsError),
    /// The folder of error pages is no good.
    #[error(transparent)]
    Pages(#[from] PagesError),
    /// A plugin cannot be loaded.
    #[error(transparent)]
    Plugin(#[from] HostError),
    /// Gossip could not start, or the join failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

impl StartError {
    /// True if another try with the same configuration cannot succeed.
    pub fn is_config(&self) -> bool {
        match self {
            StartError::Bind { source, .. } => !is_transient(source),
            StartError::Opens(_)
            | StartError::Secret { .. }
            | StartError::Key(_)
            | StartError::Id(_)
            | StartError::Tls(_)
            | StartError::Pages(_) => true,
            StartError::Plugin(e) => !matches!(e, HostError::Engine(_)),
            StartError::Serve(_) | StartError::Cluster(_) => false,
        }
    }
}

/// What may help where a port cannot be bound.
fn advice(error: &std::io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied => {
            " (below 1024 that takes CAP_NET_BIND_SERVICE: see \"With systemd\" in docs/operations.md)"
        }
        _ => "",
    }
}
