//! A listener that nodes have confirmed.

use std::fmt;
use std::sync::Arc;

use piko_wire::EndpointId;
use tokio::sync::watch;
use tokio::time::sleep;

use super::running::{Running, State};
use crate::agent::Event;
use crate::error::AgentError;
use crate::public_url::Public;
use crate::registry::Status;
use crate::service::Service;

/// A registered listener. It keeps the agent running, and is registered again after every reconnect.
///
/// Dropping this does not unregister the listener; [`close`](Registration::close) does.
#[derive(Clone)]
pub struct Registration {
    agent: Arc<Running>,
    id: u64,
    endpoint: EndpointId,
    status: watch::Receiver<Status>,
}

impl Registration {
    /// Adds a listener and waits for the first node to respond. Removes it again on failure or cancellation.
    pub(super) async fn open(agent: &Arc<Running>, service: Service) -> Result<Registration, AgentError> {
        let endpoint = service.endpoint.clone();
        let (id, status) = match agent.registry.add(Arc::new(service)) {
            Err(AgentError::Closed) => return Err(agent.stopping().await),
            added => added?,
        };
        let registration = Registration { agent: agent.clone(), id, endpoint, status };
        let mut pending = RemoveOnDrop(Some(&registration));

        let within = agent.config.connect.timeout.get();
        tokio::select! {
            biased;
            error = agent.stopping() => return Err(error),
            response = registration.first_response() => response?,
            () = sleep(within) => return Err(AgentError::ConnectTimeout { within, last: last_failure(agent) }),
        }

        pending.0 = None;
        drop(pending);
        Ok(registration)
    }

    async fn first_response(&self) -> Result<(), AgentError> {
        let mut status = self.status.clone();
        let status = status.wait_for(|status| status.first_response.is_some() || status.removed).await;
        match status.ok().and_then(|status| status.first_response.clone()) {
            Some(response) => response.map_err(|(code, message)| AgentError::Refused { code, message }),
            None => Err(AgentError::Closed),
        }
    }

    /// Returns the ID of the listener's endpoint.
    pub fn endpoint(&self) -> &str {
        self.endpoint.as_str()
    }

    /// Returns the URL that selects the endpoint by itself, if the node knows one (`proxy.public_url`, or a granted
    /// host).
    pub fn url(&self) -> Option<String> {
        self.status.borrow().public.url.clone()
    }

    /// Returns where clients reach the endpoint, as a node last reported it. [`Public::refused`] is set while a node
    /// refuses the listener after a reconnect; the agent keeps retrying.
    pub fn public(&self) -> Public {
        self.status.borrow().public.clone()
    }

    /// Unregisters the listener. Requests in flight finish, and no new ones are served. Calling it again is harmless.
    pub async fn close(&self) {
        self.remove();
    }

    pub(super) fn remove(&self) {
        self.agent.registry.remove(self.id);
    }

    /// Waits until the listener is unregistered, or the agent has stopped.
    pub async fn closed(&self) {
        // The wait fails only if the listener is gone, which counts as closed too.
        let _ = self.status.clone().wait_for(|status| status.removed).await;
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration").field("endpoint", &self.endpoint()).finish_non_exhaustive()
    }
}

/// A guard that unregisters a listener unless it has been emptied first.
struct RemoveOnDrop<'a>(Option<&'a Registration>);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(registration) = self.0 {
            registration.remove();
        }
    }
}

/// Returns the reason why no node has responded.
fn last_failure(agent: &Running) -> String {
    match &*agent.state.borrow() {
        State::Running {
            current: Some(Event::Failed { reason, .. } | Event::Disconnected { reason }),
            ..
        } => reason.clone(),
        _ => "no response".to_owned(),
    }
}
