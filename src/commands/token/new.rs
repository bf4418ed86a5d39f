//! The `piko token new` command.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use piko_auth::sign::{ALGORITHMS, Signer};
use piko_auth::{AdminScope, EndpointGrant, PortGrant};
use piko_gateway::config::parse_host;
use piko_wire::TenantId;
use serde_json::{Map, Value, json};

use crate::commands::support::process::KEY_VARIABLE;
use crate::commands::support::{process, secrets};

/// Create a signed token.
#[derive(clap::Args)]
#[command(
    after_help = "Example: piko token new --key-file agents.key --endpoints my-endpoint --expires 90d --out agent.token"
)]
pub(crate) struct Args {
    /// File with the secret or PEM private key; `-` is standard input [env: PIKO_TOKEN_KEY, the key itself].
    #[arg(long, short, value_name = "FILE")]
    key_file: Option<String>,
    /// Endpoints that the token permits: a name, 'dev-*' for those with a prefix, or '*.name' for those under a name.
    /// By default it permits none.
    #[arg(long, short, value_name = "NAME,...", value_delimiter = ',')]
    endpoints: Vec<String>,
    /// Custom domains that the agent may claim (piko.hosts); *.name grants all names under it.
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', value_parser = parse_host, requires = "endpoints")]
    hosts: Vec<String>,
    /// Public ports that the agent may request (piko.ports): 15432, 15000-15099, or auto for one that the node chooses.
    #[arg(long, value_name = "PORT,...", value_delimiter = ',', value_parser = parse_ports, requires = "endpoints")]
    ports: Vec<String>,
    /// Tenant that the token belongs to (piko.tenant).
    #[arg(long, value_name = "TEXT")]
    tenant: Option<String>,
    /// Additional tenants that the token may access (piko.tenants).
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    tenants: Vec<String>,
    /// Lifetime, such as 12h or 90d; 0 for no expiry.
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = secrets::parse_lifetime)]
    expires: Duration,
    /// Issuer claim (iss).
    #[arg(long, value_name = "TEXT")]
    issuer: Option<String>,
    /// Audience claim (aud).
    #[arg(long, value_name = "TEXT")]
    audience: Option<String>,
    /// Subject claim (sub), which identifies the holder in the access log.
    #[arg(long, value_name = "TEXT")]
    subject: Option<String>,
    /// Key ID. Default: the thumbprint of the public key.
    #[arg(long, value_name = "TEXT")]
    kid: Option<String>,
    /// Signing algorithm. Default: inferred from the key (HS256 for a secret, RS256 for RSA).
    #[arg(long, short, value_name = "algorithm", value_parser = ALGORITHMS)]
    algorithm: Option<String>,
    /// Create a token for the admin port. Without a scope, as in `--admin read`, it may do everything.
    #[arg(long, conflicts_with = "endpoints")]
    admin: bool,
    /// The scope of an admin token (piko.admin): read for probes, metrics and status, or write for commands too.
    #[arg(value_name = "SCOPE", value_parser = ["read", "write"], requires = "admin")]
    scope: Option<String>,
    /// File with a JSON object of additional claims, for plugins. Flags take precedence, as does the default of --expires.
    #[arg(long, value_name = "FILE")]
    claims_file: Option<String>,
    /// File to write, readable only by its owner. An existing token is replaced, and keeps its group's access unless
    /// all users had access. Default: standard output.
    #[arg(long, short, value_name = "FILE")]
    out: Option<String>,
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let key = match &args.key_file {
        Some(file) => secrets::read(file)?,
        None => match std::env::var(KEY_VARIABLE) {
            Ok(key) => key,
            Err(_) => {
                bail!("no key: use --key-file or set {KEY_VARIABLE}; `piko token key FILE` generates one")
            }
        },
    };
    let mut signer = Signer::from_text(&key).context("read the key")?;
    if let Some(algorithm) = &args.algorithm {
        signer = signer.with_algorithm(algorithm)?;
    }
    let token = signer.sign(&claims(args)?, args.kid.clone())?;
    match &args.out {
        Some(file) => super::file::write(Path::new(file), &format!("{token}\n"))?,
        None => process::print(format!("{token}\n").as_bytes())?,
    }
    Ok(ExitCode::SUCCESS)
}

fn parse_ports(text: &str) -> Result<String, &'static str> {
    PortGrant::parse(text).map(|_| text.to_owned()).ok_or("expected a value like 15432, 15000-15099 or auto")
}

fn claims(args: &Args) -> anyhow::Result<Map<String, Value>> {
    let mut claims: Map<String, Value> = match &args.claims_file {
        Some(file) => serde_json::from_str(&secrets::read(file)?)
            .with_context(|| format!("{file} is not a JSON object"))?,
        None => Map::new(),
    };
    let Args { endpoints, tenants, tenant, .. } = args;
    let parse = |text: &String| {
        text.parse::<EndpointGrant>()
            .with_context(|| format!("--endpoints: {text:?} is not NAME, PREFIX* or *.NAME"))
    };
    let endpoints = endpoints.iter().map(parse).collect::<anyhow::Result<Vec<_>>>()?;
    for tenant in tenants.iter().chain(tenant) {
        tenant.parse::<TenantId>().with_context(|| format!("tenant {tenant:?}"))?;
    }
    if endpoints.is_empty() && !args.admin && !claims.contains_key("piko") {
        bail!("the token would permit nothing: specify --endpoints or --admin");
    }
    if !endpoints.is_empty() || !tenants.is_empty() || tenant.is_some() || args.admin {
        let mut piko = claims.get("piko").and_then(Value::as_object).cloned().unwrap_or_default();
        if !endpoints.is_empty() || !piko.contains_key("endpoints") {
            piko.insert("endpoints".into(), json!(endpoints));
        }
        if let Some(scope) = &args.scope {
            piko.insert("admin".into(), scope.as_str().into());
        } else if args.admin {
            piko.entry("admin").or_insert(AdminScope::Write.as_str().into());
        }
        if let Some(tenant) = tenant {
            piko.insert("tenant".into(), tenant.as_str().into());
        }
        if !tenants.is_empty() {
            piko.insert("tenants".into(), json!(tenants));
        }
        for (claim, values) in [("hosts", &args.hosts), ("ports", &args.ports)] {
            if !values.is_empty() {
                piko.insert(claim.into(), json!(values));
            }
        }
        claims.insert("piko".into(), piko.into());
    }
    for (claim, text) in [("iss", &args.issuer), ("aud", &args.audience), ("sub", &args.subject)] {
        if let Some(text) = text {
            claims.insert(claim.into(), text.as_str().into());
        }
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).context("the clock is before 1970")?.as_secs();
    claims.entry("jti").or_insert_with(|| format!("{:032x}", rand::random::<u128>()).into());
    claims.insert("iat".into(), now.into());
    if !args.expires.is_zero() {
        claims.insert("exp".into(), (now + args.expires.as_secs()).into());
    }
    Ok(claims)
}
