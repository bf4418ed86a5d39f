//! The state of a tunnel's listeners: which ones the node knows, what it granted, and the retries of those it refused.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use piko_tunnel::control::{
    HOST_UNAVAILABLE, INVALID_POLICY, ListenerDetails, Message, NOT_PERMITTED, PLUGIN_FAILED,
    PORT_UNAVAILABLE,
};
use piko_units::Backoff;
use piko_wire::NodeId;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use super::announce;
use super::services::Services;
use crate::error::AgentError;
use crate::public_url::{Public, printable};
use crate::registry::{Changes, Entry, Follower};
use crate::service::{MAX_OVERLAP, Service};

/// The minimum delay before a refused listener is retried, since a node limits how often listeners change.
pub const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long streams for a replaced listener may arrive after the node has confirmed its successor.
const LATE_STREAMS: Duration = Duration::from_secs(1);

/// The listeners of one tunnel.
pub(crate) struct Registrations {
    pub(super) node_id: NodeId,
    pub(super) listeners: Follower,
    /// The listeners that may receive streams.
    pub(crate) services: Services,
    /// Listeners to unregister, because the node would not protect them.
    unprotected: Vec<u64>,
    /// Listeners that await the node's response, by ID.
    pending: HashMap<u64, Arc<Entry>>,
    /// Listeners with hosts or a port, which the node may withdraw after a conflict in the cluster.
    claiming: HashMap<u64, Arc<Entry>>,
    /// Refused listeners that await `retry_at`.
    refused: Vec<Arc<Entry>>,
    retry_at: Option<Instant>,
    /// When replaced listeners are dropped.
    overlap_until: Option<Instant>,
    backoff: Backoff,
    /// The code and message of the first refusal of a listener from the configuration.
    first_refusal: Option<(String, String)>,
    /// The host that the agent dialed without TLS, from which a node may derive a public URL. See
    /// [`Message::Features`].
    pub(super) dialed_host: Option<String>,
    /// Whether the node names the listener whose policy a stream has passed, as all nodes do since 0.4.0.
    pub(super) are_streams_tagged: bool,
    /// The details of the listener that the node responds to next.
    details: Option<Box<ListenerDetails>>,
    /// Where each endpoint is reachable, or why it is not.
    pub(crate) public: BTreeMap<String, Public>,
}

/// A listener that the node has just registered.
pub(crate) struct Registered {
    pub(super) entry: Arc<Entry>,
    /// Whether the node had refused the listener before.
    pub(super) is_retry: bool,
}

impl Registrations {
    pub(crate) fn new(node_id: NodeId, listeners: Follower) -> Registrations {
        Registrations {
            node_id,
            listeners,
            services: Services::default(),
            unprotected: Vec::new(),
            pending: HashMap::new(),
            claiming: HashMap::new(),
            refused: Vec::new(),
            retry_at: None,
            overlap_until: None,
            backoff: Backoff::new(MIN_RETRY_DELAY, Duration::from_secs(15)),
            first_refusal: None,
            dialed_host: None,
            are_streams_tagged: false,
            details: None,
            public: BTreeMap::new(),
        }
    }

    /// Returns the `listen` message of every listener that the follower knows.
    pub(crate) fn start(&mut self) -> Vec<Message> {
        let added = self.listeners.known().cloned().collect();
        self.apply(Changes { removed: Vec::new(), added })
    }

    /// Returns the number of listeners that await the node's response.
    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Whether the message takes a listener's hosts or port away.
    pub(super) fn is_withdrawal(&self, message: &Message) -> bool {
        matches!(message, Message::Refused { id, .. } if self.claiming.contains_key(id))
    }

    /// Returns the first refusal, if no listener got what it asked for.
    pub(crate) fn all_refused(&self) -> Option<AgentError> {
        let (code, message) = self.first_refusal.clone()?;
        self.has_none_left().then_some(AgentError::Refused { code, message })
    }

    /// Whether the node has refused every listener that it has decided on.
    fn has_none_left(&self) -> bool {
        self.public.values().all(|public| public.refused.is_some())
    }

    /// Waits until listeners have changed or refused ones are due, and returns the messages for the node. Cancel safe.
    pub(crate) async fn updates(&mut self) -> Vec<Message> {
        if !self.unprotected.is_empty() {
            return self.unprotected.drain(..).map(|id| Message::Unlisten { id }).collect();
        }
        tokio::select! {
            changes = self.listeners.changed() => self.apply(changes),
            () = sleep_until(self.retry_at.unwrap_or_else(Instant::now)), if self.retry_at.is_some() => {
                self.retry_at = None;
                let mut messages = Vec::new();
                for entry in std::mem::take(&mut self.refused) {
                    messages.extend(self.request(entry));
                }
                messages
            }
            () = sleep_until(self.overlap_until.unwrap_or_else(Instant::now)), if self.overlap_until.is_some() => {
                self.overlap_until = None;
                self.services.drop_replaced();
                Vec::new()
            }
        }
    }

    /// Records changes to the agent's listeners, and returns the messages that mirror them on the node.
    fn apply(&mut self, Changes { removed, added }: Changes) -> Vec<Message> {
        let mut messages = Vec::with_capacity(removed.len() + added.len());
        let successors: HashSet<_> = added.iter().map(|entry| &entry.service.endpoint).collect();
        let mut replaced = HashMap::new();
        for entry in &removed {
            let id = entry.id;
            let endpoint = &entry.service.endpoint;
            self.pending.remove(&id);
            self.claiming.remove(&id);
            self.refused.retain(|refused| refused.id != id);
            self.public.remove(endpoint.as_str());
            if entry.service.replaced_at.get().is_some() && successors.contains(endpoint) {
                replaced.insert(endpoint, id);
                self.overlap_until = Some(Instant::now() + MAX_OVERLAP);
            } else {
                self.services.remove(endpoint.as_str());
                messages.push(Message::Unlisten { id });
            }
        }

        for entry in added {
            // A node routes to a listener before its confirmation arrives.
            self.services.insert(entry.id, entry.service.clone());
            let previous = replaced.remove(&entry.service.endpoint);
            messages.extend(self.request(entry));
            // The predecessor is unregistered even if the node refuses the new listener, which may have been meant to
            // restrict access.
            messages.extend(previous.map(|id| Message::Unlisten { id }));
        }
        messages
    }

    /// Marks a listener as pending, and returns the messages that ask the node to register it.
    fn request(&mut self, entry: Arc<Entry>) -> Vec<Message> {
        let service = &entry.service;
        let message = Message::Listen {
            id: entry.id,
            endpoint: service.endpoint.clone(),
            protocol: service.target.protocol(),
            policy: service.policy.clone(),
            priority: service.priority,
            hosts: service.hosts.clone(),
            port: service.remote_port,
            previous_port: Some(service.granted_port.load(Relaxed)).filter(|port| *port != 0),
            udp: service.udp,
        };
        let basic_auth = service.basic_auth.is_some().then_some(Message::BasicAuth { id: entry.id });
        self.pending.insert(entry.id, entry);
        std::iter::once(message).chain(basic_auth).collect()
    }

    /// Handles the node's response to a `listen`. Returns the listener if the message has registered it. An error means
    /// that the tunnel is of no use to the agent.
    pub(crate) fn on_message(&mut self, message: Message) -> Result<Option<Registered>, AgentError> {
        match message {
            Message::Details(details) => {
                self.details = Some(details);
                Ok(None)
            }
            Message::Listening { id, url, proxy, policy_enforced, priority, hosts, port, address } => {
                let details = self.details.take().unwrap_or_default();
                let Some(entry) = self.pending.remove(&id) else { return Ok(None) };
                if let Err(message) = self.check_policy(&entry.service, policy_enforced, priority) {
                    if entry.required {
                        return Err(AgentError::Refused { code: INVALID_POLICY.into(), message });
                    }
                    self.unprotected.push(id);
                    self.report(&entry, Public::default(), INVALID_POLICY, &message);
                    return Ok(None);
                }
                self.confirm(&entry);

                let is_retry = self.public.contains_key(entry.service.endpoint.as_str());
                let public = Public {
                    no_url: details.no_url.as_deref().map(printable),
                    needs_credentials: details.needs_credentials,
                    ..Public::from_node(url.as_deref(), proxy.as_deref())
                };
                if let Some(timeout) = details.timeout_ms
                    && entry.status.borrow().first_response.is_none()
                {
                    announce::check_timeout(&entry.service, timeout);
                }
                self.granted(&entry, public.with_grants(&hosts, port, address.as_deref()), port);
                if port.is_some() || !hosts.is_empty() {
                    self.claiming.insert(id, entry.clone());
                }
                Ok(Some(Registered { entry, is_retry }))
            }
            Message::Refused { id, code, message } => {
                self.on_refused(id, code, &message)?;
                Ok(None)
            }
            Message::Warning { id, code, message } => {
                if let Some(entry) = self.listeners.get(id) {
                    announce::warning(entry, &code, &message);
                }
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    /// Lets streams reach a listener that the node has accepted, and shortens the overlap with replaced listeners once
    /// no other listener is pending.
    fn confirm(&mut self, entry: &Entry) {
        if !self.are_streams_tagged {
            self.services.confirm(entry.service.endpoint.as_str(), entry.id);
        }
        if self.pending.is_empty() {
            self.overlap_until = self.overlap_until.map(|until| until.min(Instant::now() + LATE_STREAMS));
        }
    }

    /// Handles the refusal of a listener, or the withdrawal of its hosts or port, and schedules a retry.
    fn on_refused(&mut self, id: u64, code: String, message: &str) -> Result<(), AgentError> {
        let needed = self.details.take().and_then(|details| details.needs_endpoint);
        let Some(entry) = self.pending.remove(&id).or_else(|| self.claiming.remove(&id)) else {
            return Ok(());
        };

        // A refusal costs no other listener its tunnel. Only a new tunnel that has no listener left is given up.
        let is_retry = self.public.contains_key(entry.service.endpoint.as_str());
        let is_transient = matches!(code.as_str(), HOST_UNAVAILABLE | PORT_UNAVAILABLE | PLUGIN_FAILED);
        if entry.required && !is_retry && !is_transient && self.pending.is_empty() && self.has_none_left() {
            let message = with_endpoint(entry.service.endpoint.as_str(), &code, message);
            return Err(AgentError::Refused { code, message });
        }

        let needed = needed.map(|(host, endpoint)| (printable(&host), printable(&endpoint)));
        entry.status.send_modify(|status| status.needs_endpoint = needed);
        self.report(&entry, Public::default(), &code, message);

        self.refused.push(entry);
        if self.retry_at.is_none() {
            self.retry_at = Some(Instant::now() + MIN_RETRY_DELAY + self.backoff.pause());
        }
        Ok(())
    }

    /// Checks that the node enforces a listener's policy. A priority that the node has not confirmed is only logged.
    fn check_policy(&self, service: &Service, policy_enforced: bool, priority: u8) -> Result<(), String> {
        let node_id = &self.node_id;
        let endpoint = &service.endpoint;
        if service.policy.is_some() && !policy_enforced {
            let has_destinations = service.policy.as_ref().is_some_and(|policy| policy.destinations);
            let keys = if has_destinations { "the destinations" } else { "allow_ips and logins" };
            return Err(format!(
                "node {node_id} did not confirm {keys} of {endpoint}, so the service would be \
                 unprotected; upgrade the node"
            ));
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

    /// Records and logs what the node has granted. If it has ignored the listener's hosts or port, that is a refusal.
    fn granted(&mut self, entry: &Entry, public: Public, port: Option<u16>) {
        let service = &entry.service;
        let node_id = &self.node_id;
        let endpoint = &service.endpoint;
        let wants_port = service.remote_port.is_some();
        if port.is_none() && public.hosts.is_empty() && (wants_port || !service.hosts.is_empty()) {
            let (code, key) =
                if wants_port { (PORT_UNAVAILABLE, "remote_port") } else { (HOST_UNAVAILABLE, "hosts") };
            let message =
                format!("node {node_id} is too old to grant the {key} of {endpoint}; upgrade the node");
            return self.report(entry, public, code, &message);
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
        entry.status.send_modify(|status| {
            // The status is shared, so the URLs are logged once for all tunnels.
            if !service.is_closed && (status.first_response.is_none() || status.public != public) {
                announce::urls(entry, &public);
            }
            status.first_response.get_or_insert(Ok(()));
            status.public = public.clone();
        });
        self.public.insert(endpoint.to_string(), public);
    }

    /// Records a refusal, and logs it unless it repeats the last one.
    fn report(&mut self, entry: &Entry, public: Public, code: &str, message: &str) {
        let endpoint = entry.service.endpoint.as_str();
        let reason = printable(message);
        if self.public.get(endpoint).and_then(|last| last.refused.as_ref()) != Some(&reason) {
            warn!(node.id = %self.node_id, endpoint, code, reason = reason.as_str(), "listener refused");
        }

        let refusal = || (code.to_owned(), reason.clone());
        // A failed plugin call is retried, so the listener stays pending for its caller.
        let is_decided = code != PLUGIN_FAILED;
        if entry.required && is_decided {
            self.first_refusal
                .get_or_insert_with(|| (code.to_owned(), with_endpoint(endpoint, code, message)));
        }
        entry.status.send_modify(|status| {
            if is_decided {
                status.first_response.get_or_insert_with(|| Err(refusal()));
            }
            status.public.refused = Some(reason.clone());
        });
        self.public.insert(endpoint.to_owned(), Public { refused: Some(reason), ..public });
    }
}

/// Returns a node's reason for a refusal, with the listener's endpoint unless the node has named it.
fn with_endpoint(endpoint: &str, code: &str, message: &str) -> String {
    let reason = printable(message);
    let is_named = code == NOT_PERMITTED && reason.split([' ', ';']).any(|word| word == endpoint);
    if is_named { reason } else { format!("{endpoint}: {reason}") }
}
