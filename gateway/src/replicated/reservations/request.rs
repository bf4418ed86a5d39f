//! A listener's request for hosts and a port: authorization, and the choice of an automatic port.

use std::cmp::Reverse;

use piko_policy::share::{Holdings, has_room};
use piko_tunnel::control::{HOST_UNAVAILABLE, PORT_UNAVAILABLE};
use piko_wire::{EndpointKey, Protocol, TenantId, endpoint_of_host};
use sha2::{Digest as _, Sha256};

use super::binder::PortBinder;
use super::table::ReservationTable;
use crate::config::parse_host;
use crate::names::{PublicPort, Resource, parent_domains};

/// Maximum hosts of one listener. They must fit in one control message.
const MAX_HOSTS: usize = 100;
/// Maximum ports to probe for one request. Each probe binds a socket on a worker thread.
const MAX_PROBES: usize = 64;

/// The code and message of a refusal.
pub(crate) type Refusal = (&'static str, String);
/// `None` until the node has started its ports.
type Binder<'a> = Option<&'a dyn PortBinder>;

/// What a listener asks for.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReservationRequest {
    /// Lowercase ASCII, without duplicates.
    pub(crate) hosts: Vec<String>,
    /// 0 asks the node to choose.
    pub(crate) port: Option<u16>,
    pub(crate) previous_port: Option<u16>,
    pub(crate) udp: bool,
    /// The hosts are TLS server names of a TCP listener.
    pub(crate) needs_tls_mode: bool,
}

/// What an agent may claim.
#[derive(Clone, Copy)]
pub(crate) struct Permissions<'a> {
    /// `None` on an open upstream port.
    pub(crate) token: Option<&'a piko_auth::Claims>,
    /// Whether an `on-listen` plugin has allowed the listener.
    pub(crate) plugin_allowed: bool,
}

impl Permissions<'_> {
    /// The hosts that the token grants, normalized.
    fn hosts(self) -> Vec<String> {
        self.token.iter().flat_map(|token| token.hosts()).filter_map(|host| parse_host(host).ok()).collect()
    }

    /// Whether the agent may take `host` from the endpoint `name` of its tenant, which that host would select.
    fn may_take(self, host: &str, name: &str, tenant: &TenantId) -> bool {
        let permits = |token: &piko_auth::Claims| match name.parse() {
            _ if token.permits_every_label() => true,
            Ok(endpoint) => token.permits(&EndpointKey { tenant: Some(tenant.clone()), endpoint }),
            Err(_) => false,
        };
        let grants = |grant: &String| match grant.starts_with('*') {
            true => covers(grant, host) && self.token.is_some_and(permits),
            false => grant == host,
        };
        self.plugin_allowed || self.hosts().iter().any(grants)
    }
}

impl ReservationRequest {
    /// Validates the request and normalizes its hosts.
    pub(crate) fn checked(mut self, endpoint: &EndpointKey, protocol: Protocol) -> Result<Self, Refusal> {
        if endpoint.endpoint.is_wildcard() && !self.is_empty() {
            return Err((self.refusal_code(), "a wildcard listener cannot have hosts or a port".into()));
        }
        if protocol == Protocol::Http && (self.port.is_some() || self.udp) {
            return Err((PORT_UNAVAILABLE, "only TCP and UDP listeners can have a port".into()));
        }
        if self.hosts.len() > MAX_HOSTS {
            return Err((HOST_UNAVAILABLE, format!("a listener has at most {MAX_HOSTS} hosts")));
        }
        for host in std::mem::take(&mut self.hosts) {
            let host = parse_host(&host).map_err(|message| (HOST_UNAVAILABLE, message))?;
            if !self.hosts.contains(&host) {
                self.hosts.push(host);
            }
        }
        self.needs_tls_mode = protocol == Protocol::Tcp && !self.hosts.is_empty();
        Ok(self)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.port.is_none()
    }

    /// Checks the hosts, and the port that the request resolved to. What the configuration already gives to the endpoint
    /// needs no permission.
    pub(crate) fn authorize(
        &self,
        table: &ReservationTable,
        endpoint: &EndpointKey,
        port: Option<u16>,
        permissions: Permissions<'_>,
    ) -> Result<(), Refusal> {
        if let Some((host, name)) = self.needed_endpoint(table, endpoint, permissions) {
            let domains = if endpoint.tenant.is_some() { "a domain of the tenant" } else { "proxy.domains" };
            return Err((
                HOST_UNAVAILABLE,
                format!("{host} is under {domains}, so it needs the endpoint {name}"),
            ));
        }
        if !permissions.plugin_allowed && !self.hosts.is_empty() {
            let granted = permissions.hosts();
            let denied = self.hosts.iter().find(|host| {
                !granted.iter().any(|grant| covers(grant, host))
                    && !table.is_configured(&Resource::Host(host.as_str().into()), endpoint)
            });
            if let Some(host) = denied {
                let message = match permissions.token {
                    Some(_) => format!("the token does not grant {host}; see `piko token new --hosts`"),
                    None => format!("claiming {host} needs a token that grants it, or an on-listen plugin"),
                };
                return Err((HOST_UNAVAILABLE, message));
            }
        }
        match port {
            Some(port)
                if !self.permits(port, permissions)
                    && !table.is_configured(&self.resource(port), endpoint) =>
            {
                let mut message =
                    format!("the token does not grant port {port}; see `piko token new --ports`");
                if let Err(other_cause) = table.check_range(port) {
                    message += &format!("; also, {other_cause}");
                }
                Err((PORT_UNAVAILABLE, message))
            }
            _ => Ok(()),
        }
    }

    fn permits(&self, port: u16, permissions: Permissions<'_>) -> bool {
        permissions.token.is_none_or(|token| token.permits_port(port, self.port == Some(0)))
    }

    pub(super) fn resource(&self, number: u16) -> Resource {
        Resource::Port(PublicPort { number, udp: self.udp })
    }

    /// The hosts, and the port that the request resolved to.
    pub(super) fn resources(&self, port: Option<u16>) -> impl Iterator<Item = Resource> {
        let hosts = self.hosts.iter().map(|host| Resource::Host(host.as_str().into()));
        hosts.chain(port.map(|number| self.resource(number)))
    }

    pub(super) fn refusal_code(&self) -> &'static str {
        if self.hosts.is_empty() { PORT_UNAVAILABLE } else { HOST_UNAVAILABLE }
    }

    pub(super) fn check_tls_mode(
        &self,
        table: &ReservationTable,
        endpoint: &EndpointKey,
    ) -> Result<(), Refusal> {
        if self.needs_tls_mode && !table.has_tls_mode(endpoint) {
            let message =
                format!("the hosts of a TCP listener need proxy.endpoints.{endpoint}.tls on the node");
            return Err((HOST_UNAVAILABLE, message));
        }
        Ok(())
    }

    /// The first host under the tenant's domains that selects another endpoint and may not be taken from it, and that
    /// endpoint.
    pub(crate) fn needed_endpoint(
        &self,
        table: &ReservationTable,
        endpoint: &EndpointKey,
        permissions: Permissions<'_>,
    ) -> Option<(String, String)> {
        let tenant = endpoint.tenant.as_ref();
        self.hosts.iter().find_map(|host| {
            let name = table.labels(host, tenant).filter(|name| *name != endpoint.endpoint.as_str())?;
            let is_needed = match tenant {
                Some(tenant) => !permissions.may_take(host, name, tenant),
                None if endpoint.endpoint.as_str() == endpoint_of_host(host) => {
                    !permissions.hosts().contains(host)
                }
                // No endpoint could claim the others.
                None => !self.needs_tls_mode && !name.starts_with('*'),
            };
            let is_configured = table.is_configured(&Resource::Host(host.as_str().into()), endpoint);
            (is_needed && !is_configured).then(|| (host.clone(), name.to_owned()))
        })
    }

    /// Decides the request without changing anything. Returns the port, if one was requested.
    pub(super) fn decide(
        &self,
        table: &ReservationTable,
        endpoint: &EndpointKey,
        permissions: Permissions<'_>,
        binder: Binder<'_>,
    ) -> Result<Option<u16>, Refusal> {
        let is_claim = |host: &&String| {
            self.needs_tls_mode || !table.is_configured(&Resource::Host(host.as_str().into()), endpoint)
        };
        // Before the owners, so that an agent learns nothing about names that it may not claim.
        self.authorize(table, endpoint, self.port.filter(|port| *port != 0), permissions)?;
        self.check_tls_mode(table, endpoint)?;
        for host in self.hosts.iter().filter(is_claim) {
            let host = Resource::Host(host.as_str().into());
            table.check(&host, endpoint).map_err(|message| (HOST_UNAVAILABLE, message))?;
        }
        let port = self.port.map(|port| match port {
            0 => self.choose(table, endpoint, permissions, binder),
            number => {
                let resource = self.resource(number);
                table.check(&resource, endpoint)?;
                // A port in the table is open already, so probing it would fail.
                if table.owner(&resource).is_none() {
                    self.check_share(table, endpoint, binder)?;
                    self.probe(number, binder)?;
                }
                Ok(number)
            }
        });
        port.transpose().map_err(|message| (PORT_UNAVAILABLE, message))
    }

    fn probe(&self, number: u16, binder: Binder<'_>) -> Result<(), String> {
        binder.map_or(Ok(()), |binder| binder.probe(PublicPort { number, udp: self.udp }))
    }

    /// Whether the tenant may have one more port of the range, and a file descriptor for it.
    fn check_share(
        &self,
        table: &ReservationTable,
        endpoint: &EndpointKey,
        binder: Binder<'_>,
    ) -> Result<(), String> {
        let Some(range) = table.range() else { return Ok(()) };
        if endpoint.tenant.is_none() && !table.has_tenants() {
            return Ok(());
        }
        let check = |counts: &dyn Fn(PublicPort) -> bool, max: usize, limit: &str| {
            let used = || table.ports().filter(|(port, _)| counts(*port));
            let held =
                used().filter(|(port, owner)| owner.tenant == endpoint.tenant && !table.is_fixed(*port));
            match used().count() {
                used if used >= max => Err(format!("no port is free in {limit}")),
                used if has_room(held.count(), used, max) => Ok(()),
                _ => Err(format!("this tenant has used up its share of {limit}")),
            }
        };
        let shown = format!("proxy.ports.range ({}-{})", range.start(), range.end());
        check(&|port| port.udp == self.udp && range.contains(&port.number), range.len(), &shown)?;
        check(&|_| true, binder.map_or(usize::MAX, PortBinder::max_ports), "the node's file descriptor limit")
    }

    /// Prefers a port that the endpoint has, then the agent's previous one. Otherwise the search starts at a hash of the
    /// endpoint, so that two nodes that are asked at once make the same choice.
    fn choose(
        &self,
        table: &ReservationTable,
        endpoint: &EndpointKey,
        permissions: Permissions<'_>,
        binder: Binder<'_>,
    ) -> Result<u16, String> {
        let held = table.ports().filter(|(port, owner)| port.udp == self.udp && *owner == endpoint);
        let held = held.map(|(port, _)| port.number).filter(|number| {
            self.permits(*number, permissions) || table.is_configured(&self.resource(*number), endpoint)
        });
        if let Some(number) = held.min_by_key(|number| Some(*number) != self.previous_port) {
            return Ok(number);
        }
        let range = table.range().ok_or("the node offers no ports to agents; set proxy.ports.range")?;
        let shown = format!("proxy.ports.range ({}-{})", range.start(), range.end());
        let mut candidates: Vec<_> = range.filter(|number| self.permits(*number, permissions)).collect();
        if candidates.is_empty() {
            return Err(format!("the token grants no port in {shown}; see `piko token new --ports`"));
        }
        let hash = Sha256::digest(endpoint.to_string().as_bytes());
        let start = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]) as usize % candidates.len();
        candidates.rotate_left(start);
        let mut reserved = None;
        if let Err(message) = self.check_share(table, endpoint, binder) {
            let (number, is_own) =
                self.reservation_to_replace(table, endpoint, &candidates).ok_or(message)?;
            if is_own {
                return Ok(number);
            }
            reserved = Some(number);
        }
        let previous = self.previous_port.filter(|number| candidates.contains(number));
        let free = previous
            .into_iter()
            .chain(candidates)
            .filter(|number| table.owner(&self.resource(*number)).is_none());
        let mut reason = String::new();
        for number in free.take(MAX_PROBES) {
            match self.probe(number, binder) {
                Ok(()) => return Ok(number),
                Err(error) => reason = format!(": {error}"),
            }
        }
        reserved.ok_or_else(|| format!("no port is free in {shown}{reason}"))
    }

    /// The oldest reservation of the tenant itself, or else of the one that holds most, and which of the two it is. Agents
    /// with generated names leave one at each restart.
    fn reservation_to_replace(
        &self,
        table: &ReservationTable,
        endpoint: &EndpointKey,
        candidates: &[u16],
    ) -> Option<(u16, bool)> {
        let claimed = table.ports().filter(|(port, _)| port.udp == self.udp && !table.is_fixed(*port));
        let holdings: Holdings = claimed.map(|(_, owner)| &owner.tenant).collect();
        let (_, most) = holdings.largest()?;
        let reservations = candidates.iter().filter_map(|&number| {
            let resource = self.resource(number);
            let claim = table
                .claim(&resource)
                .filter(|claim| !claim.active && table.owner(&resource) == Some(&claim.endpoint))?;
            let is_own = claim.endpoint.tenant == endpoint.tenant;
            let held = holdings.of(&claim.endpoint.tenant);
            let gives_way = is_own || held == most && held > holdings.of(&endpoint.tenant) + 1;
            gives_way.then_some((is_own, Reverse(claim.since), number))
        });
        reservations.max().map(|(is_own, .., number)| (number, is_own))
    }
}

/// Whether a token's host grants `host`. A wildcard grants every name and wildcard below it.
fn covers(grant: &str, host: &str) -> bool {
    grant == host
        || grant.strip_prefix("*.").is_some_and(|domain| parent_domains(host).any(|name| name == domain))
}
