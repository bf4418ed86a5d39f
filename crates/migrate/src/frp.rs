//! `frpc.toml` (<https://gofrp.org>, version 0.52 and later).

use std::cmp::Reverse;
use std::collections::HashSet;

use piko_config::{scalar_text, switch};
use piko_units::ByteSize;
use serde_yaml::Value;

use crate::agent::{Agent, clip, host_port, is_ip};
use crate::frp_ini;
use crate::frp_plugin::{self, Backend};
use crate::headers::Headers;
use crate::names::{host_endpoint, lowercase};
use crate::paths::{self, PathRule, ROOT, Sites, Target, WHOLE_SEGMENTS};
use crate::section::{self, Harmless, NO_EQUIVALENT, Section, TCP_ONLY, USE_TOKEN};
use crate::service::Service;

/// Below `transport`; in INI files beside the other keys.
const PROXY_PROTOCOL: &str = "proxyProtocolVersion";

/// Settings of the client. They concern its connection to frps, not who reaches a service.
const CLIENT: [Harmless; 8] = [
    (
        "user",
        "does not prefix names here, so agents with the same endpoint share it; only different hosts and fixed ports stay apart",
    ),
    ("auth token auth_token privilege_* authenticat* oidc_*", USE_TOKEN),
    ("log log_* disable_log_color", "is `log` here"),
    ("visitors", "are `piko forward tcp PORT NAME` here"),
    ("includes", "these files are not translated; migrate each of them, and list the results in `include`"),
    ("transport protocol http_proxy tls_* disable_custom_tls_first_byte", "see `connect` and `connect.tls`"),
    ("webServer admin_* assets_dir pprof_enable", "see `server` and `inspect`"),
    (
        "clientID dnsServer featureGates metadatas natHoleStunServer store udpPacketSize version \
         virtualNet connect_server_local_ip dial_server_* dns_server heartbeat_* meta_* \
         nat_hole_stun_server pool_count quic_* tcp_mux* udp_packet_size",
        NO_EQUIVALENT,
    ),
];

const PROXY: [Harmless; 5] = [
    ("healthCheck health_check_*", "is `health` of a listener here"),
    ("loadBalancer group group_key", "agents with the same endpoint share its requests"),
    ("useEncryption use_encryption", "an https `connect.url` encrypts the whole tunnel"),
    (PROXY_PROTOCOL, TCP_ONLY),
    (
        "annotations metadatas meta_* useCompression use_compression bandwidthLimit* bandwidth_limit*",
        NO_EQUIVALENT,
    ),
];

pub(crate) fn translate(root: &Value, agent: &mut Agent) {
    let client = Section::new(root, "");
    let server = client.text("serverAddr").unwrap_or_else(|| "localhost".into());
    let scheme = if is_encrypted(root) { "https" } else { "http" };
    if scheme == "https" {
        agent.note(
            "transport.tls: the tunnel stays encrypted, so the nodes need a certificate; see `upstream.tls`",
        );
    }
    agent.url = Some(format!("{scheme}://{}", host_port(&server, "8001")));
    client.ignore(&["serverPort"]);
    agent.waits_for_nodes =
        client.flag("loginFailExit").or_else(|| client.flag("login_fail_exit")) == Some(false);
    let started: HashSet<String> = client.texts("start").into_iter().collect();
    let mut sites = Sites::default();
    let mut tls_hosts = HashSet::new();
    for (index, proxy) in client.list("proxies").iter().enumerate() {
        let proxy = Section::item(proxy, "proxies", index, "name");
        translate_proxy(&proxy, &started, &mut sites, &mut tls_hosts, agent);
    }
    for (host, rules) in sites.into_hosts() {
        for service in services(rules, agent) {
            if tls_hosts.contains(&lowercase(&host)) {
                agent.note(format!("{}: a host has one endpoint, and its https proxy keeps it", clip(&host)));
                agent.listen_without_host(&host, &service);
            } else {
                agent.listen_on_host(&host, &service);
            }
        }
    }
    client.finish(agent, &CLIENT);
}

/// Whether frp encrypts the tunnel, as it does by default since 0.50. The new one must not be in clear text then.
fn is_encrypted(root: &Value) -> bool {
    let flag = |value: &Value| switch(&scalar_text(value)?);
    let is_on = |value: &Value| flag(value) == Some(true);
    let encrypts =
        |proxy: &Value| is_on(&proxy["transport"]["useEncryption"]) || is_on(&proxy["use_encryption"]);
    let transport = &root["transport"];
    let tls = &root["transport"]["tls"];
    let files =
        [&tls["certFile"], &tls["trustedCaFile"], &root["tls_cert_file"], &root["tls_trusted_ca_file"]];
    flag(&tls["enable"]).or(flag(&root["tls_enable"])) != Some(false)
        || files.iter().any(|file| file.is_string())
        || [&transport["protocol"], &root["protocol"]].iter().any(|name| *name == "wss" || *name == "quic")
        || root["proxies"].as_sequence().into_iter().flatten().any(encrypts)
}

fn translate_proxy(
    proxy: &Section,
    started: &HashSet<String>,
    sites: &mut Sites,
    tls_hosts: &mut HashSet<String>,
    agent: &mut Agent,
) {
    let name = proxy.text("name").unwrap_or_default();
    let is_started = |name: &str| started.is_empty() || started.contains(name);
    let range = name.strip_prefix("range:");
    let skip =
        |agent: &mut Agent, why: &str| agent.note(format!("{}: is not published: {why}", proxy.name()));
    if proxy.flag("enabled") == Some(false) {
        return skip(agent, "it is disabled");
    }
    if range.is_none() && !is_started(&name) {
        return skip(agent, "`start` does not list it");
    }
    if proxy.text("role").as_deref() == Some("visitor") {
        return skip(agent, "a visitor is `piko forward tcp PORT NAME` here");
    }
    let kind = proxy.text("type").unwrap_or_else(|| "tcp".into());
    let is_site = matches!(kind.as_str(), "http" | "https");
    let domains = if is_site { proxy.texts("customDomains") } else { Vec::new() };
    let subdomain = if is_site { proxy.text("subdomain") } else { None };
    if !is_site {
        for key in ["customDomains", "subdomain"].into_iter().filter(|key| proxy.has(key)) {
            proxy.ignore(&[key]);
            agent.note(format!("{}: selects only proxies of type http and https", proxy.key(key)));
        }
    }
    let hosts: Vec<String> = domains.iter().chain(&subdomain).cloned().collect();
    let mut headers = Headers::default();
    let backend = match frp_plugin::backend(proxy, &mut headers, agent) {
        Ok(backend) => backend,
        Err(why) => {
            if kind == "http" {
                for host in &hosts {
                    agent.drop_route(host, proxy.name());
                }
            }
            return skip(agent, &why);
        }
    };
    let transport = proxy.section("transport");
    let limit =
        transport.take("bandwidthLimit", bandwidth).or_else(|| proxy.take("bandwidth_limit", bandwidth));
    let proxy_protocol = || transport.text(PROXY_PROTOCOL).or_else(|| proxy.text(PROXY_PROTOCOL));
    let http = |service: Service, agent: &mut Agent| {
        let login = frp_plugin::basic_auth(proxy);
        let host = proxy.text("hostHeaderRewrite");
        if login.is_some() && service.has("basic_auth") {
            agent.protection(proxy.name(), "has two basic-auth checks, and a listener has one");
        }
        frp_plugin::header_rules(proxy, &mut headers);
        let host = if service.has("host_header") { None } else { host };
        let service = service.with("host_header", host).with("basic_auth", login);
        let service = headers.apply(service, agent).with_node_key("bandwidth", limit.clone());
        publish_http(proxy, &name, &hosts, &service, sites, agent);
    };
    match (kind.as_str(), backend) {
        ("tcp" | "udp", Backend::Stream(addr)) => {
            let remote = proxy.text("remotePort");
            let version = (kind == "tcp").then(proxy_protocol).flatten();
            let service = |addr: String, remote: Option<&str>| {
                let service = if kind == "tcp" { Service::tcp(addr) } else { Service::udp(addr) };
                service
                    .with_remote_port(remote)
                    .with("proxy_protocol", version.clone())
                    .with_node_key("bandwidth", limit.clone())
            };
            match range {
                _ if kind == "udp" && remote.is_none() => {
                    return skip(agent, "it has no remotePort; set one, or 0 for any port");
                }
                None => agent.listen(&name, &service(addr, remote.as_deref())),
                Some(name) => {
                    let (host, ports) = addr.rsplit_once(':').unwrap_or_default();
                    let Some(pairs) = frp_ini::port_pairs(ports, remote.as_deref()) else {
                        return skip(agent, "its ports are not lists of equal length, like 6000-6002,6010");
                    };
                    let mut is_left_out = false;
                    // frp makes a proxy of each port and numbers them.
                    for (number, (port, remote)) in pairs.iter().enumerate() {
                        let name = format!("{}_{number}", clip(name));
                        let remote = remote.map(|port| port.to_string());
                        match is_started(&name) {
                            _ if agent.is_full() => break,
                            true => {
                                agent.listen(&name, &service(format!("{host}:{port}"), remote.as_deref()))
                            }
                            false => is_left_out = true,
                        }
                    }
                    if is_left_out {
                        agent.note(format!(
                            "{}: only the ports that `start` lists are published",
                            proxy.name()
                        ));
                    }
                }
            }
        }
        // frp routes by SNI, and leaves TLS to the service or the plugin.
        ("https", ref backend @ (Backend::Stream(ref addr) | Backend::Decrypted(ref addr))) => {
            let mode = if matches!(backend, Backend::Stream(_)) { "passthrough" } else { "terminate" };
            let hosts: Vec<String> = domains.iter().map(|host| lowercase(host)).collect();
            if hosts.is_empty() {
                return skip(agent, "TLS passthrough needs whole host names; list them in customDomains");
            }
            if subdomain.is_some() {
                agent.note(format!(
                    "{}: add the whole name to `hosts` in the snippet",
                    proxy.key("subdomain")
                ));
            }
            tls_hosts.extend(hosts.iter().cloned());
            let name = format!("{}-tls", host_endpoint(&hosts[0]));
            let service = Service::tcp(addr)
                .with("proxy_protocol", proxy_protocol())
                .with_node_key("hosts", Some(hosts))
                .with_node_key("tls", Some(mode))
                .with_node_key("bandwidth", limit.clone());
            agent.listen(&name, &service);
        }
        ("http", Backend::Stream(addr)) => http(Service::http(addr), agent),
        ("http" | "https" | "tcp", Backend::Http(service)) => {
            if kind == "tcp" {
                agent.note(format!(
                    "{}: is an HTTP endpoint here, which has a host name in place of port {}",
                    proxy.name(),
                    clip(&proxy.text("remotePort").unwrap_or_else(|| "0".into()))
                ));
            }
            http(service, agent);
        }
        ("stcp" | "xtcp" | "sudp", _) => {
            let hint = "write a listener of protocol tcp or udp, and `piko forward` for its visitors; \
                        a password replaces secretKey, as in \"Private access\" in docs/guides/tcp.md";
            return skip(agent, hint);
        }
        ("http" | "tcp" | "udp", _) => {
            for host in &hosts {
                agent.drop_route(host, proxy.name());
            }
            return skip(agent, "its plugin has no equivalent for this type");
        }
        (other, _) => {
            return skip(agent, &format!("type {other:?} has no equivalent; use http, https, tcp or udp"));
        }
    }
    proxy.ignore(&["remotePort"]);
    transport.finish(agent, &PROXY);
    proxy.finish(agent, &PROXY);
}

fn publish_http(
    proxy: &Section,
    name: &str,
    hosts: &[String],
    service: &Service,
    sites: &mut Sites,
    agent: &mut Agent,
) {
    let locations = proxy.take("locations", |value| {
        section::texts(value)?.iter().map(|prefix| paths::route_path(prefix)).collect::<Option<Vec<_>>>()
    });
    let locations = locations.filter(|all| !all.is_empty()).unwrap_or_else(|| vec![ROOT.to_owned()]);
    if locations.iter().all(|path| path != ROOT) {
        agent.note(format!("{}: {WHOLE_SEGMENTS}", proxy.key("locations")));
    }
    let rule = |path: &String| PathRule {
        source: proxy.key("locations"),
        path: path.clone(),
        target: Target::Service(service.clone()),
    };
    for address in hosts.iter().filter(|host| is_ip(host)) {
        agent.note_address(address);
    }
    if (hosts.is_empty() || hosts.iter().any(|host| is_ip(host)))
        && agent.reserve(service.size().saturating_mul(locations.len()))
    {
        for service in services(locations.iter().map(rule).collect(), agent) {
            agent.listen(name, &service);
        }
    }
    for host in hosts.iter().filter(|host| !is_ip(host)) {
        for path in &locations {
            if agent.is_full() {
                return;
            }
            sites.add(host, rule(path), agent);
        }
    }
}

/// The listeners for the proxies of one host. There are several only if each claims the whole host.
fn services(mut rules: Vec<PathRule>, agent: &mut Agent) -> Vec<Service> {
    if rules.iter().all(|rule| rule.path == ROOT) {
        return rules.iter().filter_map(|rule| rule.target.service().cloned()).collect();
    }
    // frp picks the longest prefix.
    rules.sort_by_key(|rule| Reverse(rule.path.len()));
    paths::combine(rules, agent).into_iter().collect()
}

/// A limit such as `1.5MB`, as a size. frp's units are powers of 1024.
fn bandwidth(value: &Value) -> Option<String> {
    let text = value.as_str()?.trim();
    let (number, scale) = match text.strip_suffix("MB") {
        Some(number) => (number, 1024.0),
        None => (text.strip_suffix("KB")?, 1.0),
    };
    let kib = (number.parse::<f64>().ok()? * scale) as u32;
    (kib > 0).then(|| ByteSize(u64::from(kib) << 10).to_string())
}
