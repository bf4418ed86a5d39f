//! Listener registration: the `listen` messages of a new tunnel, and the node's confirmations.

use std::collections::VecDeque;
use std::time::Duration;

use h2::Reason;
use piko_service::limits::MAX_ACTIVE_STREAMS;
use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlReceiver, ControlSender, Message};
use piko_tunnel::io::BoxIo;
use piko_tunnel::session::agent::{AgentSession, Incoming};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::registrations::Registrations;
use crate::error::AgentError;

/// How long a node may take to respond to the next listener. The limit is per listener, because thousands of them take
/// longer in all on a slow line.
pub(crate) const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of messages that [`read_ahead`] queues. A node responds to each listener with up to two messages,
/// and may add a few warnings.
const MAX_READ_AHEAD: usize = 5 * piko_tunnel::limits::MAX_LISTENERS;

/// Registers every listener and waits for the node's responses.
pub(super) async fn listen(
    registrations: &mut Registrations,
    (sender, receiver): (&mut ControlSender, &mut ControlReceiver),
) -> Result<(), AgentError> {
    let host = registrations.dialed_host.take();
    let messages = registrations.start();
    let sent = Notify::new();
    let send = async {
        sender.send(&Message::Features { retry_admission: true, details: true, host }).await?;
        send_all(sender, &messages).await?;
        sent.notify_one();
        Ok::<(), AgentError>(())
    };
    let receive = async {
        let stalled = |_| AgentError::from(SessionError::HandshakeTimeout(LISTEN_TIMEOUT));
        while registrations.pending() > 0 {
            timeout(LISTEN_TIMEOUT, next_response(registrations, receiver)).await.map_err(stalled)??;
        }
        timeout(LISTEN_TIMEOUT, sent.notified()).await.map_err(stalled)
    };
    // Both run concurrently, because a node stops reading once its responses fill the stream's window.
    tokio::try_join!(send, receive).map(drop)
}

/// Handles messages until one accepts or refuses a pending listener.
async fn next_response(
    registrations: &mut Registrations,
    receiver: &mut ControlReceiver,
) -> Result<(), AgentError> {
    let before = registrations.pending();
    while registrations.pending() == before {
        let message = receiver.recv().await?.ok_or(SessionError::Closed)?;
        registrations.on_message(message)?;
    }
    Ok(())
}

pub(super) async fn send_all(sender: &mut ControlSender, messages: &[Message]) -> Result<(), SessionError> {
    for message in messages {
        sender.send(message).await?;
    }
    Ok(())
}

/// Queues the node's messages while the agent is sending: a node stops reading once its responses fill the stream's
/// window. Returns only on an error. Cancel safe.
pub(super) async fn read_ahead(
    receiver: &mut ControlReceiver,
    queue: &mut VecDeque<Message>,
) -> SessionError {
    while queue.len() < MAX_READ_AHEAD {
        match receiver.recv().await {
            Ok(Some(message)) => queue.push_back(message),
            Ok(None) => break,
            Err(e) => return e,
        }
    }
    std::future::pending().await
}

/// Returns the next message, starting with those that [`read_ahead`] has queued. It never completes after the end of
/// the stream. Cancel safe.
pub(super) async fn next_message(
    receiver: &mut ControlReceiver,
    queue: &mut VecDeque<Message>,
) -> Result<Message, SessionError> {
    if let Some(message) = queue.pop_front() {
        return Ok(message);
    }
    match receiver.recv().await? {
        Some(message) => Ok(message),
        None => std::future::pending().await,
    }
}

/// Accepts streams into `held`, without serving them, until the tunnel ends. Cancel safe.
///
/// A node routes to a listener before its confirmation arrives, so refusing these streams would fail valid requests.
pub(crate) async fn hold_streams(
    session: &mut AgentSession<BoxIo>,
    held: &mut Vec<Incoming>,
) -> SessionError {
    loop {
        match session.accept().await {
            Some(Ok(incoming)) if held.len() < MAX_ACTIVE_STREAMS => held.push(incoming),
            Some(Ok(mut incoming)) => incoming.respond.send_reset(Reason::REFUSED_STREAM),
            Some(Err(e)) => return e,
            None => return SessionError::Closed,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_tunnel::Settings;
    use piko_tunnel::session::node;
    use serde_json::json;
    use tokio_util::task::AbortOnDropHandle;

    use super::*;
    use crate::config::{AgentConfig, ListenerConfig, Protocol};
    use crate::registry::Registry;

    /// Registers three listeners with a node that sends `response` for each, after most of the timeout.
    async fn register(response: fn(u64) -> serde_json::Value) -> Result<(), AgentError> {
        let settings = Settings::from(&piko_tunnel::TunnelConfig::default());
        let (agent, node) = tokio::io::duplex(1 << 20);
        let listeners = (0..3).map(|i| ListenerConfig::new(format!("e{i}"), "1", Protocol::Tcp)).collect();
        let resolved = AgentConfig { listeners, ..AgentConfig::default() }.resolve_all().unwrap();
        let mut listeners = Registry::new(crate::tests::factory().all(&resolved).unwrap()).follow();
        listeners.update();
        let node = async {
            let (_opener, driver, mut control) = node::handshake(node, &settings).await.unwrap();
            let _driver = AbortOnDropHandle::new(tokio::spawn(driver.run()));
            while let Some(message) = control.recv().await.unwrap() {
                if let Message::Listen { id, .. } = message {
                    tokio::time::sleep(LISTEN_TIMEOUT.mul_f32(0.9)).await;
                    control.send(&serde_json::from_value(response(id)).unwrap()).await.unwrap();
                }
            }
        };
        let agent = async {
            let (mut session, control) =
                AgentSession::handshake(Box::new(agent) as BoxIo, &settings).await.unwrap();
            let (mut sender, mut receiver) = control.split();
            let mut registrations = Registrations::new("node".parse().unwrap(), listeners);
            let mut held = Vec::new();
            tokio::select! {
                done = listen(&mut registrations, (&mut sender, &mut receiver)) => done,
                ended = hold_streams(&mut session, &mut held) => panic!("{ended}"),
            }
        };
        tokio::select! {
            done = agent => done,
            () = node => panic!("the node has ended"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn registration_times_out_only_without_progress() {
        register(|id| json!({"type": "listening", "id": id})).await.unwrap();
        let error = register(|_| json!({"type": "cluster", "nodes": 2})).await.unwrap_err();
        assert!(error.to_string().contains("did not finish the handshake"), "{error}");
    }
}
