//! The `piko forward` command: forwarding of local TCP and UDP ports, or of standard input and output, to endpoints.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Subcommand;
use piko_agent::config::{ForwardConfig, PortConfig, ProxyPortConfig};
use piko_agent::{Dialer, Forwarder};
use piko_config::{ConfigError, Flags};
use piko_units::ConfigSpec as _;
use tokio::io::{AsyncWriteExt as _, BufReader, copy_buf, split, stdin, stdout};
use tracing::info;

use crate::commands::support::exit::BadConfig;
use crate::commands::support::process;
use crate::signal;

/// Forward local TCP and UDP ports, or run a local proxy, to endpoints.
#[derive(Subcommand)]
#[command(after_help = "Example: piko forward tcp 5432 my-database")]
pub(crate) enum Command {
    /// Forward one local TCP port.
    #[command(
        after_help = "Examples: piko forward tcp 5432 my-database --connect.url https://gateway.example.com\n          \
                      piko forward tcp 5432 site --to db.corp.example:5432\n          \
                      ssh -o ProxyCommand='piko forward tcp - %h' me@my-machine"
    )]
    Tcp {
        /// Address to listen on: 5432, 127.0.0.1:5432 or :5432. `-` forwards standard input and output instead.
        addr: String,
        endpoint: String,
        /// Connect to this address behind the endpoint, whose listener has `destinations`. The agent resolves the host.
        #[arg(long, value_name = "HOST:PORT")]
        to: Option<String>,
        #[command(flatten)]
        flags: Flags<ForwardConfig>,
    },
    /// Run a local SOCKS5 and HTTP proxy to the destinations behind endpoints.
    #[command(
        after_help = "Examples: piko forward proxy 1080 site --connect.url https://gateway.example.com\n          \
                            curl -x socks5h://localhost:1080 https://wiki.corp.example"
    )]
    Proxy {
        /// Address to listen on: 1080, 127.0.0.1:1080, :1080 or unix:/run/piko.sock.
        addr: String,
        /// If omitted, each client sends an endpoint as its user name, and a token as its password.
        endpoint: Option<String>,
        #[command(flatten)]
        flags: Flags<ForwardConfig>,
    },
    /// Forward one local UDP port.
    #[command(after_help = "Example: piko forward udp 5353 my-dns --connect.url https://gateway.example.com")]
    Udp {
        /// Address to listen on: 5353, 127.0.0.1:5353 or :5353.
        addr: String,
        /// The endpoint of a UDP service.
        endpoint: String,
        #[command(flatten)]
        flags: Flags<ForwardConfig>,
    },
    /// Forward all ports in the configuration file.
    #[command(after_help = "Example: piko forward start --config.path forward.yaml")]
    Start(Flags<ForwardConfig>),
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let mut destination = None;
    let mut proxy = None;
    let (flags, port) = match command {
        Command::Proxy { addr, endpoint, flags } => {
            proxy = Some(ProxyPortConfig::new(addr, endpoint));
            (flags, None)
        }
        Command::Tcp { addr, endpoint, to, flags } => {
            destination = to;
            (flags, Some(PortConfig { addr, endpoint_id: endpoint, udp: false }))
        }
        Command::Udp { addr, endpoint, flags } => {
            (flags, Some(PortConfig { addr, endpoint_id: endpoint, udp: true }))
        }
        Command::Start(flags) => (flags, None),
    };
    let mut config = process::load(&flags)?;
    let piped = port.as_ref().is_some_and(|port| port.addr == "-" && !port.udp);
    if let Some(mut port) = port {
        if piped {
            // A placeholder that is never bound, so that the endpoint name can be validated.
            port.addr = "0".into();
        }
        let PortConfig { addr, endpoint_id, udp } = &port;
        let is_port = |text: &str| text.parse::<u16>().is_ok();
        if is_port(endpoint_id) && !is_port(addr) && !addr.contains(':') {
            let protocol = if *udp { "udp" } else { "tcp" };
            let message = format!("the port comes first: piko forward {protocol} {endpoint_id} {addr}");
            return Err(BadConfig(message).into());
        }
        config.ports = vec![port];
        config.proxies = Vec::new();
        config.destinations = destination.into_iter().enumerate().collect();
    }
    if let Some(proxy) = proxy {
        config.ports = Vec::new();
        config.proxies = vec![proxy];
    }
    config.validate().map_err(ConfigError::Invalid)?;
    process::init(&config.log, &flags, &config);
    if piped {
        return process::block_on_current_thread(pipe(config))?;
    }
    process::block_on_half_cores(serve(config))?
}

async fn serve(config: ForwardConfig) -> anyhow::Result<ExitCode> {
    let signals = signal::shutdown().or_hangup();
    let forwarder = Forwarder::bind(&config).await.context("failed to run forward")?;
    for (addr, endpoint) in forwarder.ports() {
        info!(port.addr = %addr, endpoint = %endpoint, "forwarding");
        if process::on_terminal() {
            let _ = writeln!(std::io::stderr(), "  {addr} → {endpoint} via {}", config.connect().shown_url());
        }
    }
    for (addr, proxy) in forwarder.proxies().into_iter().zip(&config.proxies) {
        info!(port.addr = %addr, endpoint = proxy.endpoint_id, "proxying");
        if process::on_terminal() {
            let endpoint = proxy.endpoint_id.as_deref().unwrap_or("any endpoint");
            let url = config.connect().shown_url();
            let _ = writeln!(std::io::stderr(), "  {addr} (SOCKS5, HTTP) → {endpoint} via {url}");
        }
    }
    forwarder.run(signals.first).await;
    Ok(ExitCode::SUCCESS)
}

/// Forwards standard input and output over one connection, until the remote side closes it.
async fn pipe(config: ForwardConfig) -> anyhow::Result<ExitCode> {
    /// Linux's pipe capacity in bytes. Each stdio read and write goes through another thread, so small ones are slow.
    const CHUNK_SIZE: usize = 64 << 10;
    let signals = signal::shutdown().or_any_hangup();
    let port = config.resolve().map_err(ConfigError::Invalid)?.pop().context("an endpoint")?;
    let mut connect = config.connect();
    if let Some((tenant, _)) = config.ports[0].endpoint_id.split_once('/') {
        connect.tenant_id = tenant.into();
    }
    let dialer = Dialer::new(&connect)?.keep_alive();
    let remote = match config.destinations.get(&0) {
        Some(destination) => dialer.dial_to(&port.endpoint, destination).await,
        None => dialer.dial(&port.endpoint).await,
    };
    let remote = remote.context("failed to run forward")?;
    let (from_remote, mut to_remote) = split(remote);
    let up = async {
        // Keep reading after a failed write: the remote side may still send an error message.
        if copy_buf(&mut BufReader::with_capacity(CHUNK_SIZE, stdin()), &mut to_remote).await.is_ok() {
            let _ = to_remote.shutdown().await;
        }
        std::future::pending::<()>().await;
    };
    let down = async {
        let mut out = stdout();
        let copied = copy_buf(&mut BufReader::with_capacity(CHUNK_SIZE, from_remote), &mut out).await;
        copied.and(out.flush().await)
    };
    tokio::select! {
        ended = down => ended.context("the connection was interrupted")?,
        () = up => {}
        () = signals.first.cancelled() => {}
    }
    Ok(ExitCode::SUCCESS)
}
