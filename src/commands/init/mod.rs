//! The `piko init` command: the configuration and keys of a public server with automatic certificates.

mod files;
mod input;
mod instructions;
mod package;
mod site;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::value_parser;
use piko_wire::EndpointId;

use crate::commands::support::{process, sandbox};
use site::Site;

/// Set up a public server with automatic certificates.
#[derive(clap::Args)]
#[command(after_help = "Example: piko init --domain example.com --email ops@example.com\n\
                  Writes server.yaml, agents.key, agent.token, admin.key, admin.token and cluster.secret. Existing files are never replaced.\n\
                  With the Debian package, pass --dir /etc/piko. That fills in the package's stock server.yaml, and its server.env.")]
pub(crate) struct Args {
    /// Domain whose subdomains are the endpoints. Prompted for on a terminal.
    #[arg(long, value_name = "NAME", value_parser = input::domain)]
    domain: Option<String>,
    /// Contact address for the certificate authority. Prompted for on a terminal.
    #[arg(long, value_name = "ADDRESS", value_parser = input::email)]
    email: Option<String>,
    /// The endpoint that the first token permits, along with NAME-*.
    #[arg(long, value_name = "NAME", default_value = "app", value_parser = input::endpoint)]
    endpoint: EndpointId,
    /// Directory for the configuration, the keys and the node's data.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// ACME directory of the certificate authority. Default: Let's Encrypt.
    #[arg(long, value_name = "URL", value_parser = input::directory)]
    acme_directory: Option<String>,
    /// PEM file of the CAs to trust when connecting to the ACME directory. Default: the system's.
    #[arg(long, value_name = "FILE")]
    acme_ca: Option<PathBuf>,
    /// Port for clients and agents.
    #[arg(long, value_name = "PORT", default_value_t = 443, value_parser = value_parser!(u16).range(1..))]
    https_port: u16,
    /// Port that redirects to HTTPS and serves HTTP-01 challenges.
    #[arg(long, value_name = "PORT", default_value_t = 80, value_parser = value_parser!(u16).range(1..))]
    http_port: u16,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    if args.https_port == args.http_port {
        bail!("--https-port and --http-port are both {}: use different ports", args.http_port);
    }
    if let Some(port) =
        [args.https_port, args.http_port].into_iter().find(|port| files::PRIVATE_PORTS.contains(port))
    {
        bail!("port {port} is one of the node's own (8001 to 8004): use a different port");
    }
    if let Some(path) = &args.acme_ca {
        piko_units::file::read_pem(path).with_context(|| format!("--acme-ca: read {}", path.display()))?;
    }
    let dir = absolute(&args.dir)?;
    // Before the prompts, so that nobody types in vain.
    let is_packaged = package::is_placeholder(&dir.join(files::CONFIG));
    files::check_absent(&dir, is_packaged)?;
    if let Some(path) = args.acme_ca.as_deref()
        && is_packaged
    {
        sandbox::check_visible(path, package::DIR).context("--acme-ca")?;
        if sandbox::is_private(path) {
            bail!("--acme-ca: the service runs as its own user, which cannot read {}", path.display());
        }
    }
    let site = Site {
        domain: input::or_prompt(args.domain, "--domain", "Domain (such as example.com)", input::domain)?,
        email: input::or_prompt(
            args.email,
            "--email",
            "Email address for the certificate authority",
            input::email,
        )?,
        endpoint: args.endpoint,
        dir,
        is_packaged,
        acme_directory: args.acme_directory,
        acme_ca: args.acme_ca.as_deref().map(absolute).transpose()?,
        https_port: args.https_port,
        http_port: args.http_port,
    };
    let token = files::write(&site)?;
    process::print(instructions::render(&site, &token).as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Paths are absolute, so that the node finds its files from any working directory.
fn absolute(path: &Path) -> anyhow::Result<PathBuf> {
    let absolute = std::path::absolute(path).with_context(|| format!("resolve {}", path.display()))?;
    if absolute.to_str().is_none() {
        bail!("{} is not valid UTF-8, which the configuration requires", absolute.display());
    }
    Ok(absolute)
}
