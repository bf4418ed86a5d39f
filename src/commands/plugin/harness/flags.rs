//! The flags that `piko plugin run` has beyond those it shares with `bench`.

use std::io::Read as _;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use clap::{ArgMatches, Command, FromArgMatches};
use piko_plugin_host::{BackendConfig, Listener, PluginConfig, Protocol, RequestHead, SecretConfig};

use super::chunks::Chunks;
use super::input::{self, Claims, Time};
use super::mocks::{Backends, Mocks};
use super::scenario::{Request, Scenario, ServiceResponse};

/// The largest `max_body`, so no plugin can read more.
const MAX_BODY_FILE: u64 = 16 << 20;

#[derive(Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
enum Event {
    #[default]
    Request,
    Authenticate,
    Connect,
    Listen,
    Tick,
}

#[derive(Default, clap::Args)]
#[group(skip)]
pub(super) struct Flags {
    /// Event to run the plugin on; connect and listen use --endpoint.
    #[arg(long, value_enum, default_value = "request")]
    hook: Event,
    /// Request body: text, or @FILE to read it from a file.
    #[arg(long, value_name = "TEXT|@FILE")]
    body: Option<String>,
    /// Claims of the verified token, as a JSON or YAML mapping.
    #[arg(long, value_name = "JSON")]
    claims: Option<String>,
    /// Time that the plugin sees, in RFC 3339 format or Unix seconds.
    #[arg(long, value_name = "TIME")]
    pub(super) now: Option<Time>,
    /// Secret that the plugin may read; may be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    secret: Vec<String>,
    /// File that the plugin may read; may be repeated.
    #[arg(long = "file", value_name = "NAME=PATH")]
    files: Vec<String>,
    /// Real backend that the plugin may call; may be repeated.
    #[arg(long, value_name = "NAME=URL")]
    backend: Vec<String>,
    /// Mock backend, such as 'idp={status: 200, body: ok}'; may be repeated.
    #[arg(long, value_name = "NAME=YAML")]
    mock: Vec<String>,
    /// Status of the service's response; runs the response hooks.
    #[arg(long, value_name = "STATUS")]
    response: Option<u16>,
    /// Header of the service's response; may be repeated.
    #[arg(long, value_name = "NAME: VALUE")]
    response_header: Vec<String>,
    /// Body of the service's response: text, or @FILE.
    #[arg(long, value_name = "TEXT|@FILE")]
    response_body: Option<String>,
}

impl Flags {
    pub(super) fn mocks(&self) -> anyhow::Result<Backends> {
        let mut backends = Backends::new();
        for mock in &self.mock {
            let (name, yaml) = pair("--mock", "YAML", mock)?;
            let mocks: Mocks = serde_yaml::from_str(yaml).with_context(|| format!("--mock {name}"))?;
            backends.insert(name, mocks);
        }
        Ok(backends)
    }

    /// Adds the secrets, files and real backends.
    pub(super) fn grant(&self, plugin: &mut PluginConfig) -> anyhow::Result<()> {
        for secret in &self.secret {
            let (name, value) = pair("--secret", "VALUE", secret)?;
            let secret = SecretConfig { value: Some(value.to_owned().into()), ..SecretConfig::default() };
            plugin.secrets.insert(name, secret);
        }
        for file in &self.files {
            let (name, path) = pair("--file", "PATH", file)?;
            plugin.files.insert(name, path.into());
        }
        for backend in &self.backend {
            let (name, url) = pair("--backend", "URL", backend)?;
            plugin.backends.insert(name, BackendConfig { url: url.into(), ..BackendConfig::default() });
        }
        Ok(())
    }

    pub(super) fn scenario(&self, mut head: RequestHead) -> anyhow::Result<Scenario> {
        let claims: Option<Claims> = (self.claims.as_deref().map(serde_yaml::from_str::<Claims>).transpose())
            .context("--claims: expected a mapping, such as '{sub: ada}'")?;
        let response = self.service_response()?;
        ensure!(
            matches!(self.hook, Event::Request | Event::Authenticate)
                || self.body.is_none() && response.is_none(),
            "--body and the --response flags only apply to --hook request and authenticate"
        );
        match self.hook {
            Event::Tick => return Ok(Scenario::Tick),
            Event::Listen => {
                return Ok(Scenario::Listen(Box::new(Listener {
                    endpoint: head.endpoint.context("--hook listen requires --endpoint")?.to_string(),
                    protocol: Protocol::Http,
                    tenant: None,
                    agent_id: "agent".into(),
                    agent_ip: "127.0.0.1".into(),
                    claims: claims.as_ref().map(input::claims_json),
                    hosts: Vec::new(),
                    port: None,
                })));
            }
            Event::Connect => {
                ensure!(head.endpoint.is_some(), "--hook connect requires --endpoint");
                head.connection = Some(Protocol::Tcp);
            }
            Event::Request | Event::Authenticate => {}
        }
        if let Some(claims) = &claims {
            input::set_claims(&mut head, claims);
        }
        let body = read_body(self.body.as_deref())?;
        Ok(Scenario::Request(Box::new(Request {
            head,
            body: Chunks::new([body], Default::default()),
            responses: response.into_iter().collect(),
            rejected: None,
            authenticate: (self.hook == Event::Authenticate).then_some(true),
        })))
    }

    fn service_response(&self) -> anyhow::Result<Option<ServiceResponse>> {
        if self.response.is_none() && self.response_header.is_empty() && self.response_body.is_none() {
            return Ok(None);
        }
        Ok(Some(ServiceResponse {
            status: input::status(self.response).context("--response")?,
            headers: input::header_lines("--response-header", &self.response_header)?,
            body: Chunks::new([read_body(self.response_body.as_deref())?], Default::default()),
            error: None,
            upstream: None,
        }))
    }
}

/// Splits `NAME=VALUE`. The error omits the argument, which may be a secret.
fn pair<'a>(flag: &str, value_name: &str, argument: &'a str) -> anyhow::Result<(String, &'a str)> {
    let pair = argument.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, value) = pair.with_context(|| format!("{flag}: expected NAME={value_name}"))?;
    Ok((name.to_owned(), value))
}

fn read_body(argument: Option<&str>) -> anyhow::Result<Bytes> {
    let text = argument.unwrap_or_default();
    let Some(path) = text.strip_prefix('@') else { return Ok(Bytes::from(text.to_owned())) };
    let mut body = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(MAX_BODY_FILE + 1).read_to_end(&mut body))
        .with_context(|| format!("read {path}"))?;
    ensure!(body.len() as u64 <= MAX_BODY_FILE, "{path}: a body may have at most 16 MiB");
    Ok(body.into())
}

/// [`Flags`] on the `run` command, and their defaults on any other.
pub(super) struct RunOnly(pub(super) Flags);

impl clap::Args for RunOnly {
    fn augment_args(command: Command) -> Command {
        if command.get_name() == "run" { <Flags as clap::Args>::augment_args(command) } else { command }
    }

    fn augment_args_for_update(command: Command) -> Command {
        <RunOnly as clap::Args>::augment_args(command)
    }
}

impl FromArgMatches for RunOnly {
    fn from_arg_matches(matches: &ArgMatches) -> Result<RunOnly, clap::Error> {
        // `--hook` has a default, so it is present wherever it is defined.
        let is_run = matches.try_contains_id("hook").unwrap_or(false);
        Ok(RunOnly(if is_run { Flags::from_arg_matches(matches)? } else { Flags::default() }))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = RunOnly::from_arg_matches(matches)?;
        Ok(())
    }
}
