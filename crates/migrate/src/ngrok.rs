//! `ngrok.yml` (<https://ngrok.com/docs/agent/config>, versions 2 and 3).

use serde_yaml::{Mapping, Value};

use crate::agent::{Agent, clip};
use crate::ngrok_policy::{Policy, basic_auth, internal_endpoint};
use crate::section::{self, Harmless, NO_EQUIVALENT, Section, TCP_ONLY, USE_TOKEN};
use crate::service::Service;

/// Settings of the agent. They concern its connection to ngrok, not who reaches a service.
const AGENT: [Harmless; 8] = [
    ("authtoken api_key", USE_TOKEN),
    ("connect_timeout", "is `connect.timeout` here"),
    ("inspect_db_size", "is `inspect.memory` here"),
    ("log log_format log_level", "see `log`"),
    ("proxy_url http_proxy socks5_proxy", "is `connect.proxy_url` here"),
    ("root_cas connect_cas trust_host_root_certs", "see `connect.tls.root_cas`"),
    ("web_addr web_allow_hosts", "see `inspect.bind_addr`"),
    (
        "connect_interface connect_url console_ui* crl_noverify description dns_resolver_ips heartbeat_* metadata \
         region remote_management server_addr update*",
        NO_EQUIVALENT,
    ),
];

const ENDPOINT: [Harmless; 4] = [
    ("schemes bind_tls", "the nodes decide between HTTP and HTTPS, with `proxy.tls`"),
    ("proxy_proto proxy_protocol", TCP_ONLY),
    ("pooling_enabled", "agents with the same endpoint share its requests"),
    ("circuit_breaker compression websocket_tcp_converter", NO_EQUIVALENT),
];

pub(crate) fn translate(root: &Value, agent: &mut Agent) {
    let file = Section::new(root, "");
    file.ignore(&["version"]);
    file.section("agent").finish(agent, &AGENT);
    for (name, tunnel) in file.take("tunnels", Value::as_mapping).into_iter().flatten() {
        let name = name.as_str().unwrap_or_default();
        translate_tunnel(name, &Section::new(tunnel, format!("tunnels.{}.", clip(name))), agent);
    }
    for (index, endpoint) in file.list("endpoints").iter().enumerate() {
        translate_endpoint(&Section::item(endpoint, "endpoints", index, "name"), agent);
    }
    file.finish(agent, &AGENT);
}

fn translate_tunnel(name: &str, tunnel: &Section, agent: &mut Agent) {
    let Some(addr) = address(tunnel, "addr", agent) else { return };
    let host = ["domain", "hostname", "subdomain"].into_iter().find_map(|key| tunnel.text(key));
    let service = match tunnel.text("proto").as_deref() {
        None | Some("http" | "https") => {
            let host_header = tunnel.text("host_header").filter(|host| host != "preserve");
            // Version 1 has a single login, as `auth`.
            let logins = tunnel.texts("basic_auth").into_iter().chain(tunnel.text("auth")).collect();
            http_service(addr, tunnel, "app_protocol", agent)
                .with(
                    "host_header",
                    host_header.map(|host| if host == "rewrite" { "service".into() } else { host }),
                )
                .with("basic_auth", basic_auth(logins))
        }
        Some("tcp") => tcp_service(&addr, tunnel, "proxy_proto"),
        Some(other) => return unsupported(tunnel, other, agent),
    };
    let remote_addr = tunnel.text("remote_addr").unwrap_or_default();
    publish(tunnel, name, host.as_deref().unwrap_or_default(), &remote_addr, service, agent);
    tunnel.ignore(&["inspect", "description", "metadata"]);
    tunnel.finish(agent, &ENDPOINT);
}

fn translate_endpoint(endpoint: &Section, agent: &mut Agent) {
    let url = endpoint.text("url").unwrap_or_default();
    let (scheme, rest) = url.split_once("://").unwrap_or(("https", &url));
    let host = rest.split([':', '/']).next().unwrap_or_default();
    let upstream = endpoint.section("upstream");
    let Some(addr) = address(&upstream, "url", agent) else { return };
    let name = endpoint.text("name").unwrap_or_else(|| "default".into());
    let service = match scheme.to_ascii_lowercase().as_str() {
        "tcp" => tcp_service(&addr, &upstream, "proxy_protocol"),
        "http" | "https" => http_service(addr, &upstream, "protocol", agent),
        other => return unsupported(endpoint, other, agent),
    };
    // The host of a public TCP address is ngrok's own.
    let host = if service.has("protocol") && !is_internal(host) { "" } else { host };
    publish(endpoint, &name, host, rest, service, agent);
    endpoint.ignore(&["description", "metadata"]);
    upstream.finish(agent, &ENDPOINT);
    endpoint.finish(agent, &ENDPOINT);
}

fn address(section: &Section, key: &'static str, agent: &mut Agent) -> Option<String> {
    let addr = section.text(key);
    if addr.is_none() {
        agent.note(format!("{}: is not published: it has no address", section.name()));
    }
    addr
}

fn unsupported(section: &Section, protocol: &str, agent: &mut Agent) {
    let name = section.name();
    agent.note(format!("{name}: is not published: {protocol:?} has no equivalent; use http or tcp"));
}

/// Publishes a service with its access rules, under its host or, if that is empty, its name. A public TCP service
/// keeps the port of `remote_addr`.
fn publish(
    section: &Section,
    name: &str,
    host: &str,
    remote_addr: &str,
    service: Service,
    agent: &mut Agent,
) {
    let mut service = Policy::of(section, agent).apply(section.name(), service, agent);
    // Any other binding, such as `kubernetes`, is left over as a protection.
    let binding = section.take("bindings", |all| {
        let all = section::texts(all)?;
        ["public", "internal"].into_iter().find(|known| all.iter().any(|one| one.as_str() == *known))
    });
    let is_hidden = is_internal(host) || binding == Some("internal");
    let is_public = !is_hidden && (binding.is_some() || !section.has("bindings"));
    if is_hidden {
        agent.node_protection(section.name(), "is an internal endpoint");
        service = service.with_node_key("internal", Some(true));
    }
    if is_public && service.has("protocol") {
        service = service
            .with_remote_port(remote_addr.rsplit_once(':').map(|(_, port)| port.trim_end_matches('/')));
    }
    match internal_endpoint(host) {
        Some(endpoint) => agent.listen(&endpoint, &service),
        None if host.is_empty() => agent.listen(name, &service),
        None if is_public && !belongs_to_ngrok(host) => agent.listen_on_host(host, &service),
        None if host.contains('.') && !belongs_to_ngrok(host) => agent.listen_without_host(host, &service),
        None => agent.listen_on_label(host, &service),
    }
}

/// Whether a host is below a domain such as `ngrok.app` or `ngrok-free.dev`.
fn belongs_to_ngrok(host: &str) -> bool {
    let host = host.to_ascii_lowercase();
    matches!(host.trim_end_matches('.').rsplit('.').nth(1), Some("ngrok" | "ngrok-free"))
}

fn is_internal(host: &str) -> bool {
    host.trim_end_matches('.').to_ascii_lowercase().ends_with(".internal")
}

fn http_service(addr: String, section: &Section, protocol_key: &'static str, agent: &mut Agent) -> Service {
    let is_http2 = section.text(protocol_key).is_some_and(|protocol| protocol == "http2");
    let (scheme, authority) = match addr.split_once("://") {
        Some((scheme, rest)) => (scheme.to_ascii_lowercase(), rest.to_owned()),
        None => {
            let authority = match addr.trim_start_matches(':').parse::<u16>() {
                Ok(port) => format!("localhost:{port}"),
                Err(_) => addr.clone(),
            };
            // ngrok infers TLS from the port.
            (if authority.ends_with(":443") { "https" } else { "http" }.to_owned(), authority)
        }
    };
    match scheme.as_str() {
        "https" => Service::http(format!("https://{authority}")).with("tls", tls(&authority, section, agent)),
        "http" if is_http2 => Service::http(format!("h2c://{authority}")),
        // A bare host needs its scheme here.
        "http" if !authority.contains(':') => Service::http(format!("http://{authority}")),
        _ => Service::http(addr),
    }
}

fn tls(authority: &str, section: &Section, agent: &mut Agent) -> Option<Mapping> {
    let verifies = section.flag("upstream_tls_verify") == Some(true);
    if let Some(roots) = section.text("upstream_tls_verify_cas") {
        return Some(Mapping::from_iter([("root_cas".into(), roots.into())]));
    }
    if verifies {
        return None;
    }
    agent.unverified_tls(section.name(), "ngrok", authority)
}

fn tcp_service(addr: &str, section: &Section, proxy_protocol_key: &'static str) -> Service {
    // ngrok writes the version as a number; 0 is none.
    let version = section.text(proxy_protocol_key).filter(|version| version != "0");
    let version = version.map(|version| format!("v{}", version.trim_start_matches('v')));
    Service::tcp(addr.strip_prefix("tcp://").unwrap_or(addr)).with("proxy_protocol", version)
}
