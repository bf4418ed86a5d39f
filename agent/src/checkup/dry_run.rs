//! A tunnel on which a node decides listeners without registering them. See [`Message::DryRun`].

use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlStream, Message};
use piko_tunnel::session::agent::AgentSession;
use tokio::time::timeout;

use crate::agent::Agent;
use crate::config::ResolvedListener;
use crate::error::AgentError;
use crate::public_url::printable;
use crate::registry::Registry;
use crate::tunnel::announce::MAX_WARNINGS;
use crate::tunnel::register::LISTEN_TIMEOUT;
use crate::tunnel::register::hold_streams;
use crate::tunnel::registrations::Registrations;

/// A node's decision on each listener, in order. An accepted one comes with its warnings.
type Decisions = Vec<Result<Vec<String>, AgentError>>;

/// Returns what a node would respond to `listeners`, or `None` if it has no dry run. The listeners' endpoints must be
/// distinct.
///
/// # Errors
/// Fails if the tunnel fails.
pub async fn dry_run(agent: &Agent, listeners: &[ResolvedListener]) -> Result<Option<Decisions>, AgentError> {
    let registry = Registry::new(agent.factory.all(listeners)?);
    let mut follower = registry.follow();
    follower.update();
    let connection = agent.cluster.dial_serving().await?;
    // Nodes report the cluster's size since the release that added the dry run.
    if connection.nodes.is_none() {
        return Ok(None);
    }

    let requests = Registrations::new(connection.node_id, follower).start();
    let (mut session, control) = AgentSession::handshake(connection.io, &agent.settings).await?;
    let mut held = Vec::new();
    let decisions = tokio::select! {
        done = timeout(LISTEN_TIMEOUT, exchange(control, &requests)) => {
            done.unwrap_or(Err(SessionError::HandshakeTimeout(LISTEN_TIMEOUT)))
        }
        ended = hold_streams(&mut session, &mut held) => Err(ended),
    };
    Ok(Some(decisions?))
}

/// Starts the dry run, sends `requests` and collects the node's decisions.
async fn exchange(mut control: ControlStream, requests: &[Message]) -> Result<Decisions, SessionError> {
    control.send(&Message::DryRun).await?;
    while control.recv().await?.ok_or(SessionError::Closed)? != Message::DryRun {}
    let (mut sender, mut receiver) = control.split();
    let send = async {
        for request in requests {
            sender.send(request).await?;
        }
        Ok::<_, SessionError>(())
    };
    let receive = async {
        let mut decisions = Vec::new();
        let mut warnings = Vec::new();
        while decisions.len() < requests.len() {
            match receiver.recv().await?.ok_or(SessionError::Closed)? {
                Message::Warning { message, .. } if warnings.len() < MAX_WARNINGS => {
                    warnings.push(printable(&message))
                }
                Message::Acceptable { .. } => decisions.push(Ok(std::mem::take(&mut warnings))),
                Message::Refused { code, message, .. } => {
                    decisions.push(Err(AgentError::Refused { code, message }))
                }
                _ => {}
            }
        }
        Ok::<_, SessionError>(decisions)
    };
    tokio::try_join!(send, receive).map(|((), decisions)| decisions)
}
