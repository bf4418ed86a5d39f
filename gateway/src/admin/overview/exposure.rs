//! How each endpoint of the cluster is exposed: its address, its protocols and its protection.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use http::uri::Authority;
use piko_policy::Protection;
use piko_wire::{EndpointKey, Protocol};
use serde::Serialize;

use super::stats::NodeStats;
use crate::admin::message::query::Search;
use crate::cluster::{NodeView, Status};
use crate::config::{Addresses, TrustScope};
use crate::snapshot::Snapshot;

#[derive(Default, Serialize)]
pub(crate) struct Exposure {
    url: Option<String>,
    /// `HOST:PORT` of a public port, or a TLS server name.
    address: Option<String>,
    protocols: BTreeSet<&'static str>,
    /// That of its weakest listener. `None` without upstreams.
    pub(crate) protection: Option<Protection>,
    guards: BTreeSet<String>,
    #[serde(skip)]
    claimed: Claimed,
}

#[derive(Default)]
struct Claimed {
    hosts: Vec<String>,
    has_tls_host: bool,
    port: Option<u16>,
}

/// The addresses from which the URLs of endpoints are built.
pub(crate) struct AddressSource<'a> {
    configured: &'a Addresses,
    /// Those that follow from the host under which the operator has reached the admin port.
    derived: Option<Addresses>,
}

/// By endpoint, without addresses. `reports` has an item for each node.
pub(crate) fn collect(
    snapshot: &Snapshot,
    nodes: &[NodeView],
    reports: &[Option<NodeStats>],
    digest: &str,
) -> BTreeMap<String, Exposure> {
    let active = || nodes.iter().zip(reports).filter(|(node, _)| node.status == Status::Active);
    // A client may enter at any node, and meets the policies of that one.
    let is_uniform = active()
        .all(|(_, report)| report.as_ref().is_some_and(|report| report.digest.as_deref() == Some(digest)));
    let mut claims = claims(snapshot);
    let mut all = BTreeMap::<String, Exposure>::new();
    for (node, report) in active() {
        let listeners = report.as_ref().and_then(|report| report.listener_guards.as_ref());
        for route in node.endpoints.keys() {
            let row = all.entry(route.endpoint.to_string()).or_insert_with(|| Exposure {
                claimed: claims.remove(&route.endpoint).unwrap_or_default(),
                ..Exposure::default()
            });
            let is_public = row.claimed.has_tls_host || row.claimed.port.is_some();
            let (by_policy, guards) = snapshot.policies.protection(&route.key(), is_public);
            let by_policy = if is_uniform { by_policy } else { by_policy.min(Protection::Unknown) };
            let own = listeners.map(|listeners| listeners.get(&route.to_string()));
            let protection = match own {
                Some(Some(_)) => Protection::Protected,
                Some(None) => by_policy,
                None => by_policy.max(Protection::Unknown),
            };
            row.protection = row.protection.into_iter().chain([protection]).min();
            row.protocols.insert(route.protocol_name());
            row.guards.extend(guards.into_iter().map(str::to_owned));
            row.guards.extend(own.flatten().into_iter().flatten().cloned());
            // An IP list keeps nobody out if every client can choose its address.
            if snapshot.trusted_proxies.scope() == TrustScope::Everyone && row.guards.contains("ips") {
                row.protection = row.protection.min(Some(Protection::Unknown));
            }
            if row.protection <= Some(Protection::Unknown) {
                row.guards.clear();
            }
        }
    }
    all
}

fn claims(snapshot: &Snapshot) -> HashMap<EndpointKey, Claimed> {
    let table = snapshot.reservations.load();
    let mut claims = HashMap::<EndpointKey, Claimed>::new();
    for (host, owner) in table.hosts().filter(|(_, owner)| !owner.is_reserved) {
        let claimed = claims.entry(owner.endpoint.clone()).or_default();
        claimed.hosts.push(host.to_owned());
        claimed.has_tls_host |= owner.tls.is_some();
    }
    for (port, endpoint) in table.ports().filter(|(port, _)| !table.is_reserved(*port)) {
        claims.entry(endpoint.clone()).or_default().port = Some(port.number);
    }
    claims
}

impl<'a> AddressSource<'a> {
    /// `host` is the `Host` of the admin request.
    pub(crate) fn new(snapshot: &'a Snapshot, host: Option<&str>) -> AddressSource<'a> {
        let host = host.and_then(|host| host.parse::<Authority>().ok());
        let derived = host.and_then(|host| {
            Addresses::at_host(&snapshot.config.proxy, host.host().trim_matches(['[', ']']))
        });
        AddressSource { configured: &snapshot.addresses, derived }
    }

    fn of(&self, endpoint: &EndpointKey) -> &Addresses {
        match &self.derived {
            Some(derived) if endpoint.tenant.is_none() => derived,
            _ => self.configured,
        }
    }
}

impl Exposure {
    /// Separate from [`collect`], because building URLs is too slow for rows that are not shown.
    pub(crate) fn add_addresses(&mut self, endpoint: &EndpointKey, source: &AddressSource<'_>) {
        let addresses = source.of(endpoint);
        self.claimed.hosts.sort_unstable();
        let Claimed { hosts, has_tls_host, port } = &self.claimed;
        if self.protocols.contains("http") {
            self.url = addresses.urls(endpoint, Protocol::Http, hosts).url;
        }
        let port = port.map(|port| addresses.port(endpoint, port).unwrap_or_else(|| format!(":{port}")));
        let tls_host = if *has_tls_host { hosts.first() } else { None };
        self.address = port.or_else(|| tls_host.cloned());
    }

    pub(crate) fn matches(&self, search: &Search) -> bool {
        self.claimed.hosts.iter().chain(&self.guards).any(|text| search.is_in(text))
            || self.protocols.iter().any(|protocol| search.is_in(protocol))
            || search.is_within(&serde_json::json!(self.protection))
    }
}
