//! LoadBalancer Services.

use k8s_openapi::api::core::v1::{Service, ServicePort};
use kube::ResourceExt as _;
use piko_agent::config::{AgentConfig, Protocol};
use piko_agent::discovery::{Closed, Discovered, HostRule, Labels, Syntax};

use super::annotations::{self, SOURCE_RANGES};
use super::backend;
use super::types::{Cluster, Object, ObjectKind, Plan, Planned};

pub(super) fn is_published(service: &Service, cluster: &Cluster) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.type_.as_deref() == Some("LoadBalancer")
            && spec.load_balancer_class.as_ref() == Some(&cluster.class)
    })
}

pub(super) fn ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten())
}

pub(super) fn add_all(plan: &mut Plan, cluster: &Cluster) {
    for service in cluster.services.iter().filter(|service| is_published(service, cluster)) {
        let index = plan.add(ObjectKind::Service, &service.metadata, cluster);
        let object = &mut plan.objects[index];
        let all = listeners(cluster, object, service).map_err(|reason| object.close(reason)).ok();
        let all = match all {
            Some(all) if !object.is_closed => all,
            _ => closed(object, service),
        };
        let created = object.created;
        for mut found in all {
            if found.config.protocol == Protocol::Http {
                found.host_rule = HostRule::Own;
                plan.apply_alias(cluster, index, &mut found.config);
            }
            plan.listeners.push(Planned { found, objects: vec![index], created, has_address: true });
        }
    }
}

/// The listeners that keep the names of a closed Service.
fn closed(object: &Object, service: &Service) -> Vec<Discovered> {
    let mut names = Syntax::KUBERNETES.names(service.annotations());
    names.hosts.retain(|host| host.is_ascii());
    let is_http = names.protocol == Protocol::Http
        && (!names.hosts.is_empty()
            || service.annotations().get("piko/protocol").is_some_and(|own| own == "http"));
    let listener = |port: &ServicePort| {
        let mut config = names.clone();
        let mut name = object.name.clone();
        if !is_http {
            config.protocol = Protocol::Tcp;
            config.udp = transport(port) == "udp";
            name = port_name(object, port);
        }
        if !is_http && config.hosts.is_empty() && config.remote_port.is_empty() {
            config.remote_port = port.port.to_string();
        }
        config.endpoint_id = object.endpoint_or(Some(&names.endpoint_id), &name);
        let reason = object.problems.last().cloned().unwrap_or_default();
        Discovered::closed(object.to_string(), config, Closed::Unavailable(reason))
    };
    ports(service).take(if is_http { 1 } else { usize::MAX }).map(listener).collect()
}

fn transport(port: &ServicePort) -> String {
    port.protocol.as_deref().unwrap_or("TCP").to_ascii_lowercase()
}

fn port_name(object: &Object, port: &ServicePort) -> String {
    format!("{}-{}.{}", transport(port), port.port, object.name)
}

/// One listener for each selected port.
fn listeners(cluster: &Cluster, object: &mut Object, service: &Service) -> Result<Vec<Discovered>, String> {
    let mut labels = annotations::parse(object.kind, service.annotations(), &mut object.notes)?;
    let ranges = service
        .spec
        .as_ref()
        .and_then(|spec| spec.load_balancer_source_ranges.as_ref())
        .filter(|ranges| !ranges.is_empty());
    let ranges =
        ranges.map(|ranges| ranges.join(",")).or_else(|| service.annotations().get(SOURCE_RANGES).cloned());
    match (ranges, labels.get("allow_ips")) {
        (Some(_), Some(_)) => {
            return Err("piko/allow_ips: loadBalancerSourceRanges is set too; keep one".into());
        }
        (Some(ranges), None) => labels.set_default("allow_ips", &ranges),
        (None, _) => {}
    }
    if labels.get("hosts").is_some_and(|hosts| !hosts.is_ascii()) {
        // Otherwise two namespaces could claim two spellings of one name.
        return Err("piko/hosts: write an internationalized name in its xn-- form".into());
    }
    if labels.get("hosts").is_some() {
        labels.set_default("protocol", "http");
    }
    let is_selected = |port: &&ServicePort| {
        labels.get("port").is_none_or(|own| port.name.as_deref() == Some(own) || port.port.to_string() == own)
    };
    let ports: Vec<_> = ports(service).filter(is_selected).collect();
    let needs_one_port = labels.get("hosts").or(labels.get("endpoint")).is_some()
        || labels.get("protocol") == Some("http")
        || labels.get("remote_port").is_some_and(|port| port != "auto");
    match ports.len() {
        0 => Err("piko/port: is not the name or number of one of the Service's ports".into()),
        2.. if needs_one_port => {
            Err("piko/port: must select one of the Service's ports for these annotations".into())
        }
        _ => ports.into_iter().map(|port| listener(cluster, object, service, port, labels.clone())).collect(),
    }
}

fn listener(
    cluster: &Cluster,
    object: &mut Object,
    service: &Service,
    port: &ServicePort,
    mut labels: Labels,
) -> Result<Discovered, String> {
    let number = port.port;
    let transport = transport(port);
    labels.set_default("protocol", &transport);
    if transport == "sctp" || (transport == "udp") != (labels.get("protocol") == Some("udp")) {
        return Err(format!(
            "port {number} is {transport}, which the listener cannot serve; select another with piko/port"
        ));
    }
    if !labels.is_http() && labels.get("hosts").is_none() {
        labels.set_default("remote_port", &number.to_string());
    }
    let name = if labels.is_http() { object.name.clone() } else { port_name(object, port) };
    let endpoint = object.endpoint(&labels, &name)?;
    let found = backend::listener(cluster, object, (service, port), (&endpoint, &labels))?;
    // Validated here, so that only valid names reach the record of claims.
    found.resolve(&AgentConfig::default())?;
    Ok(found)
}
