//! The `piko demo` command: nodes, a load balancer, a service and an agent in one process, on loopback.

mod balancer;
mod plugins;
mod service;

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use balancer::{Balancer, Member};
use clap::value_parser;
use piko_agent::config::AgentConfig;
use piko_agent::{Agent, Event};
use piko_gateway::config::Config;
use piko_gateway::{Node, Workers};
use piko_telemetry::log::LogConfig;
use piko_telemetry::traces::Traces;
use piko_units::{BindAddr, HumanDuration};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::commands::support::process;
use crate::{log, signal};

const ENDPOINT: &str = "my-endpoint";
const ENDPOINTS: [&str; 2] = [ENDPOINT, plugins::ENDPOINT];
/// Short, so that the demo exits promptly.
const GRACE: HumanDuration = HumanDuration::secs(2);

/// Run a whole cluster on this machine: nodes, a load balancer, an agent and a service.
#[derive(clap::Args)]
#[command(after_help = "Example: piko demo --nodes 5 --port-base 9000")]
pub(crate) struct Args {
    /// Number of nodes.
    #[arg(long, value_name = "nodes", default_value = "3", value_parser = value_parser!(u16).range(1..=16))]
    nodes: u16,
    /// The load balancer's proxy port; the upstream and admin ports are the next two.
    #[arg(long, value_name = "port-base", default_value = "8000", value_parser = value_parser!(u16).range(1..=65533))]
    port_base: u16,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let quiet = LogConfig { level: "warn".into(), ..LogConfig::default() };
    log::init(&quiet, process::on_terminal());
    process::block_on(demo(args.nodes, args.port_base))??;
    Ok(ExitCode::SUCCESS)
}

async fn demo(count: u16, base: u16) -> anyhow::Result<()> {
    let signals = signal::shutdown();
    let ports = [base, base + 1, base + 2].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    // Bind first, so that nothing is started if a port is in use.
    let listeners = bind(ports)?;
    let service = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let addr = service.local_addr()?;
    let endpoints = ENDPOINTS.map(|endpoint| format!("{endpoint}/{addr}"));
    let service = tokio::spawn(service::serve(service));

    writeln!(std::io::stderr(), "Starting. The first run takes a few seconds to compile plugins.\n")?;
    let nodes = start_nodes(count, base).await?;
    let members: Vec<_> = nodes.iter().map(member).collect();
    let balancer = Balancer::start(listeners, &members).await?;

    let stop_agent = CancellationToken::new();
    let (connected, mut up) = watch::channel(false);
    let agent = agent(endpoints.into(), ports[1])?;
    let on_event = move |event| {
        let _ = connected.send_replace(matches!(event, Event::Connected { .. }));
    };
    let mut agent = tokio::spawn(agent.run(stop_agent.clone(), on_event));
    tokio::select! {
        Ok(_) = up.wait_for(|up| *up) => {}
        ended = &mut agent => bail!("the agent exited: {ended:?}"),
        () = signals.first.cancelled() => {}
    }
    tokio::select! {
        () = wait_for_endpoints(&nodes) => print_welcome(&nodes, base)?,
        () = signals.first.cancelled() => {}
    }
    signals.first.cancelled().await;

    let stop = async {
        stop_agent.cancel();
        let _ = agent.await;
        balancer.stop().await;
        for node in nodes {
            node.shutdown().await;
        }
        service.abort();
    };
    tokio::select! {
        () = stop => {}
        () = signals.second.cancelled() => {}
    }
    Ok(())
}

fn bind(ports: [SocketAddr; 3]) -> anyhow::Result<[std::net::TcpListener; 3]> {
    let mut listeners = Vec::new();
    let mut failed = Vec::new();
    for addr in ports {
        match std::net::TcpListener::bind(addr) {
            Ok(listener) => listeners.push(listener),
            Err(e) => failed.push(format!("port {}: {e}", addr.port())),
        }
    }
    match listeners.try_into() {
        Ok(listeners) => Ok(listeners),
        Err(_) => bail!("cannot listen: {}; use other ports with --port-base", failed.join(", ")),
    }
}

/// Starts a cluster of `count` nodes on free ports. `proxy` is the port of its public URL.
async fn start_nodes(count: u16, proxy: u16) -> anyhow::Result<Vec<Node>> {
    let workers = Workers::start(process::threads()?).context("failed to start threads")?;
    // A random secret keeps other local processes from joining.
    let secret = (0..4).map(|_| format!("{:016x}", rand::random::<u64>())).collect::<String>();
    let mut nodes: Vec<Node> = Vec::new();
    for n in 1..=count {
        let mut config = Config { grace_period: GRACE, plugins: plugins::config()?, ..Config::default() };
        let any: BindAddr = "127.0.0.1:0".parse()?;
        for bind in [&mut config.proxy.bind_addr, &mut config.upstream.bind_addr, &mut config.admin.bind_addr]
        {
            *bind = any.clone();
        }
        config.proxy.public_url = format!("http://*.localhost:{proxy}");
        config.cluster.gossip.bind_addr = Some(any.clone());
        config.cluster.peer.bind_addr = Some(any);
        config.cluster.secret = Some(secret.clone().into());
        config.cluster.node_id_prefix = format!("piko-{n}-");
        config.cluster.join =
            nodes.first().map(|first| first.local().gossip.to_string()).into_iter().collect();
        let node = Node::start(config, workers.clone(), Traces::default())
            .await
            .with_context(|| format!("failed to start node {n}"))?;
        node.join().await.with_context(|| format!("node {n} failed to join"))?;
        node.mark_ready().await;
        nodes.push(node);
    }
    Ok(nodes)
}

/// Waits until every node knows the endpoints, so that the first request succeeds.
async fn wait_for_endpoints(nodes: &[Node]) {
    for endpoint in ENDPOINTS.iter().filter_map(|endpoint| endpoint.parse().ok()) {
        for node in nodes {
            node.knows(&endpoint).await;
        }
    }
}

fn member(node: &Node) -> Member {
    let local = node.local();
    Member { ports: [local.proxy, local.upstream, local.admin], admin: local.admin }
}

fn agent(endpoints: Vec<String>, upstream: SocketAddr) -> anyhow::Result<Agent> {
    let mut config = AgentConfig { endpoints, grace_period: GRACE, ..AgentConfig::default() };
    config.connect.url = format!("http://{upstream}");
    Ok(Agent::new(config)?)
}

/// The shell command for this program: `piko` if that resolves to it on `PATH`, otherwise its path.
fn program_command() -> String {
    let Ok(program) = std::env::current_exe() else { return "piko".into() };
    let found = |dir: PathBuf| dir.join("piko").canonicalize().is_ok_and(|piko| piko == program);
    let path = std::env::var_os("PATH").unwrap_or_default();
    if std::env::split_paths(&path).any(found) {
        return "piko".into();
    }
    let here = std::env::current_dir().ok();
    let below = here.and_then(|here| Some(Path::new(".").join(program.strip_prefix(here).ok()?)));
    let shown = below.unwrap_or(program).display().to_string();
    if shown.contains(|c: char| c.is_whitespace() || c == '\'') {
        format!("'{}'", shown.replace('\'', r"'\''"))
    } else {
        shown
    }
}

fn print_welcome(nodes: &[Node], base: u16) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    let piko = program_command();
    writeln!(out, "A piko cluster of {} behind a load balancer:\n", nodes.len())?;
    writeln!(out, "  proxy     http://localhost:{base}       where clients send requests")?;
    writeln!(out, "  upstream  http://localhost:{}       where agents connect", base + 1)?;
    writeln!(out, "  admin     http://localhost:{}       web UI, status, health, metrics\n", base + 2)?;
    for node in nodes {
        let local = node.local();
        writeln!(out, "  node {}   proxy {}   admin {}", node.id(), local.proxy, local.admin)?;
    }
    let port = base;
    let admin = base + 2;
    writeln!(out, "\nAn agent serves the endpoint `{ENDPOINT}`. Try it:\n")?;
    writeln!(out, "  curl http://localhost:{port} -H \"x-piko-endpoint: {ENDPOINT}\"")?;
    writeln!(out, "  curl http://{ENDPOINT}.localhost:{port}")?;
    writeln!(out, "  {piko} status cluster nodes --server.url http://localhost:{admin}\n")?;
    plugins::print_instructions(&mut out, port)?;
    writeln!(out, "To expose your own service on port 4000 as the endpoint `mine`:\n")?;
    writeln!(out, "  {piko} agent http mine 4000 --connect.url http://localhost:{}\n", base + 1)?;
    writeln!(out, "Press Ctrl-C to stop.")?;
    out.flush()
}
