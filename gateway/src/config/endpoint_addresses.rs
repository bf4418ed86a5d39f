//! Validation of the custom domains and public ports in `proxy.endpoints`.

use std::collections::HashMap;

use piko_units::Invalid;
use piko_wire::EndpointKey;

use super::hosts::{parent_domains, parse_host};
use super::proxy::ProxyConfig;
use piko_policy::config::EndpointConfig;
use piko_policy::normal_domain;

/// A port of the node itself: its key, its number, and whether it also uses UDP.
pub(super) type NodePort = (&'static str, u16, bool);

pub(super) fn validate(proxy: &ProxyConfig, node_ports: &[NodePort]) -> Result<(), Invalid> {
    let (mut hosts, mut ports) = (HashMap::new(), HashMap::new());
    for (name, endpoint) in &proxy.endpoints {
        let invalid =
            |key: &str, message: String| Invalid::new(format!("proxy.endpoints.{name}.{key}"), message);
        let Some(first) = first_key(endpoint) else { continue };
        let exact = name.parse::<EndpointKey>().ok().filter(|key| !key.endpoint.is_wildcard());
        let Some(exact) = exact else {
            return Err(invalid(first, "needs the name of one endpoint, not a pattern".into()));
        };
        for (i, host) in endpoint.hosts.iter().enumerate() {
            let key = format!("hosts[{i}]");
            let host = parse_host(host).map_err(|message| invalid(&key, message))?;
            check_owner(proxy, &exact, &host).map_err(|message| invalid(&key, message))?;
            if let Some(other) = hosts.insert(host.clone(), name) {
                return Err(invalid(&key, format!("{host} is already a host of proxy.endpoints.{other}")));
            }
        }
        if endpoint.udp && endpoint.tls.is_some() {
            return Err(invalid("tls", "does not apply to UDP; remove tls or udp".into()));
        }
        if endpoint.tls == Some(super::TlsMode::Terminate) && !proxy.has_tls() {
            return Err(invalid(
                "tls",
                "terminate needs a certificate; set proxy.tls, proxy.certificates or proxy.acme".into(),
            ));
        }
        let port = match endpoint.port {
            None if endpoint.udp => return Err(invalid("udp", "needs port".into())),
            None => continue,
            Some(0) => return Err(invalid("port", "must be from 1 to 65535".into())),
            Some(port) => port,
        };
        let own = node_ports.iter().find(|(_, number, udp)| *number == port && (*udp || !endpoint.udp));
        // On an address of its own, the number is free.
        if let Some((key, ..)) = own.filter(|_| proxy.ports.bind_ip.is_empty()) {
            return Err(invalid("port", format!("{port} is the port of {key}; choose another")));
        }
        if let Some(other) = ports.insert((port, endpoint.udp), name) {
            return Err(invalid("port", format!("{port} is already the port of proxy.endpoints.{other}")));
        }
    }
    Ok(())
}

fn first_key(endpoint: &EndpointConfig) -> Option<&'static str> {
    let keys = [
        ("hosts", !endpoint.hosts.is_empty()),
        ("tls", endpoint.tls.is_some()),
        ("port", endpoint.port.is_some()),
        ("udp", endpoint.udp),
    ];
    keys.into_iter().find(|(_, is_set)| *is_set).map(|(key, _)| key)
}

fn check_owner(proxy: &ProxyConfig, endpoint: &EndpointKey, host: &str) -> Result<(), String> {
    if host == normal_domain(&proxy.agent_host) {
        return Err(format!("{host} is proxy.agent_host; choose another name"));
    }
    let owner = std::iter::once(host).chain(parent_domains(host)).find_map(|domain| {
        proxy.tenants().find(|(_, tenant)| tenant.domains.iter().any(|own| normal_domain(own) == domain))
    });
    match owner {
        Some((id, _)) if endpoint.tenant.as_ref() != Some(&id) => {
            Err(format!("{host} belongs to proxy.tenants.{id}.domains; use an endpoint of that tenant"))
        }
        _ => Ok(()),
    }
}
