//! `frps.toml` and `frps.ini`, translated to a node's configuration.

use piko_config::scalar_text;
use serde_yaml::{Mapping, Value};

use crate::agent::{Agent, host_port};
use crate::section::{Harmless, NO_EQUIVALENT, Section};

/// The default of an agent's `timeout`, which also limits a response.
const AGENT_TIMEOUT_S: u64 = 600;

/// Settings that do not restrict access.
const SERVER: [Harmless; 5] = [
    ("log log_* disable_log_color", "is `log` here"),
    ("custom404Page custom_404_page", "is `proxy.error_pages` here"),
    ("enablePrometheus enable_prometheus", "the admin port always serves /metrics"),
    ("authenticate_*", "a token authenticates the whole tunnel"),
    (
        "assetsDir assets_dir detailedErrorsToClient detailed_errors_to_client heartbeat* kcpBindPort kcp_bind_port \
         bind_udp_port maxPoolCount max_pool_count nathole* nat_hole_* pprofEnable pprof_enable quic* sshTunnelGateway \
         tcpKeepalive tcp_keepalive tcpMux* tcp_mux* tcpmux* udpPacketSize udp_packet_size userConnTimeout \
         user_conn_timeout version",
        NO_EQUIVALENT,
    ),
];

/// Returns the node's file. `report` collects what was not translated.
pub(crate) fn translate(root: &Value, report: &mut Agent) -> Value {
    let file = Section::new(root, "");
    let mut node = Value::from(Mapping::new());
    addresses(&file, &mut node, report);
    // As in frps, clients cannot reach a TCP proxy by name. The file names no load balancer, so none is trusted.
    node["proxy"]["anonymous_forward"] = false.into();
    node["proxy"]["trusted_proxies"] = Value::Sequence(Vec::new());
    if let Some(domain) = either(&file, "subDomainHost", "subdomain_host") {
        node["proxy"]["domains"] = vec![domain].into();
    }
    // frp takes 0 for its default.
    if let Some(seconds) =
        either(&file, "vhostHTTPTimeout", "vhost_http_timeout").filter(|seconds| seconds != "0")
    {
        node["proxy"]["timeout"] = format!("{seconds}s").into();
        if seconds.parse().is_ok_and(|seconds: u64| seconds > AGENT_TIMEOUT_S) {
            report.note("vhostHTTPTimeout: is longer than the agents' default, so raise their `timeout` too");
        }
    }
    allowed_ports(&file, &mut node, report);
    if either(&file, "maxPortsPerClient", "max_ports_per_client").is_some_and(|limit| limit != "0") {
        report
            .guard("maxPortsPerClient", "is not translated; list each agent's ports in its token (--ports)");
    }
    authentication(&file, report);
    tls(&file, &mut node, report);
    dashboard(&file, &mut node, report);
    file.finish(report, &SERVER);
    node
}

/// A key by its current name, or by its name in INI files.
fn either(section: &Section, key: &'static str, old: &'static str) -> Option<String> {
    section.text(key).or_else(|| section.text(old))
}

fn addresses(file: &Section, node: &mut Value, report: &mut Agent) {
    let port = |key: &'static str, old: &'static str| either(file, key, old).filter(|port| port != "0");
    let ip = either(file, "bindAddr", "bind_addr").unwrap_or_default();
    let proxy_ip = either(file, "proxyBindAddr", "proxy_bind_addr").unwrap_or_else(|| ip.clone());
    let http = port("vhostHTTPPort", "vhost_http_port");
    let https = port("vhostHTTPSPort", "vhost_https_port");
    let mut upstream = port("bindPort", "bind_port").unwrap_or_else(|| "7000".into());
    if http.iter().chain(&https).any(|port| *port == upstream) {
        report.note("bindPort: agents share the proxy's TLS port only with `proxy.agent_host`");
        upstream = "8001".into();
    }
    report.note(format!("bindPort: use port {upstream} in `connect.url` of the agents"));
    node["upstream"]["bind_addr"] = host_port(&ip, &upstream).into();
    match (http, https) {
        (None, None) => {
            report.note(
                "vhostHTTPPort: is not set, so the proxy port listens on loopback; see `proxy.bind_addr`",
            );
            node["proxy"]["bind_addr"] = "127.0.0.1:8000".into();
            node["proxy"]["ports"]["bind_ip"] =
                if proxy_ip.is_empty() { "0.0.0.0" } else { &proxy_ip }.into();
        }
        (Some(http), Some(https)) if http != https => {
            report.error(
                "vhostHTTPPort: a node has one proxy port, so HTTP is redirected to vhostHTTPSPort, which then needs \
                 certificates; set `proxy.acme.email` or `proxy.tls`",
            );
            node["proxy"]["bind_addr"] = host_port(&proxy_ip, &https).into();
            node["proxy"]["redirect_bind_addr"] = host_port(&proxy_ip, &http).into();
        }
        // TLS passthrough needs no certificate.
        (http, Some(https)) => {
            if http.is_none() {
                report.note(
                    "vhostHTTPSPort: passes TLS through by server name, and also serves HTTP endpoints",
                );
            }
            node["proxy"]["bind_addr"] = host_port(&proxy_ip, &https).into();
        }
        (Some(http), None) => node["proxy"]["bind_addr"] = host_port(&proxy_ip, &http).into(),
    }
}

/// A node has one range. Of several, the widest is kept, which allows no port that frp refused.
fn allowed_ports(file: &Section, node: &mut Value, report: &mut Agent) {
    let ranges = file.take("allowPorts", ranges).or_else(|| file.take("allow_ports", ranges));
    let ranges = ranges.unwrap_or_default();
    let range = match ranges.iter().max_by_key(|(first, last)| last.saturating_sub(*first)) {
        Some((first, last)) => format!("{first}-{last}"),
        // It is malformed, and reported with the other keys that are left over.
        None if file.has("allowPorts") || file.has("allow_ports") => return,
        None => "1024-65535".to_owned(),
    };
    if ranges.len() != 1 {
        report.note(format!("allowPorts: agents may request {range}; set other ports in `proxy.endpoints`"));
    }
    node["proxy"]["ports"]["range"] = range.into();
}

/// `[{start: 2000, end: 3000}, {single: 3001}]`, or `2000-3000,3001` in INI files.
fn ranges(value: &Value) -> Option<Vec<(u16, u16)>> {
    let port = |value: &Value| scalar_text(value)?.parse::<u16>().ok();
    let item = |item: &Value| match item.get("single") {
        Some(single) => port(single).zip(port(single)),
        None => port(&item["start"]).zip(port(&item["end"])),
    };
    let part = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        first.trim().parse::<u16>().ok().zip(last.trim().parse::<u16>().ok())
    };
    match value.as_sequence() {
        Some(items) => items.iter().map(item).collect(),
        None => scalar_text(value)?.split(',').map(part).collect(),
    }
}

/// Every client knows frp's token, so it must not become the key that signs tokens.
fn authentication(file: &Section, report: &mut Agent) {
    let keys = ["auth", "token", "privilege_token", "authentication_method"];
    file.ignore(&keys);
    if let Some(key) = keys.into_iter().find(|key| file.has(key)) {
        report.guard(
            key,
            "is not translated; set `upstream.auth`, and give each agent a token (`piko token new`)",
        );
    }
}

fn tls(file: &Section, node: &mut Value, report: &mut Agent) {
    let transport = file.section("transport");
    let tls = transport.section("tls");
    let cert = tls.text("certFile").or_else(|| file.text("tls_cert_file"));
    let key = tls.text("keyFile").or_else(|| file.text("tls_key_file"));
    if tls.flag("force").or_else(|| file.flag("tls_only")) == Some(true) && cert.is_none() {
        report.guard("transport.tls.force", "needs a certificate here; set `upstream.tls`");
    } else if cert.is_none() {
        report.note("transport.tls: frps makes up a certificate, a node does not; set `upstream.tls` to encrypt tunnels");
    }
    for (name, path) in [("cert", cert), ("key", key)] {
        if let Some(path) = path {
            node["upstream"]["tls"][name] = path.into();
        }
    }
    tls.finish(report, &[]);
    transport.finish(report, &SERVER);
}

/// The admin port stays on loopback, wherever the dashboard listened.
fn dashboard(file: &Section, node: &mut Value, report: &mut Agent) {
    let web = file.section("webServer");
    let port = web.text("port").or_else(|| file.text("dashboard_port")).filter(|port| port != "0");
    node["admin"]["bind_addr"] = host_port("127.0.0.1", port.as_deref().unwrap_or("8002")).into();
    if web.text("addr").or_else(|| file.text("dashboard_addr")).is_some_and(|addr| addr != "127.0.0.1") {
        report.note("webServer.addr: the admin port listens on loopback; see `admin.bind_addr`");
    }
    let login =
        [web.text("user"), web.text("password"), file.text("dashboard_user"), file.text("dashboard_pwd")];
    if login.iter().any(Option::is_some) {
        report.guard("webServer.password", "is not translated; set `admin.auth`");
    }
    web.finish(report, &SERVER);
}
