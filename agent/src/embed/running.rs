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

/// The number of events that are buffered for a slow reader.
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

/// The state that the agent's task publishes to its handles.
pub(super) enum State {
    Running {
        events: broadcast::Sender<Event>,
        /// The event that a new subscriber gets first: the last `Connected` while there is a tunnel, and otherwise the
        /// last event.
        current: Option<Event>,
    },
    Ended(Result<(), AgentError>),
}

impl Running {
    /// Runs `agent` in a new task on the current runtime.
    pub(super) fn spawn(agent: Agent, config: AgentConfig, trusted: TrustedProxies) -> Running {
        let (sender, state) =
            watch::channel(State::Running { events: broadcast::Sender::new(MAX_EVENTS), current: None });
        let registry = agent.registry.clone();
        let shutdown = CancellationToken::new();
        let factory = agent.factory.clone();
        let cluster = agent.cluster.clone();
        let reporter = Reporter { state: sender, registry: registry.clone(), error: None };

        // The task is detached, so that it can drain after the last handle is gone. Handles await it through `state`.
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

/// The publisher of the agent's state. It reports the end when it is dropped, which also covers a runtime that shuts
/// down.
struct Reporter {
    state: watch::Sender<State>,
    registry: Registry,
    error: Option<AgentError>,
}

impl Reporter {
    async fn run(mut self, agent: Agent, shutdown: CancellationToken) {
        self.error = agent.serve(shutdown, |event| self.report(event)).await.err();
    }

    fn report(&self, event: Event) {
        self.state.send_modify(|state| {
            let State::Running { events, current } = state else { return };
            // Sending fails only if nobody is subscribed.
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
        let result = self.error.take().map_or(Ok(()), Err);
        self.state.send_replace(State::Ended(result));
        self.registry.close();
    }
}
