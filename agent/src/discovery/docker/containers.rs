//! Translation of the engine's containers into listeners.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;

use crate::discovery::labels::{Labels, Syntax};
use crate::discovery::listing::{Discovered, Listing, Problem};

const COMPOSE_PROJECT: &str = "com.docker.compose.project";
/// `docker compose run` copies the service's labels to a container that runs another command.
const COMPOSE_ONE_OFF: &str = "com.docker.compose.oneoff";

/// An item of `GET /containers/json`. Engines send `null` for empty lists and maps.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Container {
    id: String,
    names: Option<Vec<String>>,
    created: i64,
    state: String,
    /// Such as `Up 2 minutes (healthy)`.
    status: String,
    labels: Option<BTreeMap<String, String>>,
    ports: Option<Vec<Port>>,
    host_config: HostConfig,
    network_settings: Option<NetworkSettings>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Port {
    private_port: u16,
    r#type: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HostConfig {
    network_mode: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct NetworkSettings {
    networks: Option<BTreeMap<String, Network>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Network {
    #[serde(rename = "IPAddress")]
    ipv4: String,
    #[serde(rename = "GlobalIPv6Address")]
    ipv6: String,
}

/// Containers with the same endpoint and labels are replicas. If their labels differ, the oldest wins.
pub(super) fn listing(mut containers: Vec<Container>, default_network: &str) -> Listing {
    containers.sort_by(|one, other| (one.created, &one.id).cmp(&(other.created, &other.id)));
    let mut listing = Listing::default();
    let mut by_endpoint: HashMap<String, (usize, Labels)> = HashMap::new();
    for container in containers.iter().filter(|container| container.is_service()) {
        let (found, labels) = match container.translate(&containers, default_network) {
            Ok(Some(translated)) if container.is_healthy() => translated,
            Ok(_) => continue,
            Err(reason) => {
                listing.problems.push(Problem::new(&container.origin(), &reason));
                continue;
            }
        };
        match by_endpoint.entry(found.config.endpoint_id.clone()) {
            Entry::Vacant(vacant) => {
                vacant.insert((listing.listeners.len(), labels));
                listing.listeners.push(found);
            }
            Entry::Occupied(first) if first.get().1 == labels => {
                listing.listeners[first.get().0].replicas.extend(found.replicas);
            }
            Entry::Occupied(first) => {
                let (endpoint, holder) = (first.key(), &listing.listeners[first.get().0].origin);
                let reason =
                    format!("endpoint {endpoint} belongs to {holder}; a replica needs the same piko labels");
                listing.problems.push(Problem::new(&found.origin, &reason));
            }
        }
    }
    listing
}

impl Container {
    fn origin(&self) -> String {
        // Legacy links add names such as `/other/alias`.
        let mut names = self.names.iter().flatten().map(|name| name.trim_start_matches('/'));
        format!("container {}", names.find(|name| !name.contains('/')).unwrap_or(&self.id))
    }

    fn label(&self, name: &str) -> Option<&str> {
        self.labels.as_ref()?.get(name).map(String::as_str)
    }

    fn is_service(&self) -> bool {
        self.state == "running" && self.label(COMPOSE_ONE_OFF) != Some("True")
    }

    /// True without a health check.
    fn is_healthy(&self) -> bool {
        !self.status.contains("(unhealthy)") && !self.status.contains("starting)")
    }

    fn translate(
        &self,
        all: &[Container],
        default_network: &str,
    ) -> Result<Option<(Discovered, Labels)>, String> {
        let labels = Syntax::DOCKER.parse(self.labels.iter().flatten())?;
        if labels.is_empty() {
            return Ok(None);
        }
        let endpoint = labels.get("endpoint").ok_or("piko.endpoint: is missing; set the endpoint's name")?;
        let port = self.port(&labels)?;
        let Some(ip) = self.ip(all, labels.get("network"), default_network)? else { return Ok(None) };
        let socket = SocketAddr::new(ip, port);
        let mut found = Discovered::new(self.origin(), labels.listener(endpoint, &labels.addr(socket)?)?);
        found.replicas.push(socket);
        Ok(Some((found, labels)))
    }

    fn port(&self, labels: &Labels) -> Result<u16, String> {
        if let Some(text) = labels.get("port") {
            let port = text.parse().ok().filter(|port| *port != 0);
            return port.ok_or_else(|| format!("piko.port: {text:?} is not a port from 1 to 65535"));
        }
        let transport = if labels.get("protocol") == Some("udp") { "udp" } else { "tcp" };
        let ports = self.ports.iter().flatten().filter(|port| port.r#type == transport);
        // A published port is listed once for each address of the host.
        let ports: BTreeSet<_> = ports.map(|port| port.private_port).collect();
        match (ports.first(), ports.len()) {
            (Some(port), 1) => Ok(*port),
            (_, count) => {
                Err(format!("piko.port: is missing, and the container exposes {count} {transport} ports"))
            }
        }
    }

    /// `None` while the container has no address, as when it is stopping.
    fn ip(
        &self,
        all: &[Container],
        network: Option<&str>,
        default_network: &str,
    ) -> Result<Option<IpAddr>, String> {
        let shared = self.host_config.network_mode.strip_prefix("container:");
        let is_named = |other: &Container, name: &str| {
            other.id == name || other.names.iter().flatten().any(|own| own.trim_start_matches('/') == name)
        };
        let owner = shared.and_then(|name| all.iter().find(|other| is_named(other, name))).unwrap_or(self);
        // With the host's network, a label could name any port on the agent's loopback interface.
        if let mode @ ("host" | "none") = owner.host_config.network_mode.as_str() {
            return Err(format!(
                "network mode {mode} has no address of its own; use `listeners` in the agent's file"
            ));
        }
        let networks = owner.network_settings.as_ref().and_then(|settings| settings.networks.as_ref());
        let Some(networks) = networks.filter(|networks| !networks.is_empty()) else { return Ok(None) };
        let named = |name: &str| {
            networks.get(name).or_else(|| networks.get(&format!("{}_{name}", self.label(COMPOSE_PROJECT)?)))
        };
        let chosen = match network {
            Some(name) => named(name),
            None if networks.len() == 1 => networks.values().next(),
            None => named(default_network),
        };
        let chosen = chosen.ok_or_else(|| {
            let names: Vec<_> = networks.keys().map(String::as_str).collect();
            format!("piko.network: must be one of the container's networks: {}", names.join(", "))
        })?;
        Ok(chosen.ipv4.parse().or_else(|_| chosen.ipv6.parse()).ok())
    }
}
