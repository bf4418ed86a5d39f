//! Listener registration: the `listen` messages of a new tunnel, and the node's confirmations.

use h2::Reason;
use piko_service::limits::MAX_ACTIVE_STREAMS;
use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlReceiver, ControlSender, Message};
use piko_tunnel::io::BoxIo;
use piko_tunnel::session::agent::{AgentSession, Incoming};

use super::registrations::Registrations;
use crate::error::AgentError;

/// Registers every listener and waits for the node's responses.
pub(super) async fn listen(
    registrations: &mut Registrations,
    (sender, receiver): (&mut ControlSender, &mut ControlReceiver),
) -> Result<(), AgentError> {
    let host = registrations.dialed_host.take();
    sender.send(&Message::Features { retry_admission: true, details: true, host }).await?;
    for message in registrations.start() {
        sender.send(&message).await?;
    }
    while registrations.is_pending() {
        registrations.on_message(receiver.recv().await?.ok_or(SessionError::Closed)?)?;
    }
    Ok(())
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
