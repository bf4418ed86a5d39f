//! `piko forward`: local TCP ports whose connections go to endpoints, or one connection by standard input and output.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Subcommand;
use piko_agent::config::{ForwardConfig, PortConfig};
use piko_agent::{Dialer, Forwarder};
use piko_config::{ConfigError, Flags};
use piko_units::ConfigSpec as _;
use tokio::io::{AsyncWriteExt as _, BufReader, copy_buf, split, stdin, stdout};
use tracing::info;

use crate::commands::exit::BadConfig;
use crate::commands::process;
use crate::signal;

/// Forward local TCP ports to endpoints.
#[derive(Subcommand)]
#[command(after_help = "Example: piko forward tcp 5432 my-database")]
pub(crate) enum Command {
    /// One local port.
    #[command(
        after_help = "Examples: piko forward tcp 5432 my-database --connect.url https://gateway.example.com\n          \
                      ssh -o ProxyCommand='piko forward tcp - %h' me@my-machine"
    )]
    Tcp {
        /// 5432, 127.0.0.1:5432 or :5432; `-` is one connection, by standard input and output.
        addr: String,
        endpoint: String,
        #[command(flatten)]
        flags: Flags<ForwardConfig>,
    },
    /// All ports of the configuration file.
    #[command(after_help = "Example: piko forward start --config.path forward.yaml")]
    Start(Flags<ForwardConfig>),
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let (flags, port) = match command {
        Command::Tcp { addr, endpoint, flags } => (flags, Some(PortConfig { addr, endpoint_id: endpoint })),
        Command::Start(flags) => (flags, None),
    };
    let mut config = process::load(&flags)?;
    let piped = port.as_ref().is_some_and(|port| port.addr == "-");
    if let Some(mut port) = port {
        if piped {
            // It is never opened: the endpoint's name is checked with it.
            port.addr = "0".into();
        }
        let (PortConfig { addr, endpoint_id }, is_port) = (&port, |text: &str| text.parse::<u16>().is_ok());
        if is_port(endpoint_id) && !is_port(addr) && !addr.contains(':') {
            let words = format!("the port comes first: piko forward tcp {endpoint_id} {addr}");
            return Err(BadConfig(words).into());
        }
        config.ports = vec![port];
        config.validate().map_err(ConfigError::Invalid)?;
    }
    process::begin(&config.log, &flags, &config);
    if piped {
        return process::block_on_one(pipe(config))?;
    }
    process::block_on_beside(serve(config))?
}

async fn serve(config: ForwardConfig) -> anyhow::Result<ExitCode> {
    let signals = signal::shutdown().or_hangup();
    let forwarder = Forwarder::bind(&config).await.context("failed to run forward")?;
    for (addr, endpoint) in forwarder.ports() {
        info!(port.addr = %addr, endpoint = %endpoint, "forwarding");
        if process::on_terminal() {
            let _ = writeln!(std::io::stderr(), "  {addr} → {endpoint} by {}", config.connect().shown_url());
        }
    }
    forwarder.run(signals.first).await;
    Ok(ExitCode::SUCCESS)
}

/// One connection, by standard input and output. It lasts until the far end has said all.
async fn pipe(config: ForwardConfig) -> anyhow::Result<ExitCode> {
    /// What a pipe holds on Linux, bytes. Each read and write of one goes by another thread, so small ones are slow.
    const PIECE: usize = 64 << 10;
    let signals = signal::shutdown().or_hangup();
    let port = config.resolve().map_err(ConfigError::Invalid)?.pop().context("an endpoint")?;
    let dialer = Dialer::new(&config.connect())?.keep_alive();
    let far = dialer.dial(&port.endpoint).await.context("failed to run forward")?;
    let (from_far, mut to_far) = split(far);
    let up = async {
        // A far end that takes no more may still say why.
        if copy_buf(&mut BufReader::with_capacity(PIECE, stdin()), &mut to_far).await.is_ok() {
            let _ = to_far.shutdown().await;
        }
        std::future::pending::<()>().await;
    };
    let down = async {
        let mut out = stdout();
        let copied = copy_buf(&mut BufReader::with_capacity(PIECE, from_far), &mut out).await;
        copied.and(out.flush().await)
    };
    tokio::select! {
        ended = down => ended.context("the connection broke off")?,
        () = up => {}
        () = signals.first.cancelled() => {}
    }
    Ok(ExitCode::SUCCESS)
}
