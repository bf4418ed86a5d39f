//! LoadBalancer Services, and the addresses of all Services.

use std::net::SocketAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use kube::ResourceExt as _;
use piko_agent::config::AgentConfig;
use piko_agent::discovery::{Discovered, Labels, Syntax};

use super::types::{Object, ObjectKind, Plan, Planned};

/// The predecessor of `spec.loadBalancerSourceRanges`.
pub(super) const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

pub(super) fn add_all(plan: &mut Plan, class: &str, services: &[Arc<Service>]) {
    for service in services {
        let Some(spec) = &service.spec else { continue };
        if spec.type_.as_deref() != Some("LoadBalancer") || spec.load_balancer_class.as_deref() != Some(class)
        {
            continue;
        }
        let index = plan.add(ObjectKind::Service, &service.metadata);
        match listeners(&plan.objects[index], service, spec) {
            Ok(all) => {
                plan.listeners.extend(all.into_iter().map(|found| Planned { found, objects: vec![index] }))
            }
            Err(reason) => plan.objects[index].problems.push(reason),
        }
    }
}

/// One listener for each selected port.
fn listeners(object: &Object, service: &Service, spec: &ServiceSpec) -> Result<Vec<Discovered>, String> {
    let mut labels = Syntax::KUBERNETES.parse(service.annotations())?;
    let ranges = spec.load_balancer_source_ranges.as_ref().filter(|ranges| !ranges.is_empty());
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
    let ports: Vec<_> = spec.ports.iter().flatten().filter(is_selected).collect();
    let needs_one_port = labels.get("hosts").or(labels.get("endpoint")).is_some()
        || labels.get("protocol") == Some("http")
        || labels.get("remote_port").is_some_and(|port| port != "auto");
    match ports.len() {
        0 => Err("piko/port: is not the name or number of one of the Service's ports".into()),
        2.. if needs_one_port => {
            Err("piko/port: must select one of the Service's ports for these annotations".into())
        }
        _ => ports.into_iter().map(|port| listener(object, spec, port, labels.clone())).collect(),
    }
}

fn listener(
    object: &Object,
    spec: &ServiceSpec,
    port: &ServicePort,
    mut labels: Labels,
) -> Result<Discovered, String> {
    let (number, transport) = (port.port, port.protocol.as_deref().unwrap_or("TCP").to_ascii_lowercase());
    labels.set_default("protocol", &transport);
    if transport == "sctp" || (transport == "udp") != (labels.get("protocol") == Some("udp")) {
        return Err(format!(
            "port {number} is {transport}, which the listener cannot serve; select another with piko/port"
        ));
    }
    if !labels.is_http() && labels.get("hosts").is_none() {
        labels.set_default("remote_port", &number.to_string());
    }
    let name =
        if labels.is_http() { object.name.clone() } else { format!("{transport}-{number}.{}", object.name) };
    let config = labels.listener(&object.endpoint(&labels, &name)?, &addr(spec, port, &labels)?)?;
    let found = Discovered::new(object.to_string(), config);
    // Validated here, so that an invalid Service claims nothing new.
    found.resolve(&AgentConfig::default())?;
    Ok(found)
}

/// A port's address at the cluster IP, behind which kube-proxy balances the ready pods.
pub(super) fn addr(spec: &ServiceSpec, port: &ServicePort, labels: &Labels) -> Result<String, String> {
    let ip = spec.cluster_ip.as_ref().and_then(|ip| ip.parse().ok());
    let ip = ip.ok_or("has no cluster IP; headless and ExternalName Services are not supported")?;
    let number = u16::try_from(port.port).map_err(|_| "has an invalid port")?;
    let mut labels = labels.clone();
    match port.app_protocol.as_deref().filter(|_| labels.is_http()) {
        Some("kubernetes.io/h2c") => labels.set_default("scheme", "h2c"),
        Some("https" | "kubernetes.io/wss") => labels.set_default("scheme", "https"),
        _ => {}
    }
    labels.addr(SocketAddr::new(ip, number))
}
