//! The state of a tunnel's listeners: what the node granted, and the retries of those whose host or port it refused.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use piko_tunnel::backoff::Backoff;
use piko_tunnel::control::{HOST_UNAVAILABLE, INVALID_POLICY, Message, PORT_UNAVAILABLE};
use piko_wire::{NodeId, Protocol};
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use crate::error::AgentError;
use crate::public_url::{Public, printable};
use crate::service::{Service, Services, Target};

/// Minimum delay before a retry, since a node limits how often listeners change.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The listeners of one tunnel.
pub(crate) struct Registrations {
    node_id: NodeId,
    /// Listeners that await the node's response, by ID.
    pending: HashMap<u64, Arc<Service>>,
    /// Listeners with hosts or a port, which the node may withdraw after a conflict in the cluster.
    claiming: HashMap<u64, Arc<Service>>,
    /// Refused listeners that await `retry_at`.
    refused: Vec<(u64, Arc<Service>)>,
    retry_at: Option<Instant>,
    backoff: Backoff,
    /// The code and message of the first refusal.
    first_refusal: Option<(String, String)>,
    /// Where each endpoint is reachable, or why it is not.
    pub(crate) public: BTreeMap<String, Public>,
}

impl Registrations {
    pub(super) fn new(node_id: NodeId) -> Registrations {
        Registrations {
            node_id,
            pending: HashMap::new(),
            claiming: HashMap::new(),
            refused: Vec::new(),
            retry_at: None,
            backoff: Backoff::new(MIN_RETRY_DELAY, Duration::from_secs(15)),
            first_refusal: None,
            public: BTreeMap::new(),
        }
    }

    /// Returns the `listen` message of every listener.
    pub(super) fn start(&mut self, services: &Services) -> Vec<Message> {
        (0_u64..).zip(services.values()).map(|(id, service)| self.request(id, service.clone())).collect()
    }

    pub(super) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The first refusal, if no listener got what it asked for.
    pub(crate) fn all_refused(&self) -> Option<AgentError> {
        let (code, message) = self.first_refusal.clone()?;
        let none_left = self.public.values().all(|public| public.refused.is_some());
        none_left.then_some(AgentError::Refused { code, message })
    }

    /// Waits until refused listeners are due, and returns their `listen` messages. Cancel safe.
    pub(super) async fn retries(&mut self) -> Vec<Message> {
        match self.retry_at {
            Some(at) => sleep_until(at).await,
            None => std::future::pending::<()>().await,
        }
        self.retry_at = None;
        std::mem::take(&mut self.refused).into_iter().map(|(id, service)| self.request(id, service)).collect()
    }

    fn request(&mut self, id: u64, service: Arc<Service>) -> Message {
        let message = Message::Listen {
            id,
            endpoint: service.endpoint.clone(),
            protocol: match service.target {
                Target::Http(_) => Protocol::Http,
                Target::Tcp(_) => Protocol::Tcp,
            },
            policy: service.policy.clone(),
            priority: service.priority,
            hosts: service.hosts.clone(),
            port: service.remote_port,
            previous_port: Some(service.granted_port.load(Relaxed)).filter(|port| *port != 0),
            udp: service.udp,
        };
        self.pending.insert(id, service);
        message
    }

    /// Handles the node's response to a `listen`. Returns the listener and its ID if it is now registered.
    pub(super) fn on_message(&mut self, message: Message) -> Result<Option<(u64, Arc<Service>)>, AgentError> {
        match message {
            Message::Listening { id, url, proxy, policy_enforced, priority, hosts, port, address } => {
                let Some(service) = self.pending.remove(&id) else { return Ok(None) };
                self.check_policy(&service, policy_enforced, priority)?;
                let public = Public::from_node(url.as_deref(), proxy.as_deref());
                self.granted(&service, public.with_grants(&hosts, port, address.as_deref()), port);
                if port.is_some() || !hosts.is_empty() {
                    self.claiming.insert(id, service.clone());
                }
                Ok(Some((id, service)))
            }
            Message::Refused { id, code, message } => {
                let Some(service) = self.pending.remove(&id).or_else(|| self.claiming.remove(&id)) else {
                    return Ok(None);
                };
                // Whatever the code, a failed retry must not cost the other listeners their tunnel.
                let is_retry = self.public.contains_key(service.endpoint.as_str());
                if !is_retry && code != HOST_UNAVAILABLE && code != PORT_UNAVAILABLE {
                    return Err(AgentError::Refused { code, message });
                }
                self.report(&service, Public::default(), &code, &message);
                self.refused.push((id, service));
                if self.retry_at.is_none() {
                    self.retry_at = Some(Instant::now() + MIN_RETRY_DELAY + self.backoff.pause());
                }
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    fn check_policy(&self, service: &Service, policy_enforced: bool, priority: u8) -> Result<(), AgentError> {
        let (node_id, endpoint) = (&self.node_id, &service.endpoint);
        if service.policy.is_some() && !policy_enforced {
            let message = format!(
                "node {node_id} did not confirm allow_ips and logins of {endpoint}, so the service would be \
                 unprotected; upgrade the node"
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
        Ok(())
    }

    fn granted(&mut self, service: &Service, public: Public, port: Option<u16>) {
        let (node_id, endpoint) = (&self.node_id, &service.endpoint);
        let wants_port = service.remote_port.is_some();
        if port.is_none() && public.hosts.is_empty() && (wants_port || !service.hosts.is_empty()) {
            let (code, key) =
                if wants_port { (PORT_UNAVAILABLE, "remote_port") } else { (HOST_UNAVAILABLE, "hosts") };
            let message =
                format!("node {node_id} is too old to grant the {key} of {endpoint}; upgrade the node");
            return self.report(service, public, code, &message);
        }
        if let Some(port) = port {
            service.granted_port.store(port, Relaxed);
        }
        if let Some(address) = &public.address {
            info!(node.id = %node_id, %endpoint, address = address.as_str(), "public port granted");
        }
        if !public.hosts.is_empty() {
            info!(node.id = %node_id, %endpoint, hosts = public.hosts.join(", "), "hosts granted");
        }
        self.public.insert(endpoint.to_string(), public);
    }

    /// Records a refusal, and logs it unless it repeats the last one.
    fn report(&mut self, service: &Service, public: Public, code: &str, message: &str) {
        let (endpoint, reason) = (service.endpoint.as_str(), printable(message));
        if self.public.get(endpoint).and_then(|last| last.refused.as_ref()) != Some(&reason) {
            warn!(node.id = %self.node_id, endpoint, code, reason = reason.as_str(), "listener refused");
        }
        self.first_refusal.get_or_insert_with(|| (code.to_owned(), reason.clone()));
        self.public.insert(endpoint.to_owned(), Public { refused: Some(reason), ..public });
    }
}
