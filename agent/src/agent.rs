//! The [`Agent`] type, its constructors, and the events it reports.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZero;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use piko_telemetry::traces::Traces;
use piko_tunnel::Settings;
use piko_units::Invalid;
use piko_wire::NodeId;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::config::{AgentConfig, InspectConfig, Listener, ServerConfig};
use crate::dial::cluster::Cluster;
use crate::error::AgentError;
use crate::inspect::api;
use crate::metrics::Metrics;
use crate::public_url::Public;
use crate::reconcile::Reconciler;
use crate::recording::ring::Ring;
use crate::registry::Registry;
use crate::service::factory::{InProcess, ServiceFactory};
use crate::threads::ThreadSlot;
use crate::tunnel::accept::Streams;
use crate::tunnel::session::{DialResult, Placement, Tunnel};

/// An event that an agent reports to the embedding program.
#[derive(Debug, Clone)]
pub enum Event {
    /// The listeners are registered on this node, except those with [`Public::refused`]. The event is reported again
    /// when a retry of a refused listener succeeds.
    Connected {
        /// The node.
        node_id: NodeId,
        /// The public URLs of each endpoint.
        public: BTreeMap<String, Public>,
    },
    /// A connection attempt failed and will be retried.
    Failed {
        /// The error, with a hint if there is one.
        reason: String,
        /// The number of consecutive failed attempts.
        tries: u32,
        /// The delay until the next attempt.
        pause: Duration,
    },
    /// The last tunnel ended, and the agent is reconnecting.
    Disconnected {
        /// Why the tunnel ended, for the log.
        reason: String,
    },
}

/// An agent with the listeners of a configuration, not yet connected. See [`Agent::builder`] for an agent that a
/// program controls.
pub struct Agent {
    pub(crate) listeners: Vec<Listener>,
    pub(crate) registry: Registry,
    reconciler: Reconciler,
    pub(crate) factory: ServiceFactory,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) settings: Settings,
    /// The time limit for the first tunnel (`connect.timeout`).
    pub(crate) first_connect: Duration,
    /// The wanted number of tunnels, each to a different node.
    pub(crate) tunnels: usize,
    /// The number of dedicated worker threads. `None` uses the caller's runtime.
    pub(crate) threads: Option<NonZero<usize>>,
    pub(crate) grace: Duration,
    /// The streams being served, over all tunnels.
    pub(crate) streams: Streams,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) server: ServerConfig,
    /// The inspector's recordings, if enabled.
    pub(crate) ring: Option<Arc<Ring>>,
    /// The inspector's socket, bound early so that its address is known before `run`.
    pub(crate) inspector: Option<std::net::TcpListener>,
}

impl Agent {
    /// Creates an agent without connecting. Traffic runs on the runtime that calls [`Agent::run`].
    ///
    /// # Errors
    /// Fails if the configuration cannot work or is unsafe. Unlike a file, `config` may have a `grace_period` of 0,
    /// more than 8 tunnels, or both a `token` and a `token_file`, in which case the file wins.
    pub fn new(config: AgentConfig) -> Result<Agent, AgentError> {
        Agent::build(&config, None, &Traces::default(), None)?.require_listeners()
    }

    /// Creates an agent like [`Agent::new`], but runs its traffic on dedicated threads. One thread per core gives the
    /// highest throughput. Request spans go to `traces`.
    pub fn with_threads(
        config: AgentConfig,
        threads: NonZero<usize>,
        traces: &Traces,
    ) -> Result<Agent, AgentError> {
        Agent::build(&config, Some(threads), traces, None)?.require_listeners()
    }

    /// Creates an agent like [`Agent::with_threads`], but its HTTP listeners connect to an HTTP/1.1 server in this
    /// process, which accepts its connections from `server`. This is not part of the stable API.
    #[doc(hidden)]
    pub fn in_process(
        config: AgentConfig,
        threads: NonZero<usize>,
        traces: &Traces,
        server: mpsc::Sender<DuplexStream>,
    ) -> Result<Agent, AgentError> {
        Agent::build(&config, Some(threads), traces, Some(InProcess::Http(server)))?.require_listeners()
    }

    /// Creates an agent like [`Agent::with_threads`], but the listeners of a directory connect to an HTTP/1.1 server in
    /// this process, which accepts its connections from `server`. This is for `piko agent`, and not part of the stable
    /// API.
    #[doc(hidden)]
    pub fn with_file_server(
        config: AgentConfig,
        threads: NonZero<usize>,
        traces: &Traces,
        server: mpsc::Sender<(PathBuf, DuplexStream)>,
    ) -> Result<Agent, AgentError> {
        let agent = Agent::build(&config, Some(threads), traces, Some(InProcess::Files(server)))?;
        if config.discovery.is_enabled() { Ok(agent) } else { agent.require_listeners() }
    }

    /// Makes the agent warn if another agent serves its endpoint. This is for `piko agent`, and not part of the stable
    /// API.
    #[doc(hidden)]
    pub fn warn_if_shared(&self) {
        for listener in &self.listeners {
            if let Some(entry) = self.registry.get(listener.endpoint.as_str()) {
                entry.status.send_modify(|status| status.is_name_implied = true);
            }
        }
    }

    /// Fails if the agent has no listeners, since without a handle it cannot get any later.
    fn require_listeners(self) -> Result<Agent, AgentError> {
        if self.listeners.is_empty() { Err(AgentError::NoListeners) } else { Ok(self) }
    }

    /// Creates an agent, which may have no listeners yet. It reads the files that `config` names, and binds the
    /// inspector's port.
    pub(crate) fn build(
        config: &AgentConfig,
        threads: Option<NonZero<usize>>,
        traces: &Traces,
        server: Option<InProcess>,
    ) -> Result<Agent, AgentError> {
        config.check_usable().map_err(AgentError::Config)?;
        if config.discovery.is_enabled() && !matches!(server, Some(InProcess::Files(_))) {
            return Err(AgentError::Config(Invalid::new(
                "discovery",
                "only `piko agent` discovers listeners",
            )));
        }
        let listeners = config.resolve_all().map_err(AgentError::Config)?;

        let metrics = Arc::new(Metrics::new());
        let inspector = bind_inspector(&config.inspect)?;
        let ring = config.inspect.is_recording().then(|| Arc::new(Ring::new(&config.inspect)));
        let factory = ServiceFactory {
            metrics: metrics.clone(),
            traces: traces.clone(),
            ring: ring.clone(),
            threads: threads.map_or(1, NonZero::get),
            server,
            inspector: inspector.as_ref().and_then(|listener| listener.local_addr().ok()),
            grace: config.grace_period.into(),
        };
        let registry = Registry::new(factory.all(&listeners)?);

        let endpoints: Vec<_> =
            listeners.iter().map(|resolved| resolved.listener.endpoint.to_string()).collect();
        let settings = Settings {
            stalled: metrics.stalled.clone(),
            moved: metrics.moved.clone(),
            ..Settings::from(&config.tunnel)
        };
        Ok(Agent {
            listeners: listeners.iter().map(|resolved| resolved.listener.clone()).collect(),
            reconciler: Reconciler::new(registry.clone(), factory.clone(), config, listeners),
            registry,
            factory,
            cluster: Arc::new(
                Cluster::new(&config.connect)?.for_tunnels(settings.clone()).with_instance(endpoints),
            ),
            settings,
            first_connect: config.connect.timeout.into(),
            tunnels: config.connect.wanted_tunnels(),
            threads,
            grace: config.grace_period.into(),
            streams: Streams::new(if config.inspect.nodes { ring.clone() } else { None }),
            metrics,
            server: config.server.clone(),
            ring,
            inspector,
        })
    }

    /// Returns the inspector's address, if it is enabled.
    pub fn inspector(&self) -> Option<SocketAddr> {
        self.inspector.as_ref().and_then(|listener| listener.local_addr().ok())
    }

    /// Returns a handle that changes the listeners, even while the agent runs.
    pub fn reconciler(&self) -> Reconciler {
        self.reconciler.clone()
    }

    /// Returns the listeners that the agent was created with.
    pub fn listeners(&self) -> &[Listener] {
        &self.listeners
    }

    /// Opens a tunnel, on the thread of `slot`.
    pub(crate) async fn open(
        &self,
        slot: ThreadSlot,
        placement: Placement,
    ) -> Result<(DialResult, ThreadSlot), AgentError> {
        let listeners = self.registry.follow();
        let streams = self.streams.clone();
        let opening =
            Tunnel::open(self.cluster.clone(), self.settings.clone(), listeners, streams, placement);
        Ok((slot.run(opening).await?, slot))
    }
}

/// Binds the inspector's port, if one is configured.
fn bind_inspector(config: &InspectConfig) -> Result<Option<std::net::TcpListener>, AgentError> {
    let Some(addr) = config.wanted() else { return Ok(None) };
    let listener = api::bind(addr.socket()).map_err(|source| AgentError::Bind {
        key: "inspect.bind_addr".into(),
        addr: addr.to_string(),
        source,
    })?;
    if let Ok(addr) = listener.local_addr() {
        info!("inspector on http://{addr}");
    }
    Ok(Some(listener))
}

/// Logs and reports a failed attempt, with its number and the delay until the next.
pub(crate) fn report_dial_failure(
    error: &AgentError,
    tries: u32,
    pause: Duration,
    on_event: &impl Fn(Event),
) {
    let pause = Duration::from_millis(pause.as_millis() as u64);
    on_event(Event::Failed { reason: error.to_string(), tries, pause });
    warn!(%error, tries, "failed to connect; retrying {}", when(pause));
}

/// Describes a delay for the log.
fn when(pause: Duration) -> String {
    if pause.is_zero() { "now".into() } else { format!("in {pause:?}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_immediate_retry_is_not_logged_as_0ns() {
        assert_eq!([Duration::ZERO, Duration::from_millis(75)].map(when), ["now", "in 75ms"]);
    }
}
