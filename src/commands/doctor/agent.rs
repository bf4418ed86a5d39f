//! Agent checks: connectivity to the nodes, tunnel transports and local services.

use std::io::ErrorKind;

use http_body_util::{BodyExt as _, Limited};
use piko_agent::AgentError;
use piko_agent::checkup::{self, ReachedNode};
use piko_agent::config::{AgentConfig, ConnectConfig, Listener, ServiceAddr, Transport};
use tokio::time::timeout;

use super::report::Report;
use super::{common, discovery, listeners, net};
use crate::commands::agent::checks;
use crate::commands::support::preflight::Preflight;
use crate::commands::support::saved_connection::SavedConnection;

/// Enough for the metrics of an agent with the maximum number of listeners.
const MAX_METRICS: usize = 64 << 20;

/// Runs all checks for an agent with this configuration. Without a named file, it may be for the connection alone.
pub(super) async fn check(config: &AgentConfig, has_file: bool, saved: &SavedConnection) -> Report {
    let mut report = Report::default();
    if let Some(message) = saved.describe() {
        report.good("saved connection", message);
    }
    // Not a live check: a running agent holds its port, and names are resolved below.
    common::check(&mut report, &Preflight::for_agent(config), false);
    let agent = common::startup(&mut report, checks::startup(config).await).flatten();
    if config.server.enabled {
        metrics_port(&mut report, config).await;
    }
    match checkup::proxy(&config.connect) {
        Ok(Some(proxy)) => {
            let message = format!("nodes are reached through {proxy}, which resolves names and connects");
            report.skip("dns, tcp, tls", message);
        }
        Ok(None) => connectivity(&mut report, &config.connect).await,
        Err(e) => report.problem("proxy", e.to_string(), "correct connect.proxy_url"),
    }
    let is_connected = tunnel(&mut report, config).await;
    if is_connected {
        second_tunnel(&mut report, &config.connect).await;
    }
    services(&mut report, config, has_file).await;
    let mut all = config.resolve_all().unwrap_or_default();
    all.extend(discovery::check(&mut report, config).await);
    if let Some(agent) = agent
        && is_connected
    {
        listeners::check(&mut report, &agent, &config.connect, all).await;
    }
    report
}

/// Checks that `server.bind_addr` is free, or held by an agent, which may be the one that is being checked.
async fn metrics_port(report: &mut Report, config: &AgentConfig) {
    let addr = config.server.bind_addr.socket();
    let Err(e) = std::net::TcpListener::bind(addr) else { return };
    let is_agent = async {
        let url = format!("http://{}/metrics", net::local_addr_of(addr));
        let body = net::get(&url, &Default::default()).await.ok()?.into_body();
        let metrics = Limited::new(body, MAX_METRICS).collect().await.ok()?.to_bytes();
        Some(String::from_utf8_lossy(&metrics).contains("piko_agent_"))
    };
    if e.kind() != ErrorKind::AddrInUse || timeout(net::TIMEOUT, is_agent).await != Ok(Some(true)) {
        report.problem(
            "config server.bind_addr",
            format!("cannot listen on {addr}: {e}"),
            "use another address",
        );
    }
}

/// Checks DNS, TCP, TLS and clock skew for `connect.url`.
async fn connectivity(report: &mut Report, connect: &ConnectConfig) {
    let Ok(url) = connect.parsed_url() else { return };
    let host = url.host();
    let found = net::addresses(report, host, url.port()).await;
    let hint = "check connect.url, and that a node (upstream port, 8001) or load balancer is listening there";
    let open = net::connects(report, &found, hint).await;
    let Some(addr) = open.first() else { return };
    if url.scheme() == "https" {
        let timed_out = |_| Err(std::io::Error::other(format!("no response within {:?}", net::TIMEOUT)));
        match timeout(net::TIMEOUT, checkup::tls(*addr, host, &connect.tls)).await.unwrap_or_else(timed_out) {
            Ok(shown) => net::certificates(report, host, &shown),
            Err(e) => {
                let hint = "if the port does not use TLS (upstream.tls), use http:// in connect.url";
                report.problem(&format!("tls {host}"), e.to_string(), hint);
            }
        }
    }
    // Only the response's `Date` header matters.
    match net::get(&url.uri().to_string(), &connect.tls).await {
        Ok(response) => net::clock(report, host, &response),
        Err(e) => report.skip("clock", format!("no response from {host} to compare with: {e}")),
    }
}

const DRAINED_HINT: &str = "undo the drain, or have the load balancer check `GET /ready` on the admin port";

/// Checks that a node accepts a tunnel over each transport. Returns whether the configured one works.
async fn tunnel(report: &mut Report, config: &AgentConfig) -> bool {
    let connect = &config.connect;
    let upgrade = checkup::reach(connect, Transport::Upgrade).await;
    let websocket = checkup::reach(connect, Transport::Websocket).await;
    let refused = |e: &AgentError| e.is_not_permitted();
    match (&upgrade, &websocket) {
        (Ok(reached), _) => report.good("tunnel by upgrade", describe(reached)),
        (Err(e), Ok(_)) if connect.transport == Transport::Upgrade => report.problem(
            "tunnel by upgrade",
            e.to_string(),
            "an intermediary strips `Upgrade: piko-tunnel`: set connect.transport to auto, or configure it to pass upgrades",
        ),
        (Err(e), Ok(_)) => report.warn(
            "tunnel by upgrade",
            format!("an intermediary only passes WebSockets: {e}"),
            "set `connect.transport: websocket` to avoid a failed attempt before each tunnel",
        ),
        (Err(e), Err(_)) if refused(e) => {
            report.problem("tunnel", e.to_string(), "inspect the token with `piko token show FILE`");
        }
        (Err(e), Err(_)) if e.code() == checkup::DRAINING => report.problem("tunnel by upgrade", e.to_string(), DRAINED_HINT),
        (Err(e), Err(_)) => report.problem("tunnel by upgrade", e.to_string(), ""),
    }
    match (&websocket, &upgrade) {
        (Ok(reached), _) => report.good("tunnel by WebSocket", describe(reached)),
        (Err(e), Ok(_)) if connect.transport == Transport::Websocket => report.problem(
            "tunnel by WebSocket",
            e.to_string(),
            "set connect.transport to auto, since the upgrade transport works",
        ),
        (Err(e), Ok(_)) => report.skip("tunnel by WebSocket", format!("not needed: {e}")),
        (Err(e), Err(other)) if !refused(other) => report.problem("tunnel by WebSocket", e.to_string(), ""),
        (Err(_), Err(_)) => {}
    }
    let Ok(reached) = upgrade.or(websocket) else { return false };
    version(report, reached.node_version.as_deref());
    let measured = checkup::line(config).await;
    match &measured {
        Ok(found) => line(report, found, &config.tunnel.congestion_control, reached.addr.ip().is_loopback()),
        Err(e) => report.skip("line", format!("not measured: {e}")),
    }
    measured.is_ok()
}

/// Checks that the URL leads to more than one node of a cluster.
async fn second_tunnel(report: &mut Report, connect: &ConnectConfig) {
    const NAME: &str = "second tunnel";
    if let Some(max) = connect.max_connections.filter(|max| *max < connect.tunnels) {
        let message = format!("connect.max_connections allows only {max} of {} tunnels", connect.tunnels);
        return report.warn(NAME, message, "raise it, or lower connect.tunnels");
    }
    match checkup::second_node(connect).await {
        Ok(None) => {}
        Ok(Some((first, Some(second)))) => report.good(NAME, format!("reached nodes {first} and {second}")),
        Ok(Some((first, None))) => report.warn(
            NAME,
            format!(
                "every connection reaches node {first}, although the cluster has others: connect.url names that node, or the load \
                 balancer uses source hashing, sticky sessions, or leastconn with a much emptier node"
            ),
            match connect.max_connections {
                Some(_) => "balance the upstream port by round robin; behind leastconn, a higher connect.max_connections may help",
                None => "balance the upstream port by round robin, or set connect.tunnels to 1",
            },
        ),
        Err(e) if e.code() == checkup::DRAINING => report.warn(NAME, e.to_string(), DRAINED_HINT),
        Err(e) => report.warn(NAME, e.to_string(), "if something on the way limits connections, set connect.max_connections"),
    }
}

fn line(report: &mut Report, line: &checkup::Line, setting: &str, is_loopback: bool) {
    let actual = line.congestion_control.as_deref();
    let millis = line.round_trip.as_secs_f64() * 1e3;
    let message =
        format!("round trip {millis:.1} ms, congestion control {}", actual.unwrap_or("of the system"));
    let wanted = match setting {
        "auto" if !is_loopback && actual.is_some() => Some("bbr"),
        "auto" | "system" => actual,
        name => Some(name),
    };
    match wanted {
        Some(name) if wanted != actual => report.warn(
            "line",
            format!("{message}: {name} is not available"),
            &format!("on Linux, run `modprobe tcp_{name}` and add {name} to the sysctl net.ipv4.tcp_allowed_congestion_control; or set tunnel.congestion_control to system"),
        ),
        _ => report.good("line", message),
    }
}

fn describe(reached: &ReachedNode) -> String {
    let ReachedNode { node_id, addr, .. } = reached;
    format!("accepted by node {node_id} at {addr}")
}

/// A mismatch is only a warning: releases of one major version interoperate, but the older may lack features.
fn version(report: &mut Report, theirs: Option<&str>) {
    let ours = env!("CARGO_PKG_VERSION");
    match theirs {
        Some(theirs) if theirs == ours => report.good("version", format!("{ours}, same as the node")),
        Some(theirs) => {
            report.warn(
                "version",
                format!("the agent is {ours}, the node is {theirs}"),
                "upgrade the older one",
            );
        }
        None => report.warn(
            "version",
            format!("the agent is {ours}, the node does not report its version"),
            "upgrade the node",
        ),
    }
}

async fn services(report: &mut Report, config: &AgentConfig, has_file: bool) {
    let Ok(listeners) = config.resolve_all() else { return };
    if listeners.is_empty() && !config.discovery.is_enabled() {
        let message = "no listeners are configured; an agent needs one to start".to_owned();
        match has_file {
            true => report.problem(
                "services",
                message,
                "add `listeners` to the file, or pass --endpoints NAME/ADDR",
            ),
            false => report.skip("services", message),
        }
    }
    for listener in &listeners {
        let name = format!("service of {}", listener.endpoint);
        if listener.udp {
            report.skip(&name, "a UDP service cannot be checked without sending it data".to_owned());
            continue;
        }
        if !listener.destinations().is_empty() {
            report.skip(&name, format!("clients name an address within {}", listener.shown_addr()));
            continue;
        }
        match listener.directory().map(|path| (path.display(), path.is_dir())) {
            Some((path, true)) => report.good(&name, format!("{path} is a directory")),
            Some((path, false)) => {
                report.problem(&name, format!("{path} is not a directory"), "correct `addr`")
            }
            None => service(report, &name, listener).await,
        }
        for route in &listener.routes {
            let path = if route.path.is_empty() { "/" } else { &route.path };
            let routed =
                Listener { service: ServiceAddr::Http(route.service.clone()), ..Listener::clone(listener) };
            service(report, &format!("route {path} of {}", listener.endpoint), &routed).await;
        }
    }
}

async fn service(report: &mut Report, name: &str, listener: &Listener) {
    match checkup::service(listener).await {
        Ok(()) => report.good(name, format!("{} accepts connections", listener.service)),
        Err(trouble) => {
            let message = format!("{}: {} ({})", listener.service, trouble.words, trouble.code);
            report.problem(name, message, trouble.cure);
        }
    }
}
