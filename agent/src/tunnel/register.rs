//! Listener registration: the `listen` messages of a new tunnel, and the node's confirmations.

use std::collections::{BTreeMap, HashMap};

use h2::Reason;
use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlReceiver, ControlSender, INVALID_POLICY, Message};
use piko_tunnel::io::BoxIo;
use piko_tunnel::session::agent::{AgentSession, Incoming};
use piko_wire::{NodeId, Protocol};
use tracing::warn;

use crate::error::AgentError;
use crate::limits::MAX_ACTIVE_STREAMS;
use crate::public_url::Public;
use crate::service::{Services, Target};

/// Registers every listener and waits for its confirmation. Returns the public URLs by endpoint.
pub(super) async fn listen(
    node_id: &NodeId,
    (sender, receiver): (&mut ControlSender, &mut ControlReceiver),
    services: &Services,
) -> Result<BTreeMap<String, Public>, AgentError> {
    let mut pending = HashMap::new();
    for (id, service) in (0_u64..).zip(services.values()) {
        let protocol = match service.target {
            Target::Http(_) => Protocol::Http,
            Target::Tcp(_) => Protocol::Tcp,
        };
        let (endpoint, policy) = (service.endpoint.clone(), service.policy.clone());
        sender.send(&Message::Listen { id, endpoint, protocol, policy, priority: service.priority }).await?;
        pending.insert(id, service);
    }
    let mut public = BTreeMap::new();
    while !pending.is_empty() {
        match receiver.recv().await?.ok_or(SessionError::Closed)? {
            Message::Listening { id, url, proxy, policy_enforced, priority } => {
                let Some(service) = pending.remove(&id) else { continue };
                let endpoint = &service.endpoint;
                if service.policy.is_some() && !policy_enforced {
                    let message = format!(
                        "node {node_id} did not confirm allow_ips and logins of {endpoint}, so the service would \
                         be unprotected; upgrade the node"
                    );
                    return Err(AgentError::Refused { code: INVALID_POLICY.into(), message });
                }
                if priority != service.priority {
                    warn!(
                        node.id = %node_id,
                        %endpoint,
                        "node did not confirm the priority, so this standby gets traffic; upgrade the node"
                    );
                }
                public.insert(endpoint.to_string(), Public::from_node(url.as_deref(), proxy.as_deref()));
            }
            Message::Refused { code, message, .. } => return Err(AgentError::Refused { code, message }),
            _ => {}
        }
    }
    Ok(public)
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
