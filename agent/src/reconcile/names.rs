//! The owner of each endpoint, host and port. The first object to claim a name owns it, whether that object is served
//! or closed, so a fault in one object hands nothing to another.

use std::collections::HashMap;

use super::listing::Discovered;
use crate::config::claim::{Claim, HostOwners};
use crate::config::{AgentConfig, ListenerConfig, ResolvedListener, is_host};

/// The owner of each claim, where `None` stands for the agent's file.
pub(super) struct Names<'a>(HashMap<Claim, Option<&'a Discovered>>);

impl<'a> Names<'a> {
    pub(super) fn assign(
        file: &[ResolvedListener],
        all: impl Iterator<Item = &'a Discovered> + Clone,
    ) -> Names<'a> {
        let of_file = file.iter().flat_map(|listener| {
            Claim::all(listener.endpoint.as_str(), &listener.hosts, listener.remote_port, listener.udp)
        });
        let mut names = Names(of_file.map(|claim| (claim, None)).collect());
        let held = all.clone().map(|found| (found, found.held.clone()));
        for (found, claims) in held.chain(all.map(|found| (found, found.claims()))) {
            for claim in claims {
                if names.wildcard_of_file(&claim).is_none() {
                    names.0.entry(claim).or_insert(Some(found));
                }
            }
        }
        names
    }

    fn wildcard_of_file(&self, claim: &Claim) -> Option<Claim> {
        claim.wildcards().into_iter().find(|wildcard| matches!(self.0.get(wildcard), Some(None)))
    }

    fn owns(&self, found: &Discovered, claim: &Claim) -> bool {
        matches!(self.0.get(claim), Some(Some(owner)) if std::ptr::eq(*owner, found))
    }

    /// Returns the listener of an object that is valid and owns all its names, or else the reason to close it.
    pub(super) fn serve(
        &self,
        found: &Discovered,
        defaults: &AgentConfig,
    ) -> Result<ResolvedListener, String> {
        if let Some(closed) = &found.closed {
            return Err(closed.to_string());
        }
        let mut listener = found.resolve(defaults)?;
        if let Some(lost) = found.claims().into_iter().find(|claim| !self.owns(found, claim)) {
            return Err(match self.0.get(&lost) {
                Some(Some(owner)) => format!("{lost} belongs to {}", owner.origin),
                _ => format!("{} belongs to the agent's file", self.wildcard_of_file(&lost).unwrap_or(lost)),
            });
        }
        listener.host_owners = self.below_wildcards(found);
        Ok(listener)
    }

    fn below_wildcards(&self, found: &Discovered) -> HostOwners {
        let wildcards = found.config.hosts.iter().filter_map(|host| host.strip_prefix('*'));
        let suffixes = wildcards.map(|suffix| suffix.trim_end_matches('.').to_lowercase());
        let below = suffixes.flat_map(|suffix| {
            self.0.keys().filter(move |claim| matches!(claim, Claim::Host(host) if host.ends_with(&suffix)))
        });
        HostOwners(below.map(|claim| (claim.clone(), self.owns(found, claim))).collect())
    }

    /// Returns the listener that keeps a closed object's names on the nodes. There is none without an endpoint.
    pub(super) fn close(&self, found: &Discovered, defaults: &AgentConfig) -> Option<ResolvedListener> {
        let config = &found.config;
        let claims = found.claims();
        let is_covered = claims.iter().flat_map(Claim::wildcards).any(|claim| self.0.contains_key(&claim));
        if !self.owns(found, &found.endpoint()?) || (found.is_restarting() && !is_covered) {
            return None;
        }
        let bare = ListenerConfig::new(config.endpoint_id.clone(), "", config.protocol);
        let bare = ListenerConfig { udp: config.udp, ..bare };
        let with_port = ListenerConfig { remote_port: config.remote_port.clone(), ..bare.clone() };
        let mut hosts = config.hosts.clone();
        hosts.retain(|host| is_host(host) && self.owns(found, &Claim::host(host)));
        // The listener keeps as many of its keys as are valid, so that its policy and open streams stay.
        let mut closed = [config.clone(), with_port, bare].into_iter().find_map(|config| {
            defaults.resolve_closed(ListenerConfig { hosts: hosts.clone(), ..config }).ok()
        })?;
        let is_port = |claim: &&Claim| matches!(claim, Claim::TcpPort(_) | Claim::UdpPort(_));
        if claims.iter().filter(is_port).any(|port| !self.owns(found, port)) {
            closed.listener.remote_port = None;
        }
        closed.replicas.clone_from(&found.replicas);
        Some(closed)
    }
}
