//! The addresses behind a Service's port: its ready pods, or else its cluster IP.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt as _;
use piko_agent::discovery::{Addressing, Discovered, Labels};

use super::types::{Cluster, Health, Object};

/// Maximum pods of a port that get requests. Each has a connection pool.
const MAX_REPLICAS: usize = 1_000;

/// The listener of `object` for a port. Its `addr` stays the same while pods come and go.
pub(super) fn listener(
    cluster: &Cluster,
    object: &mut Object,
    (service, port): (&Service, &ServicePort),
    (endpoint, labels): (&str, &Labels),
) -> Result<Discovered, String> {
    let spec = service.spec.as_ref().filter(|spec| spec.type_.as_deref() != Some("ExternalName"));
    let spec = spec.ok_or("is an ExternalName Service, which is not supported")?;
    let number = u16::try_from(port.port).map_err(|_| "has an invalid port")?;
    let cluster_ip = spec.cluster_ip.as_ref().and_then(|ip| ip.parse::<IpAddr>().ok());
    let socket = SocketAddr::new(cluster_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), number);
    let mut labels = labels.clone();
    if labels.is_http() {
        match port.app_protocol.as_deref() {
            Some("kubernetes.io/h2c") => labels.set_default("scheme", "h2c"),
            Some("https" | "kubernetes.io/wss") => labels.set_default("scheme", "https"),
            _ => {}
        }
    }
    let mut addr = labels.addr(socket)?;
    if cluster_ip.is_none() {
        addr = addr
            .replace(&socket.ip().to_string(), &format!("{}.{}.svc", service.name_any(), object.namespace));
    }
    let mut found = Discovered::new(object.to_string(), labels.listener(endpoint, &addr)?);
    found.replicas = vec![socket];

    let health = cluster.slice_health(&object.namespace);
    let slices = cluster.slices.get(&(object.namespace.clone(), service.name_any()));
    let needs_kube_proxy = spec.session_affinity.as_deref() == Some("ClientIP")
        || spec.internal_traffic_policy.as_deref() == Some("Local");
    if cluster_ip.is_some() && (health != Health::Current || slices.is_none() || needs_kube_proxy) {
        found.addressing = Addressing::Virtual;
        return Ok(found);
    }
    let is_ipv6 = spec.ip_families.iter().flatten().next().is_some_and(|family| family == "IPv6");
    let reason = match slices.map(|slices| pods(slices, port, is_ipv6)).filter(|pods| !pods.is_empty()) {
        _ if health > Health::Failing => {
            "is headless, and the agent cannot list and watch its EndpointSlices"
        }
        None => "has no ready pods",
        Some(pods) => {
            found.replicas = pods;
            return Ok(found);
        }
    };
    object.problems.push(format!("Service {}: {reason}", service.name_any()));
    found.addressing = Addressing::Unready;
    Ok(found)
}

/// The ready pods, in one address family. Without any, as in kube-proxy, those that still serve while they terminate.
fn pods(slices: &[Arc<EndpointSlice>], port: &ServicePort, prefers_ipv6: bool) -> Vec<SocketAddr> {
    let mut ranked = Vec::new();
    // The API server keeps loopback and link-local addresses only out of these types.
    for slice in slices.iter().filter(|slice| matches!(slice.address_type.as_str(), "IPv4" | "IPv6")) {
        let name = port.name.as_deref().unwrap_or_default();
        let target = slice.ports.iter().flatten().find(|own| own.name.as_deref().unwrap_or_default() == name);
        let Some(number) = target.and_then(|target| u16::try_from(target.port?).ok()) else { continue };
        for endpoint in &slice.endpoints {
            let Some(Ok(ip)) = endpoint.addresses.first().map(|ip| ip.parse::<IpAddr>()) else { continue };
            let state = endpoint.conditions.clone().unwrap_or_default();
            let is_ready = state.ready.unwrap_or(true);
            if is_ready || (state.serving == Some(true) && state.terminating == Some(true)) {
                ranked.push(((!is_ready, ip.is_ipv6() != prefers_ipv6), SocketAddr::new(ip, number)));
            }
        }
    }
    ranked.sort_unstable();
    ranked.dedup();
    let best = ranked.iter().take_while(|(rank, _)| *rank == ranked[0].0);
    best.map(|(_, addr)| *addr).take(MAX_REPLICAS).collect()
}
