//! An agent for `tests/tunnels`, whose nodes and HTTP services are in memory.

use std::sync::Arc;

use piko_telemetry::traces::Traces;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

use crate::agent::Agent;
use crate::config::AgentConfig;
use crate::dial::Connector;
use crate::dial::token::Provider;
use crate::error::AgentError;
use crate::service::factory::InProcess;

impl Agent {
    /// Creates an agent like [`Agent::in_process`], but on the current runtime. `instance` is the name that the agent
    /// keeps across restarts.
    #[doc(hidden)]
    pub fn simulated(
        config: &AgentConfig,
        instance: u64,
        network: Connector,
        tokens: Provider,
        server: mpsc::Sender<DuplexStream>,
    ) -> Result<Agent, AgentError> {
        let mut agent = Agent::build(config, None, &Traces::default(), Some(InProcess::Http(server)))?;
        Arc::get_mut(&mut agent.cluster).ok_or(AgentError::Closed)?.simulate(network, instance);
        agent.cluster.tokens.set_provider(tokens);
        Ok(agent)
    }
}
