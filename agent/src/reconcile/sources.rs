//! The latest listing of each source, and their merger with the listeners of the file.

use std::collections::{BTreeMap, BTreeSet};

use piko_tunnel::limits::MAX_LISTENERS;
use piko_wire::EndpointId;
use tracing::{info, warn};

use super::closed::Closed;
use super::listing::{Listing, Problem, Severity, Source};
use super::names::Names;
use crate::config::{AgentConfig, ResolvedListener};
use crate::metrics::Metrics;
use crate::public_url::printable;

/// Operators filter logs by target, so it does not follow the module's path.
const LOG_TARGET: &str = "piko_agent::discovery::sources";

/// The configured sources.
pub(crate) struct Sources(BTreeMap<Source, SourceState>);

#[derive(Default)]
struct SourceState {
    /// The latest listing, or `None` until the source has been read.
    listing: Option<Listing>,
    /// For each listener of the listing, its endpoint or why it is closed.
    results: Vec<Result<EndpointId, String>>,
    /// The problems that are in the log already.
    logged: BTreeSet<Problem>,
    /// Why the source is unreachable.
    error: Option<String>,
    /// Whether the source has been unreachable for so long that its listeners are closed.
    is_stale: bool,
}

impl Sources {
    pub(crate) fn new(config: &AgentConfig) -> Sources {
        let docker = config.discovery.docker.as_ref().map(|_| Source::Docker);
        let kubernetes = config.discovery.kubernetes.as_ref().map(|_| Source::Kubernetes);
        Sources(docker.into_iter().chain(kubernetes).map(|source| (source, SourceState::default())).collect())
    }

    /// Stores a listing, and returns whether it differs from the last.
    pub(crate) fn update(&mut self, source: Source, listing: Listing) -> bool {
        if let Some(error) = &listing.outage {
            self.unreachable(source, error);
        }
        let state = self.0.entry(source).or_default();
        if listing.outage.is_none() {
            let was_unreachable = state.error.take().is_some();
            if was_unreachable || state.listing.is_none() {
                info!(target: LOG_TARGET, source = source.as_str(), "discovery: source connected");
            }
        }
        state.is_stale = false;
        let previous = state.listing.replace(listing);
        previous != state.listing
    }

    pub(crate) fn unreachable(&mut self, source: Source, error: &str) {
        let state = self.0.entry(source).or_default();
        let previous = state.error.replace(error.to_owned());
        if previous.as_deref() != Some(error) {
            warn!(
                target: LOG_TARGET,
                source = source.as_str(),
                error,
                "discovery: source unreachable; its listeners stay for now"
            );
        }
    }

    /// Closes the listeners of a source until its next update.
    pub(crate) fn expire(&mut self, source: Source, reason: &str) {
        let state = self.0.entry(source).or_default();
        state.is_stale = true;
        state.error.get_or_insert_with(|| reason.to_owned());
        for found in state.listing.iter_mut().flat_map(|listing| &mut listing.listeners) {
            found.closed.get_or_insert_with(|| Closed::Unavailable(reason.to_owned()));
        }
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.0.values().any(|state| state.is_stale)
    }

    pub(crate) fn results(&self, source: Source) -> &[Result<EndpointId, String>] {
        self.0.get(&source).map_or(&[], |state| &state.results)
    }

    /// Returns the endpoints of all sources, or `None` until each has been read.
    pub(crate) fn endpoints(&self) -> Option<impl Iterator<Item = &EndpointId>> {
        let is_read = self.0.values().all(|state| state.listing.is_some());
        is_read.then(|| self.0.values().flat_map(|state| state.results.iter().flatten()))
    }

    /// Returns the listeners to register, which have passed `prepare`. Logs once why an object is closed.
    pub(crate) fn merge(
        &mut self,
        file: &[ResolvedListener],
        defaults: &AgentConfig,
        mut prepare: impl FnMut(&ResolvedListener) -> Result<(), String>,
    ) -> Vec<ResolvedListener> {
        let (listings, reports): (Vec<_>, Vec<_>) = self
            .0
            .values_mut()
            .filter_map(|state| Some((state.listing.as_ref()?, (&mut state.results, &mut state.logged))))
            .unzip();
        let names = Names::assign(file, listings.iter().flat_map(|listing| &listing.listeners));
        let mut merged = Vec::new();
        let mut closed = Vec::new();
        let mut add = |listener: ResolvedListener| -> Result<EndpointId, String> {
            if file.len() + merged.len() >= MAX_LISTENERS {
                return Err(format!("exceeds the limit of {MAX_LISTENERS} listeners"));
            }
            prepare(&listener)?;
            let endpoint = listener.endpoint.clone();
            merged.push(listener);
            Ok(endpoint)
        };

        for (listing, (results, logged)) in listings.iter().zip(reports) {
            let mut problems: BTreeSet<_> = listing.remarks().collect();
            results.clear();
            for found in &listing.listeners {
                let result = names.serve(found, defaults).and_then(&mut add);
                if let Err(reason) = &result {
                    problems.insert(found.problem(reason));
                    closed.extend(names.close(found, defaults));
                }
                results.push(result);
            }
            for Problem { origin, reason, severity } in problems.difference(logged) {
                match severity {
                    Severity::Error => warn!(target: LOG_TARGET, origin, reason, "discovery: not published"),
                    Severity::Warning => {
                        warn!(target: LOG_TARGET, origin, reason, "discovery: published, but may not work as meant")
                    }
                    Severity::Info => info!(target: LOG_TARGET, origin, reason, "discovery: out of rotation"),
                }
            }
            *logged = problems;
        }

        // Closed listeners are added last, so that they take no room from a served one. Their reasons are in the log
        // already.
        for listener in closed {
            let _ = add(listener);
        }
        merged
    }

    pub(crate) fn export(&self, metrics: &Metrics) {
        for (source, state) in &self.0 {
            let label = [source.as_str()];
            let is_up = state.listing.is_some() && state.error.is_none();
            metrics.discovery_up.with_label_values(&label).set(is_up.into());
            metrics.discovered.with_label_values(&label).set(state.results.iter().flatten().count() as i64);
            let errors = state.logged.iter().filter(|problem| problem.severity == Severity::Error);
            metrics.discovery_errors.with_label_values(&label).set(errors.count() as i64);
        }
    }
}

/// Returns what an agent would do with these listings: the listeners that it serves, by origin, and the reasons for the
/// rest.
pub fn dry_run(
    config: &AgentConfig,
    listings: &[Listing],
) -> (Vec<(String, ResolvedListener)>, BTreeSet<Problem>) {
    let all = listings.iter().flat_map(|listing| &listing.listeners);
    let names = Names::assign(&config.resolve_all().unwrap_or_default(), all.clone());
    let mut problems: BTreeSet<_> = listings.iter().flat_map(Listing::remarks).collect();
    let mut served = Vec::new();
    for found in all {
        match names.serve(found, config) {
            Ok(listener) => served.push((printable(&found.origin), listener)),
            Err(reason) => {
                problems.insert(found.problem(&reason));
            }
        }
    }
    (served, problems)
}
