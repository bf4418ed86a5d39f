//! The agent of a command that also runs or checks a node.

use piko_agent::{Agent, AgentError, Event};
use tokio_util::sync::CancellationToken;

/// [`Agent::run`] for one type of callback. Each type would compile another copy of the agent's supervisor.
pub(crate) async fn run(
    agent: Agent,
    shutdown: CancellationToken,
    on_event: Box<dyn Fn(Event) + Send + Sync + '_>,
) -> Result<(), AgentError> {
    agent.run(shutdown, &*on_event).await
}
