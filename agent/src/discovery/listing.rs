//! What a source reports to the reconciler, and what becomes of it.

use std::net::SocketAddr;

use crate::config::{AgentConfig, ListenerConfig, PathRule, ResolvedListener};
use crate::public_url::{Public, printable};

/// A source of listeners. An earlier one wins a conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Source {
    /// Container labels.
    Docker,
    /// Services and Ingresses.
    Kubernetes,
}

/// Everything that a source has at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// An earlier one wins a conflict.
    pub listeners: Vec<Discovered>,
    /// What the source could not translate.
    pub problems: Vec<Problem>,
}

/// A listener that a source has found. It is not validated yet.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Discovered {
    /// What defines it, such as `container shop-web-1`.
    pub origin: String,
    /// Its keys.
    pub config: ListenerConfig,
    /// If not empty, the addresses that take turns in place of `config.addr`.
    pub replicas: Vec<SocketAddr>,
    /// If not empty, the rules that route its requests in place of `config.addr`.
    pub paths: Vec<PathRule>,
}

/// The reason why something is not published.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Problem {
    /// See [`Discovered::origin`].
    pub origin: String,
    /// What is wrong. Bounded, and safe for a terminal.
    pub reason: String,
}

/// The state of a discovered listener.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// No node has responded yet.
    Pending,
    /// A node has accepted it.
    Published(Public),
    /// The agent or a node has refused it, for this reason.
    Refused(String),
}

impl Source {
    /// Its key in `discovery`.
    pub fn as_str(self) -> &'static str {
        match self {
            Source::Docker => "docker",
            Source::Kubernetes => "kubernetes",
        }
    }
}

impl Discovered {
    /// Creates a listener with one address.
    pub fn new(origin: String, config: ListenerConfig) -> Discovered {
        Discovered { origin, config, replicas: Vec::new(), paths: Vec::new() }
    }

    /// Validates it like a listener of the file, whose defaults it gets.
    ///
    /// # Errors
    /// With the key and what is wrong with it.
    pub fn resolve(&self, defaults: &AgentConfig) -> Result<ResolvedListener, String> {
        let resolved = defaults.resolve_listener("", self.config.clone()).and_then(|mut listener| {
            listener.replicas.clone_from(&self.replicas);
            if !self.paths.is_empty() {
                listener.set_rules(&self.paths, &self.config.host_header)?;
            }
            Ok(listener)
        });
        resolved.map_err(|invalid| match invalid.key.trim_start_matches('.') {
            "" => invalid.message,
            "endpoint_id" => format!("endpoint: {}", invalid.message),
            key => format!("{key}: {}", invalid.message),
        })
    }
}

impl Problem {
    /// Creates a problem.
    pub fn new(origin: &str, reason: &str) -> Problem {
        Problem { origin: printable(origin), reason: printable(reason) }
    }
}
