//! The addresses and details that a node reports to an agent, so that it can show how clients reach a listener.

use piko_policy::CustomDomains as _;
use piko_tunnel::control::{ListenerDetails, ListenerPolicy};
use piko_wire::{EndpointKey, Protocol};

use crate::config::{Addresses, Public};
use crate::snapshot::Snapshot;

/// The maximum length of the host that an agent reports (RFC 1035, section 2.3.4).
pub(super) const MAX_HOST: usize = 253;

const NO_FORWARD: &str = "the node admits no anonymous clients to TCP and UDP endpoints; open a public port with \
                          --remote-port auto, or keep this endpoint private with a password in its own access.any_of on \
                          the node: see \"Private access\" in docs/guides/tcp.md";

/// Returns the URLs that work for a listener, and its details. `dialed` is the node's host, according to the agent.
pub(super) fn listener(
    snapshot: &Snapshot,
    dialed: Option<&str>,
    (endpoint, protocol): (&EndpointKey, Protocol),
    hosts: &[String],
    policy: Option<&ListenerPolicy>,
) -> (Public, Box<ListenerDetails>) {
    let proxy = &snapshot.config.proxy;
    let derived = match dialed {
        Some(host) if endpoint.tenant.is_none() => Addresses::at_host(proxy, host),
        _ => None,
    };
    let addresses = derived.as_ref().unwrap_or(&*snapshot.addresses);

    let is_tcp = protocol == Protocol::Tcp;
    let needs_credentials = snapshot.policies.authenticates(endpoint);
    let has_destinations = policy.is_some_and(|policy| policy.destinations);
    // This is the reason why clients cannot use a URL, if there is one.
    let mut closed = if is_tcp && !proxy.anonymous_forward && !needs_credentials {
        Some(NO_FORWARD)
    } else if !is_tcp && has_destinations {
        addresses.no_port_hosts()
    } else {
        None
    };
    let mut public =
        if closed.is_some() { Public::default() } else { addresses.urls(endpoint, protocol, hosts) };

    let table = snapshot.reservations.load();
    let owner = public.url.as_deref().and_then(|url| table.endpoint(url.split_once("://")?.1));
    if hosts.is_empty() && owner.is_some_and(|owner| owner != endpoint) {
        public.url = None;
        closed = closed.or(Some("its host belongs to another endpoint; choose another name"));
    }

    let is_missing = if is_tcp { public.proxy.is_none() } else { public.url.is_none() };
    let timeout = snapshot.policies.policy(endpoint).timeout().unwrap_or(proxy.timeout).limit();

    let mut details = Box::<ListenerDetails>::default();
    if is_missing {
        details.no_url = Some(closed.unwrap_or_else(|| addresses.no_url(endpoint)).to_owned());
    }
    details.needs_credentials = needs_credentials;
    if !is_tcp {
        details.timeout_ms = timeout.map(|timeout| timeout.as_millis() as u64);
    }
    (public, details)
}

/// Returns the hosts of a listener that may need a certificate: those that it claims, or else the host of its URL.
pub(super) fn tls_hosts(url: Option<&str>, claimed: &[String]) -> Vec<String> {
    let own = url.and_then(|url| url.strip_prefix("https://")?.split([':', '/']).next());
    if claimed.is_empty() { Vec::from_iter(own.map(str::to_owned)) } else { claimed.to_vec() }
}
