//! The reconciler, which makes a running agent's listeners match those of its file and its other sources.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use piko_wire::EndpointId;
use tracing::info;

use super::listing::{Listing, Outcome, Source};
use super::sources::Sources;
use crate::config::{AgentConfig, ResolvedListener};
use crate::drain::Scope;
use crate::error::AgentError;
use crate::registry::Registry;
use crate::service::Service;
use crate::service::factory::ServiceFactory;

/// Operators filter logs by target, so it does not follow the module's path.
const LOG_TARGET: &str = "piko_agent::reconcile";

/// A handle that changes the listeners of an [`Agent`](crate::Agent), even while it runs. It is cheap to clone.
///
/// An unchanged listener keeps its connections. A changed one is registered before its predecessor is unregistered.
/// Requests in flight finish. TCP connections and upgrades to an address that is gone are closed after `grace_period`.
#[derive(Clone)]
pub struct Reconciler(Arc<Mutex<State>>);

struct State {
    registry: Registry,
    factory: ServiceFactory,
    /// The configuration of each listener that the reconciler has put in the registry.
    applied: HashMap<EndpointId, ResolvedListener>,
    /// The listeners of the configuration file.
    file: Vec<ResolvedListener>,
    /// The file's defaults for listeners.
    defaults: AgentConfig,
    sources: Sources,
    /// Whether the first listeners of all sources have been decided. Once set, it stays set.
    has_discovered: bool,
}

/// The endpoints whose listeners a [`Reconciler`] has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListenerChanges {
    /// The endpoints that had no listener before.
    pub added: Vec<EndpointId>,
    /// The endpoints whose listeners have different settings.
    pub changed: Vec<EndpointId>,
    /// The endpoints that no longer have a listener.
    pub removed: Vec<EndpointId>,
}

impl Reconciler {
    /// Creates the reconciler. `listeners` must be the ones that `registry` holds.
    pub(crate) fn new(
        registry: Registry,
        factory: ServiceFactory,
        config: &AgentConfig,
        listeners: Vec<ResolvedListener>,
    ) -> Reconciler {
        let applied =
            listeners.iter().map(|listener| (listener.endpoint.clone(), listener.clone())).collect();
        let defaults = defaults(config);
        let sources = Sources::new(config);
        sources.export(&factory.metrics);
        Reconciler(Arc::new(Mutex::new(State {
            registry,
            factory,
            applied,
            file: listeners,
            defaults,
            sources,
            has_discovered: false,
        })))
    }

    /// Applies the `listeners` and `endpoints` of `config`, with their defaults from `timeout`, `http_client` and
    /// `access_log`. It may read TLS files. A listener that a node refuses is logged and retried.
    ///
    /// # Errors
    /// Fails, without changing anything, if a listener is invalid or one of its files cannot be read.
    pub fn reload(&self, config: &AgentConfig) -> Result<ListenerChanges, AgentError> {
        let file = config.resolve_all().map_err(AgentError::Config)?;
        let mut state = self.0.lock();
        let new: Vec<_> = file.iter().filter(|listener| is_new(&state.applied, listener)).cloned().collect();
        // Nothing changes before this step, which is the last that can fail.
        let services = state.factory.all(&new)?;
        state.file = file;
        state.defaults = defaults(config);
        Ok(state.apply(services.into_iter().zip(new).collect()))
    }

    /// Replaces the listeners of a source. One that is invalid or in conflict is logged and closed.
    #[doc(hidden)]
    pub fn update(&self, source: Source, listing: Listing) {
        let mut state = self.0.lock();
        if !state.sources.update(source, listing) {
            state.sources.export(&state.factory.metrics);
            return;
        }
        let changes = state.apply(Vec::new());
        for (endpoints, change) in
            [(changes.added, "added"), (changes.changed, "changed"), (changes.removed, "removed")]
        {
            for endpoint in endpoints {
                let (service, change) = match state.applied.get(&endpoint) {
                    Some(listener) if !listener.is_serving() => (None, "closed"),
                    listener => (listener.map(ResolvedListener::shown_addr), change),
                };
                info!(target: LOG_TARGET, source = source.as_str(), %endpoint, service, "discovery: listener {change}");
            }
        }
    }

    /// Records that a source cannot be read, until its next update. Its listeners stay.
    #[doc(hidden)]
    pub fn unreachable(&self, source: Source, error: &str) {
        let mut state = self.0.lock();
        state.sources.unreachable(source, error);
        state.sources.export(&state.factory.metrics);
    }

    /// Closes the listeners of a source until its next update. Their names and open streams stay.
    pub(crate) fn expire(&self, source: Source, reason: &str) {
        let mut state = self.0.lock();
        state.sources.expire(source, reason);
        state.apply(Vec::new());
    }

    /// Whether any listener is not closed.
    pub(crate) fn is_serving(&self) -> bool {
        self.0.lock().applied.values().any(ResolvedListener::is_serving)
    }

    /// Whether every source has been read, a node has responded to their first listeners, and none is stale.
    pub(crate) fn has_discovered(&self) -> bool {
        let mut state = self.0.lock();
        let is_decided = |endpoint| state.outcome(endpoint) != Outcome::Pending;
        let has_discovered =
            state.has_discovered || state.sources.endpoints().is_some_and(|mut all| all.all(is_decided));
        state.has_discovered = has_discovered;
        has_discovered && !state.sources.is_stale()
    }

    /// Returns the state of each listener of the source's last update, in the same order.
    #[doc(hidden)]
    pub fn outcomes(&self, source: Source) -> Vec<Outcome> {
        let state = self.0.lock();
        let outcome = |result: &Result<EndpointId, String>| match result {
            Ok(endpoint) => state.outcome(endpoint),
            Err(reason) => Outcome::Refused(reason.clone()),
        };
        state.sources.results(source).iter().map(outcome).collect()
    }
}

/// Returns a configuration with only the settings that listeners inherit.
fn defaults(config: &AgentConfig) -> AgentConfig {
    let access_log = config.access_log.clone();
    let http_client = config.http_client.clone();
    AgentConfig { timeout: config.timeout, access_log, http_client, ..AgentConfig::default() }
}

/// Whether a listener is missing from `applied`, or has different settings there.
fn is_new(applied: &HashMap<EndpointId, ResolvedListener>, listener: &ResolvedListener) -> bool {
    applied.get(&listener.endpoint) != Some(listener)
}

impl State {
    /// Applies the file and the sources. `new` has the file's listeners that differ from the applied ones.
    fn apply(&mut self, mut new: Vec<(Service, ResolvedListener)>) -> ListenerChanges {
        let from_file = new.len();
        let discovered = self.sources.merge(&self.file, &self.defaults, |listener| {
            if is_new(&self.applied, listener) {
                let service = self.factory.one(listener, None).map_err(|error| error.to_string())?;
                new.push((service, listener.clone()));
            }
            Ok(())
        });

        let mut changes =
            ListenerChanges { removed: self.remove_unwanted(&discovered), ..ListenerChanges::default() };

        let mut services = Vec::with_capacity(new.len());
        for (index, (mut service, listener)) in new.into_iter().enumerate() {
            let previous = self.registry.get(service.endpoint.as_str());
            match &previous {
                Some(previous) => {
                    service.succeed(&previous.service);
                    changes.changed.push(service.endpoint.clone());
                }
                None => changes.added.push(service.endpoint.clone()),
            }
            match previous.as_ref().map(|entry| &entry.service).filter(|old| old.revision.get().is_some()) {
                _ if index < from_file => services.push(service),
                // Replicas come and go all the time, and nodes limit how often listeners change.
                Some(old) if old.has_same_registration(&service) => old.revise(service),
                _ => services.push(self.factory.registration(&listener, service)),
            }
            self.applied.insert(listener.endpoint.clone(), listener);
        }

        self.registry.apply(&changes.removed, services);
        self.sources.export(&self.factory.metrics);
        changes
    }

    /// Forgets the listeners that are neither in the file nor in `discovered`, and starts to drain their connections.
    /// Returns their endpoints in sorted order.
    fn remove_unwanted(&mut self, discovered: &[ResolvedListener]) -> Vec<EndpointId> {
        let wanted: HashSet<_> =
            self.file.iter().chain(discovered).map(|listener| &listener.endpoint).collect();
        let unwanted = self.applied.extract_if(|endpoint, _| !wanted.contains(endpoint));
        let mut removed: Vec<_> = unwanted.map(|(endpoint, _)| endpoint).collect();
        removed.sort_unstable();

        for entry in removed.iter().filter_map(|endpoint| self.registry.get(endpoint.as_str())) {
            entry.service.drain.set_scope(Scope::Addrs(Vec::new()));
        }
        removed
    }

    /// Returns what the nodes have decided about an endpoint's listener.
    fn outcome(&self, endpoint: &EndpointId) -> Outcome {
        let Some(entry) = self.registry.get(endpoint.as_str()) else { return Outcome::Pending };
        let status = entry.status.borrow();
        match (&status.public.refused, &status.first_response) {
            (Some(reason), _) => match status.needs_endpoint.clone() {
                Some((host, endpoint)) => Outcome::NeedsEndpoint { host, endpoint, reason: reason.clone() },
                None => Outcome::Refused(reason.clone()),
            },
            (None, Some(_)) => Outcome::Published(status.public.clone()),
            (None, None) => Outcome::Pending,
        }
    }
}

impl fmt::Debug for Reconciler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reconciler").finish_non_exhaustive()
    }
}
