//! The `discovery` section: sources of listeners other than the file.

use std::net::IpAddr;

use piko_service::Address;
use piko_units::{HumanDuration, Invalid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::address::{Protocol, ServiceAddr, parse_addr};

/// Sources of listeners.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct DiscoveryConfig {
    /// Publish containers that have `piko.*` labels, while they run and are healthy. Write `{}` for the defaults.
    pub docker: Option<DockerConfig>,
    /// Publish LoadBalancer Services and Ingresses of one class. The agent uses the kubeconfig if there is one,
    /// or else its pod's service account. Write `{}` for the defaults.
    pub kubernetes: Option<KubernetesConfig>,
}

/// Discovery from a Docker engine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct DockerConfig {
    /// The engine's API: `unix:///PATH`, or `tcp://HOST:PORT` without TLS, as a socket proxy offers.
    pub host: String,
    /// The network on which to reach a container that is on several. If empty, one that the agent is on. The label
    /// `piko.network` overrides it.
    pub network: String,
    /// How long to use the containers' addresses while the engine is unreachable, since it may give them to others.
    /// After that, requests get 503 and `/ready` fails. Less than 1s counts as 1s; 0 for no limit.
    pub stale_after: HumanDuration,
}

/// Discovery from a Kubernetes cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct KubernetesConfig {
    /// The `loadBalancerClass` of Services and the `ingressClassName` of Ingresses to publish.
    pub class: String,
    /// The namespaces to watch. If empty, all.
    pub namespaces: Vec<String>,
    /// The nodes' public host name or IP address, for `status.loadBalancer`. If empty, the host of `connect.url`.
    pub address: String,
}

impl Default for DockerConfig {
    fn default() -> Self {
        DockerConfig {
            host: "unix:///var/run/docker.sock".into(),
            network: String::new(),
            stale_after: HumanDuration::secs(30),
        }
    }
}

impl Default for KubernetesConfig {
    fn default() -> Self {
        KubernetesConfig { class: "piko".into(), namespaces: Vec::new(), address: String::new() }
    }
}

impl DiscoveryConfig {
    /// Whether any source is configured.
    pub fn is_enabled(&self) -> bool {
        self.docker.is_some() || self.kubernetes.is_some()
    }

    pub(super) fn validate(&self) -> Result<(), Invalid> {
        if let Some(docker) = &self.docker {
            docker.address()?;
        }
        if let Some(kubernetes) = &self.kubernetes {
            kubernetes.validate()?;
        }
        Ok(())
    }
}

impl DockerConfig {
    pub(crate) fn address(&self) -> Result<Address, Invalid> {
        let addr = match self.host.split_once("://") {
            Some(("unix", path)) => format!("unix:{path}"),
            Some(("tcp", addr)) if addr.contains(':') => addr.to_owned(),
            _ => String::new(),
        };
        match parse_addr(&addr, Protocol::Tcp) {
            Ok(ServiceAddr::Tcp(address)) => Ok(address),
            _ => Err(Invalid::new(
                "discovery.docker.host",
                "must have a form like unix:///var/run/docker.sock or tcp://socket-proxy:2375",
            )),
        }
    }
}

impl KubernetesConfig {
    fn validate(&self) -> Result<(), Invalid> {
        let invalid = |key: &str, value: &str, expected: &str| {
            Err(Invalid::new(format!("discovery.kubernetes.{key}"), format!("{value:?} is not {expected}")))
        };
        let name = "a name of at most 63 lowercase letters, digits and hyphens";
        if !is_dns_label(&self.class) {
            return invalid("class", &self.class, name);
        }
        if let Some((i, text)) = self.namespaces.iter().enumerate().find(|(_, text)| !is_dns_label(text)) {
            return invalid(&format!("namespaces[{i}]"), text, name);
        }
        let address = &self.address;
        if !address.is_empty() && address.parse::<IpAddr>().is_err() && !address.split('.').all(is_dns_label)
        {
            return invalid("address", address, "a lowercase host name or an IP address, without a port");
        }
        Ok(())
    }
}

/// RFC 1123, section 2.1, in lowercase as Kubernetes requires.
fn is_dns_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) && text.trim_matches('-') == text
}
