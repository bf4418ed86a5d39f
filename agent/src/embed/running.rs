//! The state that the handles of a running agent share, and the task that runs it.

use std::sync::Arc;

use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

use crate::agent::{Agent, Event};
use crate::config::AgentConfig;
use crate::dial::cluster::Cluster;
use crate::error::AgentError;
use crate::local::client_addr::TrustedProxies;
use crate::registry::Registry;
use crate::service::factory::ServiceFactory;

/// Events buffered for a slow reader.
const MAX_EVENTS: usize = 64;

/// A running agent. Dropping this shuts it down gracefully.
pub(super) struct Running {
    /// The defaults for new listeners.
    pub(super) config: AgentConfig,
    pub(super) trusted: TrustedProxies,
    pub(super) factory: ServiceFactory,
    pub(super) registry: Registry,
    pub(super) cluster: Arc<Cluster>,
    pub(super) shutdown: CancellationToken,
    pub(super) state: watch::Receiver<State>,
}

pub(super) enum State {
    Running {
        events: broadcast::Sender<Event>,
        /// The last `Connected` while there is a tunnel, else the last event.
        current: Option<Event>,
    },
    Ended(Result<(), AgentError>),
}

impl Running {
    pub(super) fn spawn(agent: Agent, config: AgentConfig, trusted: TrustedProxies) -> Running {
        let (sender, state) =
            watch::channel(State::Running { events: broadcast::Sender::new(MAX_EVENTS), current: None });
        let registry = agent.registry.clone();
        let shutdown = CancellationToken::new();
        let factory = agent.factory.clone();
        let cluster = agent.cluster.clone();
        let reporter = Reporter { state: sender, registry: registry.clone(), error: None };
        // Detached, so that it can drain after the last handle is gone. Handles await it through `state`.
        tokio::spawn(reporter.run(agent, shutdown.clone()));
        Running { config, trusted, factory, registry, cluster, shutdown, state }
    }

    /// Waits until the agent has stopped, and returns why.
    pub(super) async fn ended(&self) -> Result<(), AgentError> {
        let mut state = self.state.clone();
        let ended = state.wait_for(|state| matches!(state, State::Ended(_))).await;
        match ended.as_deref() {
            Ok(State::Ended(Err(error))) => Err(error.duplicate()),
            _ => Ok(()),
        }
    }

    /// Waits until the agent is shutting down or has failed, and returns the error for operations that needed it.
    pub(super) async fn stopping(&self) -> AgentError {
        tokio::select! {
            biased;
            ended = self.ended() => ended.err().unwrap_or(AgentError::Closed),
            () = self.shutdown.cancelled() => AgentError::Closed,
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// Publishes the agent's state. Reports the end on drop, so that it also does when the runtime shuts down.
struct Reporter {
    state: watch::Sender<State>,
    registry: Registry,
    error: Option<AgentError>,
}

impl Reporter {
    async fn run(mut self, agent: Agent, shutdown: CancellationToken) {
        // The program stops accepting connections when it shuts the agent down, and closes its own.
        self.error = agent.serve(shutdown, |event| self.report(event)).await.err();
    }

    fn report(&self, event: Event) {
        self.state.send_modify(|state| {
            let State::Running { events, current } = state else { return };
            // Fails only if nobody is subscribed.
            let _ = events.send(event.clone());
            // A failure to open a second tunnel leaves the agent connected.
            if !matches!((&*current, &event), (Some(Event::Connected { .. }), Event::Failed { .. })) {
                *current = Some(event);
            }
        });
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.state.send_replace(State::Ended(self.error.take().map_or(Ok(()), Err)));
        self.registry.close();
    }
}
