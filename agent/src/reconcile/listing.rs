//! What a source reports to the reconciler, and what becomes of it.

use std::net::SocketAddr;
use std::sync::Arc;

use super::closed::Closed;
use crate::config::claim::Claim;
use crate::config::{AgentConfig, Availability, HostRule, ListenerConfig, PathRule, ResolvedListener, Rules};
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
    /// The listeners, of which an earlier one wins a conflict.
    pub listeners: Vec<Discovered>,
    /// The faults that close no whole listener, such as that of one replica or path.
    pub problems: Vec<Problem>,
    /// Why a part of the source cannot be read.
    pub outage: Option<String>,
}

/// A listener that a source has found. It is not validated yet.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Discovered {
    /// The object that defines the listener, such as `container shop-web-1`.
    pub origin: String,
    /// The listener's settings.
    pub config: ListenerConfig,
    /// The addresses that take turns in place of `config.addr`, if there are any.
    pub replicas: Vec<SocketAddr>,
    /// The kind of the listener's addresses.
    pub addressing: Addressing,
    /// The values of `Host` that the listener serves.
    pub host_rule: HostRule,
    /// The rules that route requests in place of `config.addr`, if there are any. Each backend has its own keys, of
    /// which the agent enforces `allow_ips` too.
    pub paths: Vec<PathRule<Arc<Discovered>>>,
    /// Why the source does not serve the listener. A listener that turns out invalid or in conflict is
    /// [`Closed::Unavailable`] too.
    pub closed: Option<Closed>,
    /// The names that the listener has even against an earlier listener, because it had them before.
    pub(crate) held: Vec<Claim>,
}

/// What the addresses of a discovered listener are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Addressing {
    /// The addresses are those of the replicas.
    Direct,
    /// The address is a virtual IP, which picks a replica for each connection. HTTP connections therefore have a
    /// maximum age.
    Virtual,
    /// The addresses are unusable, since no replica is ready. New streams get 503.
    Unready,
}

/// The reason why something is not published.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Problem {
    /// The object that has the problem, as in [`Discovered::origin`].
    pub origin: String,
    /// What is wrong. The text is bounded, and safe for a terminal.
    pub reason: String,
    /// What the problem means for the object.
    pub severity: Severity,
}

/// The consequence of a [`Problem`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Severity {
    /// The object is closed until someone corrects it.
    Error,
    /// The object is published, but unlikely to work.
    Warning,
    /// The object gets no traffic for now, as while it starts.
    Info,
}

/// The state of a discovered listener.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// No node has responded yet.
    Pending,
    /// A node has accepted the listener.
    Published(Public),
    /// The agent or a node has refused the listener, for this reason.
    Refused(String),
    /// A node has refused the listener, because a host under its domains selects another endpoint.
    NeedsEndpoint {
        /// One of the listener's hosts.
        host: String,
        /// The endpoint that can serve that host.
        endpoint: String,
        /// The node's message.
        reason: String,
    },
}

impl Source {
    /// Returns the source's key in `discovery`.
    pub fn as_str(self) -> &'static str {
        match self {
            Source::Docker => "docker",
            Source::Kubernetes => "kubernetes",
        }
    }
}

impl Listing {
    /// Returns the listing's problems, and the warnings about its listeners.
    pub(super) fn remarks(&self) -> impl Iterator<Item = Problem> {
        let backends =
            self.listeners.iter().flat_map(|found| &found.paths).filter_map(|rule| rule.backend.as_deref());
        self.problems
            .iter()
            .cloned()
            .chain(self.listeners.iter().chain(backends).filter_map(Discovered::warning))
    }
}

impl Discovered {
    /// Creates a listener with one address.
    pub fn new(origin: String, config: ListenerConfig) -> Discovered {
        Discovered {
            origin,
            config,
            replicas: Vec::new(),
            addressing: Addressing::Direct,
            host_rule: HostRule::Any,
            paths: Vec::new(),
            closed: None,
            held: Vec::new(),
        }
    }

    /// Creates a closed listener. Only the names in `config` matter, and they may be invalid.
    pub fn closed(origin: String, config: ListenerConfig, closed: Closed) -> Discovered {
        Discovered { closed: Some(closed), ..Discovered::new(origin, config) }
    }

    pub(crate) fn is_restarting(&self) -> bool {
        matches!(self.closed, Some(Closed::Restarting(_)))
    }

    /// Returns the names that the listener asks for.
    pub(crate) fn claims(&self) -> Vec<Claim> {
        let mut claims = Claim::of(&self.config);
        if matches!(self.closed, Some(Closed::Denied(_))) {
            claims.retain(|claim| matches!(claim, Claim::Host(_)));
        }
        claims
    }

    /// Returns the listener's claim to an endpoint, without which it is not registered.
    pub(crate) fn endpoint(&self) -> Option<Claim> {
        self.claims().into_iter().find(|claim| matches!(claim, Claim::Endpoint(_)))
    }

    pub(crate) fn problem(&self, reason: &str) -> Problem {
        let severity = if self.is_restarting() { Severity::Info } else { Severity::Error };
        Problem::with_severity(severity, &self.origin, reason)
    }

    /// Warns if `basic_auth` looks like a list with commas. Other lists in labels have commas, but a password may
    /// contain one.
    fn warning(&self) -> Option<Problem> {
        let mut lines = self.config.basic_auth.as_ref()?.expose().lines();
        let is_list = lines.any(|line| line.split(',').filter(|part| part.contains(':')).count() > 1);
        let reason = "basic_auth: a comma is part of the password; for several users, write one per line";
        is_list.then(|| Problem::with_severity(Severity::Warning, &self.origin, reason))
    }

    /// Validates the listener like one from the file, whose defaults it gets.
    ///
    /// # Errors
    /// Fails with the key and what is wrong with it.
    pub fn resolve(&self, defaults: &AgentConfig) -> Result<ResolvedListener, String> {
        let resolved = defaults.resolve_listener("", self.config.clone());
        let mut listener = resolved.map_err(|invalid| match invalid.key.trim_start_matches('.') {
            "" => invalid.message,
            "endpoint_id" => format!("endpoint: {}", invalid.message),
            key => format!("{key}: {}", invalid.message),
        })?;
        listener.replicas.clone_from(&self.replicas);
        listener.host_rule = self.host_rule.clone();
        listener.is_virtual = self.addressing == Addressing::Virtual;
        if self.addressing == Addressing::Unready {
            listener.availability = Availability::Unready;
        }
        if !self.paths.is_empty() {
            listener.rules =
                Some(Rules::new(&self.paths, |backend| backend.resolve(defaults).map(Arc::new))?);
        }
        Ok(listener)
    }
}

impl Problem {
    /// Creates a problem of [`Severity::Error`].
    pub fn new(origin: &str, reason: &str) -> Problem {
        Problem::with_severity(Severity::Error, origin, reason)
    }

    pub(crate) fn with_severity(severity: Severity, origin: &str, reason: &str) -> Problem {
        Problem { origin: printable(origin), reason: printable(reason), severity }
    }
}
