//! The reconciler, which makes a running agent's listeners match a list.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use piko_wire::EndpointId;

use crate::config::{AgentConfig, ResolvedListener};
use crate::drain::Scope;
use crate::error::AgentError;
use crate::registry::Registry;
use crate::service_factory::ServiceFactory;

/// Changes the listeners of an [`Agent`](crate::Agent), also while it runs. Cheap to clone.
///
/// An unchanged listener keeps its connections. A changed one is registered before its predecessor is unregistered.
/// Requests in flight finish. TCP connections and upgrades to an address that is gone are closed after `grace_period`.
#[derive(Clone)]
pub struct Reconciler(Arc<Mutex<State>>);

struct State {
    registry: Registry,
    factory: ServiceFactory,
    applied: HashMap<EndpointId, ResolvedListener>,
}

/// The endpoints whose listeners a [`Reconciler`] has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListenerChanges {
    /// They had no listener.
    pub added: Vec<EndpointId>,
    /// Their listeners have other keys now.
    pub changed: Vec<EndpointId>,
    /// They have no listener now.
    pub removed: Vec<EndpointId>,
}

impl Reconciler {
    /// `listeners` are those in `registry`.
    pub(crate) fn new(
        registry: Registry,
        factory: ServiceFactory,
        listeners: Vec<ResolvedListener>,
    ) -> Reconciler {
        let applied = listeners.into_iter().map(|listener| (listener.endpoint.clone(), listener)).collect();
        Reconciler(Arc::new(Mutex::new(State { registry, factory, applied })))
    }

    /// Applies `listeners` and `endpoints`, with their defaults from `timeout`, `http_client` and `access_log`. It may
    /// read TLS files. A listener that a node refuses is logged and retried.
    ///
    /// # Errors
    /// If a listener is invalid, or one of its files cannot be read. Nothing has changed then.
    pub fn reload(&self, config: &AgentConfig) -> Result<ListenerChanges, AgentError> {
        let wanted = config.resolve_all().map_err(AgentError::Config)?;
        self.0.lock().apply(wanted.iter())
    }
}

impl State {
    /// The endpoints in `wanted` are distinct.
    fn apply<'a>(
        &mut self,
        wanted: impl Iterator<Item = &'a ResolvedListener> + Clone,
    ) -> Result<ListenerChanges, AgentError> {
        let endpoints: HashSet<_> = wanted.clone().map(|listener| &listener.endpoint).collect();
        let new: Vec<_> = wanted
            .filter(|listener| self.applied.get(&listener.endpoint) != Some(listener))
            .cloned()
            .collect();
        // The only step that can fail.
        let mut services = self.factory.all(&new)?;

        let mut changes = ListenerChanges::default();
        changes.removed.extend(
            self.applied
                .extract_if(|endpoint, _| !endpoints.contains(endpoint))
                .map(|(endpoint, _)| endpoint),
        );
        changes.removed.sort_unstable();
        for entry in changes.removed.iter().filter_map(|endpoint| self.registry.get(endpoint.as_str())) {
            entry.service.drain.set_scope(Scope::Addrs(Vec::new()));
        }
        for (service, listener) in services.iter_mut().zip(new) {
            match self.registry.get(service.endpoint.as_str()) {
                Some(previous) => {
                    service.succeed(&previous.service);
                    changes.changed.push(service.endpoint.clone());
                }
                None => changes.added.push(service.endpoint.clone()),
            }
            self.applied.insert(service.endpoint.clone(), listener);
        }
        self.registry.apply(&changes.removed, services);
        Ok(changes)
    }
}

impl fmt::Debug for Reconciler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reconciler").finish_non_exhaustive()
    }
}
