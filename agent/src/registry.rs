//! The agent's listeners, which may change while it runs. Every tunnel follows this set and mirrors it on its node.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use piko_tunnel::limits::MAX_LISTENERS;
use piko_units::Invalid;
use piko_wire::EndpointId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::AgentError;
use crate::public_url::Public;
use crate::service::Service;

/// A shared handle to the set of listeners.
#[derive(Clone, Default)]
pub(crate) struct Registry(watch::Sender<Entries>);

#[derive(Default)]
struct Entries {
    by_id: BTreeMap<u64, Arc<Entry>>,
    /// The ID of each endpoint's listener.
    ids: HashMap<String, u64>,
    /// The ID of the next listener. IDs are never reused, so a node's late response cannot be taken for that of a newer
    /// listener.
    next_id: u64,
    /// The number of removals so far. While it is unchanged, a follower skips the search for removed entries.
    removals: u64,
    closed: bool,
}

/// One listener.
pub(crate) struct Entry {
    /// The listener ID on every tunnel.
    pub(crate) id: u64,
    pub(crate) service: Arc<Service>,
    /// Whether the agent started with the listener. A node that refuses such a listener is of no use to the agent.
    pub(crate) required: bool,
    pub(crate) status: watch::Sender<Status>,
}

/// What the nodes have reported about a listener.
#[derive(Debug, Default)]
pub(crate) struct Status {
    /// The first response of any node: a confirmation, or the code and message of a refusal.
    pub(crate) first_response: Option<Result<(), (String, String)>>,
    pub(crate) public: Public,
    /// The host and the endpoint that the last refusal named.
    pub(crate) needs_endpoint: Option<(String, String)>,
    pub(crate) removed: bool,
    /// The warnings that have been logged.
    pub(crate) warnings: Vec<String>,
    /// Whether the endpoint's name was implied rather than typed by the user, who then does not mean to share it.
    pub(crate) is_name_implied: bool,
}

/// When a listener joined the set.
#[derive(PartialEq)]
enum Added {
    AtStartup,
    Later,
}

impl Registry {
    /// Creates the set with the listeners of the configuration, whose endpoints are distinct.
    pub(crate) fn new(services: Vec<Service>) -> Registry {
        let mut entries = Entries::default();
        for service in services {
            entries.insert(Arc::new(service), Added::AtStartup);
        }
        Registry(watch::Sender::new(entries))
    }

    /// Adds a listener, and returns its ID and status.
    pub(crate) fn add(&self, service: Arc<Service>) -> Result<(u64, watch::Receiver<Status>), AgentError> {
        let mut result = Err(AgentError::Closed);
        self.0.send_if_modified(|entries| {
            if let Err(error) = entries.check(&service) {
                result = Err(error);
                return false;
            }
            let entry = entries.insert(service.clone(), Added::Later);
            result = Ok((entry.id, entry.status.subscribe()));
            true
        });
        result
    }

    /// Removes a listener. Returns false if it is already gone.
    pub(crate) fn remove(&self, id: u64) -> bool {
        let mut removed = None;
        self.0.send_if_modified(|entries| {
            removed = entries.remove(id);
            removed.is_some()
        });
        // The entry is dropped outside the lock, because the program's service may own another listener.
        removed.is_some()
    }

    /// Removes listeners and adds others in one step. Each new one replaces any that its endpoint has.
    pub(crate) fn apply(&self, removed: &[EndpointId], services: Vec<Service>) {
        self.0.send_if_modified(|entries| {
            let is_modified = !removed.is_empty() || !services.is_empty();
            for endpoint in removed {
                if let Some(&id) = entries.ids.get(endpoint.as_str()) {
                    entries.remove(id);
                }
            }
            for service in services {
                if let Some(&id) = entries.ids.get(service.endpoint.as_str())
                    && let Some(previous) = entries.take(id)
                {
                    previous.service.replaced_at.get_or_init(Instant::now);
                }
                entries.insert(Arc::new(service), Added::Later);
            }
            is_modified
        });
    }

    /// Removes all listeners, and accepts no more.
    pub(crate) fn close(&self) {
        // As in `remove`, the entries are dropped outside the lock.
        let mut removed = Vec::new();
        self.0.send_modify(|entries| {
            entries.closed = true;
            let ids: Vec<_> = entries.by_id.keys().copied().collect();
            for id in ids {
                removed.extend(entries.remove(id));
            }
        });
    }

    pub(crate) fn get(&self, endpoint: &str) -> Option<Arc<Entry>> {
        let entries = self.0.borrow();
        entries.by_id.get(entries.ids.get(endpoint)?).cloned()
    }

    /// Returns the listeners, in the order in which they were added.
    pub(crate) fn all(&self) -> Vec<Arc<Entry>> {
        self.0.borrow().by_id.values().cloned().collect()
    }

    /// Returns a follower that knows no listener yet.
    pub(crate) fn follow(&self) -> Follower {
        let mut entries = self.0.subscribe();
        entries.mark_changed();
        Follower { entries, known: BTreeMap::new(), next_id: 0, removals: 0 }
    }
}

impl Entries {
    /// Checks that a listener can be added.
    fn check(&self, service: &Service) -> Result<(), AgentError> {
        if self.closed {
            return Err(AgentError::Closed);
        }
        if self.ids.contains_key(service.endpoint.as_str()) {
            return Err(AgentError::DuplicateListener(service.endpoint.clone()));
        }
        if self.ids.len() >= MAX_LISTENERS {
            let message =
                format!("exceeds the limit of {MAX_LISTENERS} listeners; split them over several agents");
            return Err(AgentError::Config(Invalid::new("listener", message)));
        }
        Ok(())
    }

    fn insert(&mut self, service: Arc<Service>, added: Added) -> &Entry {
        let required = added == Added::AtStartup;
        let id = self.next_id;
        self.next_id += 1;
        self.ids.insert(service.endpoint.to_string(), id);
        let entry = Entry { id, service, required, status: watch::Sender::default() };
        self.by_id.entry(id).or_insert(Arc::new(entry))
    }

    /// Takes a listener out of the set without marking it as removed, so that it can overlap with its successor.
    fn take(&mut self, id: u64) -> Option<Arc<Entry>> {
        let entry = self.by_id.remove(&id)?;
        self.ids.remove(entry.service.endpoint.as_str());
        self.removals += 1;
        Some(entry)
    }

    /// Takes a listener out of the set, and marks it as removed.
    fn remove(&mut self, id: u64) -> Option<Arc<Entry>> {
        let entry = self.take(id)?;
        entry.service.removed.store(true, Relaxed);
        entry.status.send_modify(|status| status.removed = true);
        Some(entry)
    }
}

/// A copy of the set, which reports how the set has changed.
pub(crate) struct Follower {
    entries: watch::Receiver<Entries>,
    known: BTreeMap<u64, Arc<Entry>>,
    next_id: u64,
    removals: u64,
}

/// The difference between two states of the set. Apply `removed` first: an endpoint may be in both.
pub(crate) struct Changes {
    pub(crate) removed: Vec<Arc<Entry>>,
    pub(crate) added: Vec<Arc<Entry>>,
}

impl Follower {
    /// Waits until the set may have changed, and updates the copy. Cancel safe.
    pub(crate) async fn changed(&mut self) -> Changes {
        if self.entries.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        self.update()
    }

    /// Updates the copy, and returns how it has changed.
    pub(crate) fn update(&mut self) -> Changes {
        let entries = self.entries.borrow_and_update();
        let mut removed = Vec::new();
        if self.removals != entries.removals {
            let gone = self.known.extract_if(.., |id, _| !entries.by_id.contains_key(id));
            removed.extend(gone.map(|(_, entry)| entry));
        }
        let added: Vec<_> = entries.by_id.range(self.next_id..).map(|(_, entry)| entry.clone()).collect();
        self.known.extend(added.iter().map(|entry| (entry.id, entry.clone())));
        self.next_id = entries.next_id;
        self.removals = entries.removals;
        Changes { removed, added }
    }

    /// Returns the listeners as of the last update.
    pub(crate) fn known(&self) -> impl ExactSizeIterator<Item = &Arc<Entry>> {
        self.known.values()
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Arc<Entry>> {
        self.known.get(&id)
    }
}
