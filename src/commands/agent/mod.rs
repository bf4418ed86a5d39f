//! The `piko agent` command. Supports both `agent http my-endpoint 4000` and the original Piko's
//! `--endpoints my-endpoint/localhost:4000`.

pub(super) mod checks;
#[cfg_attr(not(unix), path = "no_directory.rs")]
mod directory;
mod discovery;
#[cfg(unix)]
mod file;
#[cfg(unix)]
mod lookup;
pub(super) mod name;
mod own_files;
mod probe;
mod refusal;
mod reload;
mod screen;
#[cfg(unix)]
mod validators;

use std::cell::RefCell;
use std::io::Write as _;
use std::num::NonZero;
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::ArgAction;
use piko_agent::config::{
    AgentConfig, ConnectConfig, DiscoveryConfig, HostHeader, ListenerConfig, LoginConfig, Protocol,
    ProxyProtocol, RouteConfig,
};
use piko_agent::{Agent, Event};
use piko_config::{ConfigError, Flags};
use piko_units::{ConfigSpec as _, Invalid, Secret};
use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::commands::support::process::BASIC_AUTH_VARIABLE;
use crate::commands::support::saved_connection::SavedConnection;
use crate::commands::support::{process, secrets};
use crate::{signal, traces};
use own_files::OwnFiles;
use reload::ConfigFile;
use screen::{Line, Screen};

/// Default inspector address for `agent http`.
const DEFAULT_INSPECTOR_ADDR: &str = "127.0.0.1:4040";

/// Help for the positional arguments of `agent http` and `agent tcp`.
const TARGET_HELP: &str = "Endpoint name (default: from the token, or random) and service address: 4000, host:port, \
    unix:/run/app.sock or, for http, a URL";

/// Help for `--host`.
const HOST_HELP: &str = "Claim a host name, such as shop.example.org or '*.example.org'. The token or a plugin must \
    grant it. Repeatable";

/// Help for `--remote-port`.
const REMOTE_PORT_HELP: &str =
    "Open this public port on every node, or with auto any in their proxy.ports.range";

/// Register endpoints and forward their traffic to local services.
#[derive(clap::Args)]
#[command(
    after_help = "Examples: piko agent http 4000                             # generates an endpoint name\n          \
                  piko agent http my-endpoint 4000\n          \
                  piko agent http --serve ./site --basic-auth-file login\n          \
                  piko agent --endpoints my-endpoint/localhost:4000"
)]
pub(crate) struct Args {
    #[command(flatten)]
    flags: Flags<AgentConfig>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Subcommand)]
enum Command {
    Http(HttpArgs),
    /// Expose a TCP service.
    #[command(after_help = "Example: piko agent tcp my-database 5432")]
    Tcp {
        #[arg(value_name = "[ENDPOINT] ADDR", num_args = 1..=2, action = ArgAction::Append, required = true, help = TARGET_HELP)]
        what: Vec<String>,
        /// Send the client's address to the service with the PROXY protocol. The service must expect it.
        #[arg(long, value_name = "v1|v2")]
        proxy_protocol: Option<ProxyProtocol>,
        #[arg(long, value_name = "PORT|auto", help = REMOTE_PORT_HELP)]
        remote_port: Option<String>,
        #[arg(long, value_name = "HOST", value_delimiter = ',', help = HOST_HELP)]
        host: Vec<String>,
        #[command(flatten)]
        listener: ListenerArgs,
        #[command(flatten)]
        flags: Flags<AgentConfig>,
    },
    /// Expose a UDP service.
    #[command(after_help = "Example: piko agent udp my-dns 53 --remote-port auto")]
    Udp {
        /// Endpoint name (default: from the token, or random) and service address: 53 or host:port.
        #[arg(value_name = "[ENDPOINT] ADDR", num_args = 1..=2, action = ArgAction::Append, required = true)]
        what: Vec<String>,
        #[arg(long, value_name = "PORT|auto", help = REMOTE_PORT_HELP)]
        remote_port: Option<String>,
        #[command(flatten)]
        listener: ListenerArgs,
        #[command(flatten)]
        flags: Flags<AgentConfig>,
    },
    /// Start all listeners in the configuration file.
    #[command(after_help = "Example: piko agent start --config.path agent.yaml")]
    Start(Flags<AgentConfig>),
}

// The flags that all listeners share. A doc comment would replace the description of the subcommands.
#[derive(clap::Args)]
struct ListenerArgs {
    /// Allow only clients from this IP address or CIDR range. Repeatable.
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    allow_ip: Vec<String>,
    /// Be a standby: get traffic only while the endpoint has no usable agent with a lower number.
    #[arg(long, value_name = "0-255", default_value_t = 0)]
    priority: u8,
}

/// Expose an HTTP service.
#[derive(clap::Args)]
#[command(after_help = "Examples: piko agent http 4000 --qr\n          \
                        piko agent http my-endpoint https://localhost:8443 --insecure-service")]
struct HttpArgs {
    #[arg(value_name = "[ENDPOINT] ADDR", num_args = 1..=2, action = ArgAction::Append, required_unless_present = "serve", help = TARGET_HELP)]
    what: Vec<String>,
    #[command(flatten)]
    flags: Flags<AgentConfig>,
    /// Serve the files in a directory (index.html, no listings) instead of a service at ADDR. Hidden files (`.git`,
    /// `.env`) other than `.well-known` are not served, nor are symlinks that lead out of the directory, or the agent's own
    /// configuration and secrets.
    #[arg(long, value_name = "DIR")]
    serve: Option<String>,
    /// Require HTTP basic authentication, with one USER:PASSWORD per line read from this file; `-` is standard input.
    /// Repeatable [env: PIKO_BASIC_AUTH, the credentials themselves].
    #[arg(long, value_name = "FILE")]
    basic_auth_file: Vec<String>,
    /// Require this OpenID Connect login, named in the nodes' `proxy.logins`. Repeatable; any one is enough.
    #[arg(long, value_name = "NAME")]
    login: Vec<String>,
    /// Allow only this email address, or a pattern such as '*@example.com', to log in. Repeatable; applies to every
    /// --login.
    #[arg(long, value_name = "EMAIL", value_delimiter = ',', requires = "login")]
    allow_email: Vec<String>,
    /// Send a path to another service, as in /api=4000. Repeatable; the first match wins.
    #[arg(long, value_name = "PATH=ADDR")]
    route: Vec<String>,
    #[arg(long, value_name = "HOST", value_delimiter = ',', help = HOST_HELP)]
    host: Vec<String>,
    #[command(flatten)]
    listener: ListenerArgs,
    /// Host header to send to the service, for servers that reject unknown host names.
    #[arg(long, value_name = "keep|service|NAME")]
    host_header: Option<String>,
    /// Rewrite the service's redirects and cookies to the host that the client requested.
    #[arg(long)]
    rewrite_responses: bool,
    /// Skip certificate verification for an https service, such as one with a self-signed certificate.
    #[arg(long)]
    insecure_service: bool,
    /// Also show the public URL as a QR code.
    #[arg(long)]
    qr: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let flags = match &args.command {
        None => args.flags,
        Some(
            Command::Http(HttpArgs { flags, .. })
            | Command::Tcp { flags, .. }
            | Command::Udp { flags, .. }
            | Command::Start(flags),
        ) => flags.with_parent(&args.flags),
    };
    // Closing the terminal must stop an agent that reads a file only because it has been saved.
    let may_reload = flags.path().is_some() || matches!(args.command, Some(Command::Start(_)));
    let (flags, saved) = SavedConnection::apply(flags)?;
    let (mut config, started_with) = process::load_with_keys(&flags)?;
    let own_files = OwnFiles::default();
    if let Some(path) = saved.path() {
        own_files.add(path);
    }
    own_files.add_sources(&flags);
    own_files.add_secrets(&config);
    let listener = match &args.command {
        None | Some(Command::Start(_)) => None,
        Some(Command::Tcp { what, proxy_protocol, remote_port, host, listener, .. }) => {
            let (endpoint, addr) = endpoint_and_addr(what, None, &config.connect)?;
            let listener = listener.config(endpoint, addr, Protocol::Tcp);
            let remote_port = remote_port.clone().unwrap_or_default();
            let hosts = host.clone();
            Some(ListenerConfig { proxy_protocol: *proxy_protocol, remote_port, hosts, ..listener })
        }
        Some(Command::Udp { what, remote_port, listener, .. }) => {
            let (endpoint, addr) = endpoint_and_addr(what, None, &config.connect)?;
            let listener = listener.config(endpoint, addr, Protocol::Tcp);
            Some(ListenerConfig {
                udp: true,
                remote_port: remote_port.clone().unwrap_or_default(),
                ..listener
            })
        }
        Some(Command::Http(http)) => {
            if let Some(path) = &http.serve {
                directory::check("--serve", path.as_ref())?;
            }
            for path in &http.basic_auth_file {
                own_files.add(path.as_ref());
            }
            config
                .inspect
                .bind_addr
                .get_or_insert(DEFAULT_INSPECTOR_ADDR.parse().expect("a constant address is valid"));
            Some(http.listener(&config.connect)?)
        }
    };
    let has_file = listener.is_none() && may_reload && flags.path().is_some();
    if let Some(listener) = listener {
        checks::reject_dropped_guards(&config, &listener)?;
        config.listeners = vec![listener];
        config.endpoints.clear();
        config.discovery = DiscoveryConfig::default();
        config.validate().map_err(ConfigError::Invalid)?;
    }
    if !matches!(args.command, Some(Command::Http(_))) {
        checks::reject_unused_basic_auth(&config)?;
    }
    process::init(&config.log, &flags, &config);
    if let Some(message) = saved.describe() {
        info!("{message}");
    }
    let needs = refusal::Needs::of(&config);
    let file = has_file.then(|| ConfigFile::new(flags, started_with, own_files.clone()));
    process::block_on_current_thread(serve(
        config,
        file,
        own_files,
        args.command.as_ref(),
        process::threads()?,
    ))?
    .map_err(|error| needs.add_hint(error, &saved))
}

/// Resolves the positional arguments. The endpoint name is chosen if omitted, and `--serve` replaces the address.
fn endpoint_and_addr(
    what: &[String],
    directory: Option<&str>,
    connect: &ConnectConfig,
) -> anyhow::Result<(String, String)> {
    Ok(match (what, directory) {
        ([endpoint, _, ..], Some(_)) => {
            bail!("--serve cannot be used with ADDR: specify only the endpoint, {endpoint}")
        }
        ([endpoint], Some(path)) => (endpoint.clone(), format!("file://{path}")),
        ([], Some(path)) => (name::choose(connect)?, format!("file://{path}")),
        ([addr], None) => (name::choose(connect)?, addr.clone()),
        ([endpoint, addr], None) => (endpoint.clone(), addr.clone()),
        ([_, _, _, ..], None) => bail!("too many arguments: expected [ENDPOINT] ADDR"),
        ([], None) => unreachable!("clap requires one"),
    })
}

impl Command {
    fn omits_endpoint(&self) -> bool {
        match self {
            Command::Http(http) => http.what.len() + usize::from(http.serve.is_some()) == 1,
            Command::Tcp { what, .. } | Command::Udp { what, .. } => what.len() == 1,
            Command::Start(_) => false,
        }
    }
}

impl ListenerArgs {
    fn config(&self, endpoint: String, addr: String, protocol: Protocol) -> ListenerConfig {
        let listener = ListenerConfig::new(endpoint, addr, protocol);
        ListenerConfig { allow_ips: self.allow_ip.clone(), priority: self.priority, ..listener }
    }
}

/// Parses a value of `--route`. The error omits the value, since an address may contain a password.
fn parse_route(text: &str) -> Result<RouteConfig, ConfigError> {
    let invalid = || ConfigError::Invalid(Invalid::new("--route", "must be PATH=ADDR, such as /api=4000"));
    let (path, addr) = text.split_once('=').ok_or_else(invalid)?;
    Ok(RouteConfig { path: path.to_owned(), addr: addr.to_owned(), strip_prefix: false })
}

impl HttpArgs {
    fn listener(&self, connect: &ConnectConfig) -> anyhow::Result<ListenerConfig> {
        let (endpoint, addr) = endpoint_and_addr(&self.what, self.serve.as_deref(), connect)?;
        let mut listener = self.listener.config(endpoint, addr, Protocol::Http);
        let login =
            |name: &String| LoginConfig { name: name.clone(), allow_emails: self.allow_email.clone() };
        listener.logins = self.login.iter().map(login).collect();
        listener.routes = self.route.iter().map(|text| parse_route(text)).collect::<Result<_, _>>()?;
        listener.hosts.clone_from(&self.host);
        listener.basic_auth = self.basic_auth()?;
        listener.host_header = HostHeader::from(self.host_header.clone().unwrap_or_default());
        listener.rewrite_responses = self.rewrite_responses;
        let has_tls_route = listener.routes.iter().any(|route| route.addr.starts_with("https://"));
        if self.insecure_service && !listener.addr.starts_with("https://") && !has_tls_route {
            bail!("--insecure-service requires a TLS service: use https://{}", listener.addr);
        }
        listener.tls.insecure_skip_verify = self.insecure_service;
        Ok(listener)
    }

    /// Reads the basic auth credentials. They are never passed as an argument, which other local users could see.
    fn basic_auth(&self) -> anyhow::Result<Option<Secret>> {
        let text = match (&self.basic_auth_file[..], std::env::var_os(BASIC_AUTH_VARIABLE)) {
            ([], Some(login)) => {
                login.into_string().ok().with_context(|| format!("{BASIC_AUTH_VARIABLE} is not UTF-8"))?
            }
            ([], None) => return Ok(None),
            (files, _) => {
                files.iter().map(|file| secrets::read(file)).collect::<anyhow::Result<Vec<_>>>()?.join("\n")
            }
        };
        Ok(Some(text.trim_matches(['\r', '\n']).to_owned().into()))
    }
}

async fn serve(
    config: AgentConfig,
    mut file: Option<ConfigFile>,
    own_files: OwnFiles,
    command: Option<&Command>,
    threads: NonZero<usize>,
) -> anyhow::Result<ExitCode> {
    let (signals, reload_requests) = match file {
        Some(_) => signal::shutdown().with_reloads(),
        None => (signal::shutdown().or_hangup(), Default::default()),
    };
    let url = config.connect.shown_url();
    let tenant = config.connect.tenant_id.clone();
    let (traces, unsent) = traces::new(&config.traces)?;
    let traces_config = config.traces.clone();
    let listeners = checks::listeners(&config)?;
    let lines = listeners.iter().map(Line::new).collect();
    let sources = discovery::Sources::new(&config).await?;
    let (to_directory, incoming) = mpsc::channel(1);
    let agent =
        Agent::with_file_server(config, threads, &traces, to_directory).context("failed to run agent")?;
    if command.is_some_and(Command::omits_endpoint) {
        agent.warn_if_shared();
    }
    let qr = matches!(command, Some(Command::Http(http)) if http.qr);
    let instance = format!("{:016x}", rand::random::<u64>());
    let export = unsent.map(|unsent| unsent.start(&traces_config, "piko-agent", &instance));
    let screen = RefCell::new(Screen::new(lines, url, agent.inspector(), qr));
    screen.borrow_mut().tenant = tenant;
    let announced = RefCell::new(None);
    let reconciler = agent.reconciler();
    let mut probes = probe::start(&listeners);
    drop(listeners);
    let reloads = async {
        loop {
            reload_requests.notified().await;
            if let Some(listeners) = file.as_mut().and_then(|file| file.reload(&reconciler)) {
                probes.abort_all();
                probes = probe::start(&listeners);
                screen.borrow_mut().lines = listeners.iter().map(Line::new).collect();
            }
        }
    };
    let on_event = |event: Event| {
        if process::on_terminal() {
            let is_repeat = match &event {
                Event::Connected { public, .. } => {
                    let grants = Some(screen::grants(public));
                    announced.replace(grants.clone()) == grants
                }
                Event::Failed { .. } | Event::Disconnected { .. } => false,
            };
            // There is nowhere to report a failed write to stderr.
            let _ = std::io::stderr().write_all(screen.borrow().render(&event, is_repeat).as_bytes());
        }
    };
    let shutdown_notice = async {
        signals.first.cancelled().await;
        if process::on_terminal() {
            let _ = std::io::stderr().write_all(screen::SHUTTING_DOWN.as_bytes());
        }
        std::future::pending().await
    };
    tokio::select! {
        result = agent.run(signals.first.clone(), on_event) => result.context("failed to run agent")?,
        () = shutdown_notice => {}
        () = reloads => {}
        reason = sources.follow(&reconciler) => anyhow::bail!(reason),
        never = directory::serve(incoming, own_files) => match never {},
        () = signals.second.cancelled() => warn!("second signal received, exiting immediately"),
    }
    if let Some(export) = export {
        export.finish().await;
    }
    Ok(ExitCode::SUCCESS)
}
