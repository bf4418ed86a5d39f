//! Translation of one container into a listener.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::Instant;

use crate::dial::network::source;
use crate::discovery::foreign::container::find_guard;
use crate::discovery::labels::{Labels, Syntax, is_for_piko};
use crate::reconcile::closed::Closed;
use crate::reconcile::listing::{Discovered, Problem, Severity};

/// The signals that images stop on, with their numbers on Linux.
const SIGNALS: [(&str, &str); 8] = [
    ("HUP", "1"),
    ("INT", "2"),
    ("QUIT", "3"),
    ("USR1", "10"),
    ("USR2", "12"),
    ("TERM", "15"),
    ("WINCH", "28"),
    ("RTMIN+3", "37"),
];
const COMPOSE_SERVICE: &str = "com.docker.compose.service";
const COMPOSE_PROJECT: &str = "com.docker.compose.project";
/// `docker compose run` copies the service's labels to a container that runs another command.
const COMPOSE_ONE_OFF: &str = "com.docker.compose.oneoff";

/// An item of `GET /containers/json`. Engines send `null` for empty lists and maps.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Container {
    pub(super) id: String,
    names: Option<Vec<String>>,
    created: i64,
    state: String,
    /// The status as text, such as `Up 2 minutes (healthy)`.
    pub(super) status: String,
    labels: Option<BTreeMap<String, String>>,
    ports: Option<Vec<Port>>,
    host_config: HostConfig,
    network_settings: Option<NetworkSettings>,
    #[serde(skip)]
    pub(super) details: Option<Details>,
    /// When the container got its stop signal.
    #[serde(skip)]
    pub(super) signaled_at: Option<Instant>,
}

/// The parts of `GET /containers/ID/json` that never change.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Details {
    config: Config,
    host_config: HostConfig,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Config {
    /// The exposed ports, by names such as `80/tcp`. The list of containers lacks them on Podman, and on an internal
    /// network.
    exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
    stop_signal: Option<String>,
    stop_timeout: Option<i64>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Port {
    private_port: u16,
    r#type: String,
}

#[derive(Clone, Default, Deserialize)]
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
    #[serde(rename = "IPPrefixLen")]
    ipv4_prefix: u8,
    #[serde(rename = "GlobalIPv6PrefixLen")]
    ipv6_prefix: u8,
}

impl Details {
    pub(super) fn stop_timeout(&self) -> Duration {
        Duration::from_secs(self.config.stop_timeout.unwrap_or_default().unsigned_abs())
    }
}

impl Network {
    fn address(&self) -> Option<IpNet> {
        let both = [(&self.ipv4, self.ipv4_prefix), (&self.ipv6, self.ipv6_prefix)];
        both.into_iter().find_map(|(ip, prefix)| IpNet::new(ip.parse::<IpAddr>().ok()?, prefix).ok())
    }
}

/// Whether the agent has an address in the subnet, as a container on that network or as its host.
fn is_shared(address: IpNet) -> bool {
    address.prefix_len() > 0
        && source(SocketAddr::new(address.addr(), 1)).is_some_and(|own| address.contains(&own))
}

impl Container {
    fn name(&self) -> &str {
        // Legacy links add names such as `/other/alias`.
        let mut names = self.names.iter().flatten().map(|name| name.trim_start_matches('/'));
        names.find(|name| !name.contains('/')).unwrap_or(&self.id)
    }

    fn label(&self, name: &str) -> Option<&str> {
        self.labels.as_ref()?.get(name).map(String::as_str)
    }

    /// Returns a key that sorts the oldest container first.
    pub(super) fn age(&self) -> (i64, &str) {
        (self.created, &self.id)
    }

    pub(super) fn project(&self) -> Option<&str> {
        self.label(COMPOSE_PROJECT)
    }

    /// Returns what the container has in common with its replacement: its Compose service, or else its name.
    pub(super) fn service(&self) -> &str {
        self.label(COMPOSE_SERVICE).unwrap_or(self.name())
    }

    /// Returns the labels that the container's replicas and standbys have too.
    pub(super) fn shared_labels(&self) -> BTreeMap<String, String> {
        let labels =
            self.labels.iter().flatten().filter(|(name, _)| is_for_piko(name) && *name != "piko.priority");
        labels.map(|(name, value)| (name.clone(), value.trim().to_owned())).collect()
    }

    /// Whether the container claims names.
    pub(super) fn is_service(&self) -> bool {
        matches!(self.state.as_str(), "running" | "paused" | "restarting" | "stopping")
            && self.label(COMPOSE_ONE_OFF) != Some("True")
            && self.labels.iter().flatten().any(|(name, _)| is_for_piko(name))
    }

    /// Whether the signal of this number stops the container. Other signals make a server reload, or reopen its logs.
    pub(super) fn stops_at(&self, signal: &str) -> bool {
        let own = self.details.as_ref().and_then(|details| details.config.stop_signal.as_deref());
        let own = own.filter(|own| !own.is_empty()).unwrap_or("TERM").to_ascii_uppercase();
        ["9", "15", own.as_str()].contains(&signal)
            || SIGNALS.contains(&(own.trim_start_matches("SIG"), signal))
    }

    /// Returns why the container gets no traffic, or `None` if it is ready.
    fn unready(&self) -> Option<Closed> {
        match self.state.as_str() {
            "paused" => Some(Closed::Unavailable("is paused".into())),
            "restarting" => Some(Closed::Restarting("is restarting".into())),
            state if state == "stopping" || self.signaled_at.is_some() => {
                Some(Closed::Restarting("is stopping".into()))
            }
            _ if self.status.contains("(unhealthy)") => {
                Some(Closed::Unavailable("is unhealthy; see its health check".into()))
            }
            _ if self.status.contains("starting)") => {
                Some(Closed::Restarting("has not passed its health check yet".into()))
            }
            _ => None,
        }
    }

    /// Returns the container's listener, which is closed unless it is valid and ready.
    pub(super) fn translate(
        &self,
        all: &[Container],
        default_network: &str,
        problems: &mut Vec<Problem>,
    ) -> Discovered {
        let origin = format!("container {}", self.name());
        self.listener(&origin, all, default_network, problems).unwrap_or_else(|reason| {
            let names = Syntax::DOCKER.names(self.labels.iter().flatten());
            Discovered::closed(origin, names, Closed::Unavailable(reason))
        })
    }

    fn listener(
        &self,
        origin: &str,
        all: &[Container],
        default_network: &str,
        problems: &mut Vec<Problem>,
    ) -> Result<Discovered, String> {
        let labels = Syntax::DOCKER.parse(self.labels.iter().flatten())?;
        let endpoint = labels.get("endpoint").ok_or("piko.endpoint: is missing; set the endpoint's name")?;
        let close = |closed: Closed| -> Result<Discovered, String> {
            Ok(Discovered::closed(origin.into(), labels.listener(endpoint, "")?, closed))
        };
        if let Some(unready) = self.unready() {
            return close(unready);
        }
        let Some(address) = self.address(all, labels.get("network"), default_network)? else {
            return close(Closed::Restarting("has no address; connect it to a network of the agent".into()));
        };
        // The listener is not closed, since a router may lead to that network.
        if !is_shared(address) {
            let reason =
                format!("the agent is not on its network, {}; connect both to one network", address.trunc());
            problems.push(Problem::with_severity(Severity::Warning, origin, &reason));
        }
        let socket = SocketAddr::new(address.addr(), self.port(&labels)?);
        let config = labels.listener(endpoint, &labels.addr(socket)?)?;
        if let Some(name) = self.labels.as_ref().and_then(find_guard)
            && !labels.has_guard()
        {
            return Err(format!(
                "{name}: has no effect here, and may be a guard; set piko.allow_ips, piko.basic_auth or \
                 piko.logins, or piko.allow_ips=0.0.0.0/0,::/0 for a public endpoint"
            ));
        }
        Ok(Discovered { replicas: vec![socket], ..Discovered::new(origin.into(), config) })
    }

    fn network_mode(&self) -> &str {
        match (self.host_config.network_mode.as_str(), &self.details) {
            ("", Some(details)) => &details.host_config.network_mode,
            (mode, _) => mode,
        }
    }

    fn port(&self, labels: &Labels) -> Result<u16, String> {
        if let Some(text) = labels.get("port") {
            let port = text.parse().ok().filter(|port| *port != 0);
            return port.ok_or_else(|| format!("piko.port: {text:?} is not a port from 1 to 65535"));
        }
        let transport = if labels.get("protocol") == Some("udp") { "udp" } else { "tcp" };
        let ports = self.ports.iter().flatten().filter(|port| port.r#type == transport);
        // A published port is listed once for each address of the host.
        let mut ports: BTreeSet<_> = ports.map(|port| port.private_port).collect();
        if ports.is_empty()
            && let Some(details) = &self.details
        {
            let exposed = details.config.exposed_ports.iter().flatten();
            ports.extend(exposed.filter_map(|(name, _)| {
                name.strip_suffix(transport)?.strip_suffix('/')?.parse::<u16>().ok()
            }));
        }
        match (ports.first(), ports.len()) {
            (Some(port), 1) => Ok(*port),
            (_, count) => {
                Err(format!("piko.port: is missing, and the container exposes {count} {transport} ports"))
            }
        }
    }

    /// Returns the container's address, or `None` while it has none, as when it is stopping.
    fn address(
        &self,
        all: &[Container],
        network: Option<&str>,
        default_network: &str,
    ) -> Result<Option<IpNet>, String> {
        let shared = self.network_mode().strip_prefix("container:");
        let is_named = |other: &Container, name: &str| {
            other.id == name || other.names.iter().flatten().any(|own| own.trim_start_matches('/') == name)
        };
        let owner = shared.and_then(|name| all.iter().find(|other| is_named(other, name))).unwrap_or(self);
        // With the host's network, a label could name any port on the agent's loopback interface.
        if let mode @ ("host" | "none") = owner.network_mode() {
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
            None => named(default_network)
                .or_else(|| networks.values().find(|network| network.address().is_some_and(is_shared))),
        };
        let chosen = chosen.ok_or_else(|| {
            let names: Vec<_> = networks.keys().map(String::as_str).collect();
            let fault = if network.is_some() { "piko.network: must be one" } else { "the agent is on none" };
            format!("{fault} of the container's networks: {}", names.join(", "))
        })?;
        Ok(chosen.address())
    }
}
