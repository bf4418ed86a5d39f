//! The latest listing of each source, and their merger with the listeners of the file.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use piko_tunnel::limits::MAX_LISTENERS;
use piko_wire::EndpointId;
use tracing::{info, warn};

use super::claim::Claim;
use super::listing::{Discovered, Listing, Problem, Source};
use crate::config::{AgentConfig, ResolvedListener};
use crate::metrics::Metrics;

const FILE: &str = "the agent's file";

/// The configured sources.
pub(crate) struct Sources(BTreeMap<Source, SourceState>);

#[derive(Default)]
struct SourceState {
    /// `None` until the source has been read.
    listing: Option<Listing>,
    /// For each listener of the listing, its endpoint or why it was left out.
    results: Vec<Result<EndpointId, String>>,
    /// The problems that are in the log already.
    logged: BTreeSet<Problem>,
    /// Why the source is unreachable.
    error: Option<String>,
}

impl Sources {
    pub(crate) fn new(config: &AgentConfig) -> Sources {
        let docker = config.discovery.docker.as_ref().map(|_| Source::Docker);
        let kubernetes = config.discovery.kubernetes.as_ref().map(|_| Source::Kubernetes);
        Sources(docker.into_iter().chain(kubernetes).map(|source| (source, SourceState::default())).collect())
    }

    /// Stores a listing, and returns whether it differs from the last.
    pub(crate) fn update(&mut self, source: Source, listing: Listing) -> bool {
        let state = self.0.entry(source).or_default();
        if state.error.take().is_some() || state.listing.is_none() {
            info!(source = source.as_str(), "discovery: source connected");
        }
        let previous = state.listing.replace(listing);
        previous != state.listing
    }

    pub(crate) fn unreachable(&mut self, source: Source, error: &str) {
        if self.0.entry(source).or_default().error.replace(error.to_owned()).as_deref() != Some(error) {
            warn!(
                source = source.as_str(),
                error, "discovery: source unreachable; its listeners stay as they are"
            );
        }
    }

    pub(crate) fn results(&self, source: Source) -> &[Result<EndpointId, String>] {
        self.0.get(&source).map_or(&[], |state| &state.results)
    }

    /// The endpoints of all sources, or `None` until each has been read.
    pub(crate) fn endpoints(&self) -> Option<impl Iterator<Item = &EndpointId>> {
        let is_read = self.0.values().all(|state| state.listing.is_some());
        is_read.then(|| self.0.values().flat_map(|state| state.results.iter().flatten()))
    }

    /// Returns the listeners that are valid, conflict with no earlier one, and pass `prepare`. Logs the others once.
    pub(crate) fn merge(
        &mut self,
        file: &[ResolvedListener],
        defaults: &AgentConfig,
        mut prepare: impl FnMut(&ResolvedListener) -> Result<(), String>,
    ) -> Vec<ResolvedListener> {
        let mut holders = HashMap::new();
        for listener in file.iter().filter(|_| !self.0.is_empty()) {
            let claims =
                Claim::all(listener.endpoint.as_str(), &listener.hosts, listener.remote_port, listener.udp);
            holders.extend(claims.into_iter().map(|claim| (claim, FILE)));
        }
        let mut merged = Vec::new();
        for SourceState { listing, results, logged, .. } in self.0.values_mut() {
            let Some(listing) = listing else { continue };
            let mut problems: BTreeSet<_> = listing.problems.iter().cloned().collect();
            results.clear();
            for found in &listing.listeners {
                let claims = Claim::of(&found.config);
                let listener = admit(found, &claims, &holders, defaults).and_then(|listener| {
                    if file.len() + merged.len() >= MAX_LISTENERS {
                        return Err(format!("exceeds the limit of {MAX_LISTENERS} listeners"));
                    }
                    prepare(&listener).map(|()| listener)
                });
                results
                    .push(listener.as_ref().map(|listener| listener.endpoint.clone()).map_err(String::clone));
                match listener {
                    Ok(listener) => {
                        holders.extend(claims.into_iter().map(|claim| (claim, found.origin.as_str())));
                        merged.push(listener);
                    }
                    Err(reason) => drop(problems.insert(Problem::new(&found.origin, &reason))),
                }
            }
            for Problem { origin, reason } in problems.difference(logged) {
                warn!(origin, reason, "discovery: not published");
            }
            *logged = problems;
        }
        merged
    }

    pub(crate) fn export(&self, metrics: &Metrics) {
        for (source, state) in &self.0 {
            let (label, is_up) = ([source.as_str()], state.listing.is_some() && state.error.is_none());
            metrics.discovery_up.with_label_values(&label).set(is_up.into());
            metrics.discovered.with_label_values(&label).set(state.results.iter().flatten().count() as i64);
            metrics.discovery_errors.with_label_values(&label).set(state.logged.len() as i64);
        }
    }
}

fn admit(
    found: &Discovered,
    claims: &[Claim],
    holders: &HashMap<Claim, &str>,
    defaults: &AgentConfig,
) -> Result<ResolvedListener, String> {
    let listener = found.resolve(defaults)?;
    for claim in claims {
        if let Some(holder) = holders.get(claim) {
            return Err(format!("{claim} belongs to {holder}"));
        }
        if let Some(wildcard) = claim.wildcards().iter().find(|wildcard| holders.get(wildcard) == Some(&FILE))
        {
            return Err(format!("{wildcard} belongs to {FILE}"));
        }
    }
    Ok(listener)
}
