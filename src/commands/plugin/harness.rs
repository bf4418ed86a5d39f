//! Harness for `piko plugin run`, `bench` and `test`: a standalone plugin host and synthetic requests.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use piko_plugin_host::{Host, HostError, HostOptions, Isolation, PluginConfig, RequestHead, default_cache};
use piko_units::HumanDuration;
use serde_yaml::Value;

use crate::commands::support::static_directory::StaticDirectory;

/// Arguments of `piko plugin run` and `bench`.
#[derive(clap::Args)]
#[group(id = "harness")]
pub(crate) struct Args {
    /// WebAssembly component, or builtin:NAME.
    file: PathBuf,
    /// Configuration passed to init: YAML text, or @FILE to read it from a file.
    #[arg(long, value_name = "TEXT|@FILE")]
    config: Option<String>,
    /// Request method and target, such as 'GET /a?b=c'.
    #[arg(long, value_name = "METHOD TARGET", default_value = "GET /")]
    request: String,
    /// Request header, as in curl; may be repeated.
    #[arg(long, short = 'H', value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// Endpoint that the client requested.
    #[arg(long, value_name = "ID")]
    endpoint: Option<String>,
    /// Endpoints to report to the plugin as having an upstream.
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    live: Vec<String>,
}

impl Args {
    /// Builds the request head passed to the plugin.
    pub(super) fn head(&self) -> anyhow::Result<RequestHead> {
        let mut headers = Vec::new();
        for header in &self.header {
            headers.push(header.split_once(':').with_context(|| format!("-H {header:?} has no colon"))?);
        }
        head(&self.request, headers, self.endpoint.as_deref())
    }
}

/// A plugin and its simulated environment.
pub(super) struct Harness {
    pub(super) file: PathBuf,
    /// Configuration passed to `init`.
    pub(super) config: Value,
    /// Endpoints that have an upstream.
    pub(super) live: Vec<String>,
}

impl Harness {
    /// Creates a harness from command-line arguments.
    pub(super) fn new(args: &Args) -> anyhow::Result<Harness> {
        let config = match &args.config {
            None => Value::Null,
            Some(text) => {
                let text = match text.strip_prefix('@') {
                    Some(file) => {
                        piko_units::file::read_text(file.as_ref()).with_context(|| format!("read {file}"))?
                    }
                    None => text.clone(),
                };
                serde_yaml::from_str(&text).context("--config is not valid YAML")?
            }
        };
        Ok(Harness { file: args.file.clone(), config, live: args.live.clone() })
    }

    /// Starts a host with a chain of `count` copies of the plugin.
    pub(super) async fn host(&self, isolation: Isolation, count: u32) -> Result<Host, HostError> {
        let mut plugin = PluginConfig::new("plugin", &self.file);
        plugin.isolation = isolation;
        plugin.config = self.config.clone();
        // Generous, since a node takes its limit from its configuration.
        plugin.memory.0 = 128 << 20;
        // Generous, so that a busy machine does not fail the plugin.
        plugin.timeout = HumanDuration::secs(1);
        let options = HostOptions::new(Arc::new(StaticDirectory(self.live.clone())), default_cache());
        let named = |n: u32| PluginConfig { name: format!("plugin-{n}"), ..plugin.clone() };
        let plugins: Vec<_> = if count == 1 { vec![plugin] } else { (1..=count).map(named).collect() };
        Host::start(options, &plugins).await
    }
}

/// Builds a request from a local client. `line` is the method and target, such as `GET /a`.
pub(super) fn head<'a>(
    line: &str,
    fields: impl IntoIterator<Item = (&'a str, &'a str)>,
    endpoint: Option<&str>,
) -> anyhow::Result<RequestHead> {
    let (method, target) = line.split_once(' ').unwrap_or(("GET", line));
    if !target.starts_with('/') {
        bail!("request {line:?}: expected a method and a path, such as 'GET /a'");
    }
    let headers = header_map(fields)?;
    let authority =
        headers.get(http::header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("localhost");
    // Derive the client address as a node behind a load balancer would.
    let forwarded_for = headers
        .get("x-forwarded-for")
        .and_then(|value| value.to_str().ok()?.rsplit(',').next()?.trim().parse().ok());
    Ok(RequestHead {
        method: method.parse().with_context(|| format!("request {line:?}: invalid method"))?,
        target: target.into(),
        authority: authority.into(),
        scheme: "http".into(),
        client: forwarded_for.or(Some(std::net::Ipv4Addr::LOCALHOST.into())),
        claims: None,
        tenant: None,
        endpoint: endpoint.map(Into::into),
        headers: Arc::new(headers),
        ..RequestHead::default()
    })
}

pub(super) fn header_map<'a>(
    fields: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> anyhow::Result<http::HeaderMap> {
    let mut headers = http::HeaderMap::new();
    for (name, value) in fields {
        let invalid = || format!("header {name:?}: {value:?}");
        let name = http::HeaderName::try_from(name.trim()).with_context(invalid)?;
        headers.append(name, http::HeaderValue::try_from(value.trim()).with_context(invalid)?);
    }
    Ok(headers)
}
