//! The `piko token verify` command, which uses the same verifier as a node.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use piko_auth::{AdminScope, AuthConfig, Claims, Guard, Jwks, NotAdmin, Verifier, VerifyError, sign};
use piko_gateway::config::Config;
use piko_wire::{EndpointKey, TenantId};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::show::{self, TokenArgs};
use crate::commands::support::exit::NotPermitted;
use crate::commands::support::process::KEY_VARIABLE;
use crate::commands::support::{process, secrets};

/// Check whether a node would accept a token. Exits with 0 if so, or with 77 and the reason.
#[derive(clap::Args)]
#[command(after_help = "Example: piko token verify agent.token --key-file agents.key --endpoint my-endpoint")]
pub(crate) struct Args {
    #[command(flatten)]
    token: TokenArgs,
    /// File with the secret, PEM public key or JWKS; `-` is standard input [env: PIKO_TOKEN_KEY, the key itself].
    #[arg(long, short, value_name = "FILE")]
    key_file: Option<String>,
    /// Verify as a node with this configuration would.
    #[arg(long = "config.path", value_name = "FILE", conflicts_with = "key_file")]
    config: Option<String>,
    /// Port whose authentication settings to use.
    #[arg(long, value_name = "port", requires = "config", default_value = "upstream",
          value_parser = ["upstream", "proxy", "admin"])]
    port: String,
    /// Also check that the token permits this endpoint.
    #[arg(long, value_name = "TEXT")]
    endpoint: Option<String>,
    /// Verify for this tenant (connect.tenant_id, x-piko-tenant-id).
    #[arg(long, value_name = "TEXT")]
    tenant: Option<String>,
    /// Required issuer (iss).
    #[arg(long, value_name = "TEXT", conflicts_with = "config")]
    issuer: Option<String>,
    /// Required audience (aud).
    #[arg(long, value_name = "TEXT", conflicts_with = "config")]
    audience: Option<String>,
}

pub(super) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let tenant = args.tenant.map(|tenant| tenant.parse().with_context(|| format!("--tenant: {tenant:?}")));
    let tenant: Option<TenantId> = tenant.transpose()?;
    let (verifier, own) = match &args.config {
        Some(file) => {
            let (auth, own) = port_auth(file, &args.port, tenant.as_ref())?;
            (Verifier::new(&auth).context("read the key")?.context("no verification key is configured")?, own)
        }
        None => {
            let auth = AuthConfig {
                issuer: args.issuer.unwrap_or_default(),
                audience: args.audience.unwrap_or_default(),
                ..AuthConfig::default()
            };
            (key_verifier(args.key_file, auth)?, false)
        }
    };
    let token = args.token.read()?;
    let token = token.trim();
    let claims = process::block_on(check(&verifier, token))?;
    let mut claims = claims.map_err(|flaw| NotPermitted(format!("refused: the token {flaw}")))?;
    if let Some(tenant) = &tenant
        && own
    {
        let tenant_claims = claims.for_tenant_key(tenant);
        claims = tenant_claims
            .ok_or_else(|| NotPermitted("refused: the token belongs to another tenant".into()))?;
    }
    if let (Some(file), Some(claimed), false) = (&args.config, claims.tenant(), own)
        && port_auth(file, &args.port, Some(claimed))?.1
    {
        return Err(NotPermitted(format!("refused: the tenant {claimed} has its own keys")).into());
    }
    if let Some(file) = &args.config
        && args.port == "admin"
    {
        check_admin_rights(file, &claims)?;
    }
    if let Some(endpoint) = args.endpoint {
        let endpoint = endpoint.parse().with_context(|| format!("--endpoint: {endpoint:?}"))?;
        let tenant = tenant.or_else(|| claims.tenant().cloned());
        let key = EndpointKey { tenant, endpoint };
        if !claims.permits(&key) {
            return Err(NotPermitted(format!("refused: the token is valid, but not for {key}")).into());
        }
    }
    let read = sign::read(token)?;
    let description = show::describe(&read, std::time::SystemTime::now());
    process::print(
        format!("valid: a node would accept this token, unless it has been revoked\n\n{description}\n")
            .as_bytes(),
    )?;
    Ok(ExitCode::SUCCESS)
}

/// Verifies a token, fetching the JWKS first if one is configured.
async fn check(verifier: &Verifier, token: &str) -> Result<Claims, VerifyError> {
    let stop = CancellationToken::new();
    let set = verifier.key_set();
    let refresh_task = set.clone().map(|set| tokio::spawn(Jwks::keep(set, stop.clone(), || {})));
    if let Some(set) = set {
        set.fetched_once().await;
    }
    let checked = verifier.check(token).await;
    stop.cancel();
    if let Some(refresh_task) = refresh_task {
        // Returns immediately, since it was canceled.
        let _ = refresh_task.await;
    }
    checked
}

/// Checks that a valid token has rights on the admin port, which depends on the keys of the other ports.
fn check_admin_rights(file: &str, claims: &Claims) -> anyhow::Result<()> {
    let Config { proxy, upstream, admin, .. } = piko_config::check_file(Path::new(file), true)?;
    let admin = Guard::new(&admin.auth)?;
    let clients = Guard::for_clients(&proxy.auth, proxy.tenants().map(|(id, tenant)| (id, &tenant.auth)))?;
    let agents = Guard::for_agents(&upstream.auth, upstream.tenants())?;
    let granted = || AdminScope::granted(claims, &admin, &[&clients, &agents]);
    // A key set counts as shared until it has been fetched.
    if granted() == Err(NotAdmin::GrantsEndpoints) {
        process::block_on(fetch(clients.key_sets().chain(agents.key_sets()).collect()))?;
    }
    granted().map_err(|reason| NotPermitted(format!("refused: the token's {reason}")))?;
    Ok(())
}

/// Fetches each key set once.
async fn fetch(sets: Vec<Arc<Jwks>>) {
    let stop = CancellationToken::new();
    let refresh_tasks: JoinSet<()> =
        sets.iter().map(|set| Jwks::keep(set.clone(), stop.clone(), || {})).collect();
    for set in &sets {
        set.fetched_once().await;
    }
    stop.cancel();
    refresh_tasks.join_all().await;
}

/// Returns a port's authentication settings, and whether they are the tenant's own.
fn port_auth(file: &str, port: &str, tenant: Option<&TenantId>) -> anyhow::Result<(AuthConfig, bool)> {
    let config: Config = piko_config::check_file(Path::new(file), true)?;
    let own = tenant.and_then(|tenant| match port {
        "upstream" => {
            config.upstream.tenants.iter().find(|one| one.id == tenant.as_str()).map(|one| one.auth.clone())
        }
        "proxy" => config.proxy.tenants.get(tenant.as_str()).map(|one| one.auth.clone()),
        _ => None,
    });
    if let Some(auth) = own.filter(AuthConfig::is_enabled) {
        return Ok((auth, true));
    }
    let auth = match port {
        "proxy" => config.proxy.auth,
        "admin" => config.admin.auth,
        _ if !config.upstream.tenants.is_empty() => {
            bail!("{file} has upstream.tenants: specify the token's tenant with --tenant")
        }
        _ => config.upstream.auth,
    };
    if !auth.is_enabled() {
        bail!("{file} has no key in {port}.auth: that port does not require a token");
    }
    Ok((auth, false))
}

/// Builds a verifier from a key and the claim requirements in `auth`.
fn key_verifier(file: Option<String>, mut auth: AuthConfig) -> anyhow::Result<Verifier> {
    let text = match &file {
        Some(file) => secrets::read(file)?,
        None => std::env::var(KEY_VARIABLE)
            .with_context(|| format!("no key: use --key-file or set {KEY_VARIABLE}"))?,
    };
    let key = text.trim();
    let from_key_set = |set: &str| Verifier::from_key_set(set.as_bytes(), &auth).map_err(anyhow::Error::from);
    if key.starts_with('{') {
        return from_key_set(key);
    }
    if key.contains("PRIVATE KEY-----") {
        // Verify with the public key, as a node would.
        let set = sign::Signer::from_text(key)?.key_set().context("cannot derive a public key")?;
        return from_key_set(&set.to_string());
    }
    if !key.contains("-----BEGIN") {
        auth.hmac_secret_key = serde_json::from_value(key.into())?;
        return Verifier::new(&auth).context("read the secret")?.context("the key file is empty");
    }
    let rsa = AuthConfig { rsa_public_key: key.to_owned(), ..auth.clone() };
    let ecdsa = AuthConfig { ecdsa_public_key: key.to_owned(), ..auth };
    let found = [rsa, ecdsa].iter().find_map(|auth| Verifier::new(auth).ok().flatten());
    found.context(
        "unsupported public key: expected RSA of 2048 bits or more, P-256 or P-384 in PEM format; \
            for Ed25519, use the key set (FILE.jwks.json)",
    )
}
