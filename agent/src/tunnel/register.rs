//! Listener registration: the `listen` messages of a new tunnel, and the node's confirmations.

use std::collections::VecDeque;

use h2::Reason;
use piko_service::limits::MAX_ACTIVE_STREAMS;
use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlReceiver, ControlSender, Message};
use piko_tunnel::io::BoxIo;
use piko_tunnel::session::agent::{AgentSession, Incoming};

use super::registrations::Registrations;
use crate::error::AgentError;

/// A node responds to each listener with up to two messages.
const MAX_READ_AHEAD: usize = 2 * piko_tunnel::limits::MAX_LISTENERS;

/// Registers every listener and waits for the node's responses.
pub(super) async fn listen(
    registrations: &mut Registrations,
    (sender, receiver): (&mut ControlSender, &mut ControlReceiver),
) -> Result<(), AgentError> {
    let host = registrations.dialed_host.take();
    sender.send(&Message::Features { retry_admission: true, details: true, host }).await?;
    let messages = registrations.start();
    let send = async { send_all(sender, &messages).await.map_err(AgentError::from) };
    let receive = async {
        while registrations.is_pending() {
            registrations.on_message(receiver.recv().await?.ok_or(SessionError::Closed)?)?;
        }
        Ok::<(), AgentError>(())
    };
    // Concurrently, for the reason given at `read_ahead`.
    tokio::try_join!(send, receive).map(drop)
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

/// The next message, starting with those that [`read_ahead`] has queued. Cancel safe.
pub(super) async fn next_message(
    receiver: &mut ControlReceiver,
    queue: &mut VecDeque<Message>,
) -> Result<Option<Message>, SessionError> {
    match queue.pop_front() {
        Some(message) => Ok(Some(message)),
        None => receiver.recv().await,
    }
}

/// Accepts streams into `held`, without serving them, until the tunnel ends. Cancel safe.
///
/// A node routes to a listener before its confirmation arrives, so refusing these streams would fail valid requests.
pub(super) async fn hold_streams(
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
