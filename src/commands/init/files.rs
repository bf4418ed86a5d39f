//! The generated configuration, keys and token.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use piko_auth::EndpointGrant;
use piko_auth::sign::{self, Signer};
use serde_json::{Map, Value, json};

use super::package;
use super::site::{AGENT_LABEL, Site};
use crate::commands::support::secrets;

pub(super) const CONFIG: &str = "server.yaml";
pub(super) const KEY: &str = "agents.key";
pub(super) const TOKEN: &str = "agent.token";
const ADMIN_KEY: &str = "admin.key";
pub(super) const ADMIN_TOKEN: &str = "admin.token";
const SECRET: &str = "cluster.secret";

/// Lifetime of the first tokens.
pub(super) const TOKEN_DAYS: u64 = 365;
/// The upstream, admin, gossip and peer ports.
pub(super) const PRIVATE_PORTS: RangeInclusive<u16> = 8001..=8004;

/// Fails if `dir` has one of the files.
pub(super) fn check_absent(dir: &Path, is_packaged: bool) -> anyhow::Result<()> {
    let names: &[&str] = if is_packaged {
        &[KEY, TOKEN, ADMIN_KEY, ADMIN_TOKEN]
    } else {
        &[CONFIG, KEY, TOKEN, ADMIN_KEY, ADMIN_TOKEN, SECRET]
    };
    if let Some(path) = names.iter().map(|name| dir.join(name)).find(|path| path.symlink_metadata().is_ok()) {
        let hint = match dir == Path::new(package::DIR) {
            true => "piko-server.service reads only this directory, so move the file aside to start over",
            false => "choose another directory with --dir",
        };
        bail!("{} already exists and may be in use: {hint}", path.display());
    }
    Ok(())
}

/// Writes all files or none, and returns the token.
pub(super) fn write(site: &Site) -> anyhow::Result<String> {
    // With a key pair, the configuration holds no secret and the signing key can leave the server.
    let pair = sign::new_pair("ES256")?;
    let token = Signer::from_text(&pair.private)?.sign(&claims(agent_grants(site))?, None)?;
    // A separate key, or the admin port would accept agents' tokens.
    let admin = sign::new_pair("ES256")?;
    let admin_claims = claims(json!({ "endpoints": [], "admin": "write" }))?;
    let admin_line = Signer::from_text(&admin.private)?.sign(&admin_claims, None)? + "\n";
    let config = config(site, [pair.public.as_str(), admin.public.as_str()]);
    let secret = secrets::random()?;
    let token_line = format!("{token}\n");
    let secret_line = format!("{secret}\n");
    std::fs::create_dir_all(&site.dir).with_context(|| format!("create {}", site.dir.display()))?;
    let [key_file, token_file, admin_key_file, admin_token_file, secret_file, config_file] =
        [KEY, TOKEN, ADMIN_KEY, ADMIN_TOKEN, SECRET, CONFIG].map(|name| site.dir.join(name));
    let files = [
        (key_file.as_path(), pair.private.as_str(), true),
        (token_file.as_path(), token_line.as_str(), true),
        (admin_key_file.as_path(), admin.private.as_str(), true),
        (admin_token_file.as_path(), admin_line.as_str(), true),
        (secret_file.as_path(), secret_line.as_str(), true),
        (config_file.as_path(), config.as_str(), false),
    ];
    if !site.is_packaged {
        return secrets::write_all_new(&files).map(|()| token);
    }
    let keys = &files[..4];
    secrets::write_all_new(keys)?;
    let written =
        package::add_secret(&site.dir, &secret).and_then(|()| package::replace(&config_file, &config));
    if let Err(e) = written {
        for (path, ..) in keys {
            let _ = std::fs::remove_file(path);
        }
        return Err(e);
    }
    Ok(token)
}

fn agent_grants(Site { endpoint, .. }: &Site) -> Value {
    let prefix = EndpointGrant::Prefix { prefix: format!("{endpoint}-") };
    json!({ "endpoints": [endpoint.to_string(), prefix], "ports": ["auto"] })
}

fn claims(grants: Value) -> anyhow::Result<Map<String, Value>> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).context("the clock is before 1970")?.as_secs();
    let mut claims = Map::new();
    claims.insert("piko".into(), grants);
    claims.insert("jti".into(), format!("{:032x}", rand::random::<u128>()).into());
    claims.insert("iat".into(), now.into());
    claims.insert("exp".into(), (now + TOKEN_DAYS * 24 * 3600).into());
    Ok(claims)
}

/// A YAML scalar. JSON strings are valid YAML.
fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

fn config(site: &Site, public_keys: [&str; 2]) -> String {
    let Site { domain, https_port, http_port, .. } = site;
    let url = quoted(&site.url("*"));
    let email = quoted(&site.email);
    let (data_dir, secret) = match site.is_packaged {
        true => (quoted(package::DATA_DIR), format!("# The secret is in {}.", package::ENVIRONMENT)),
        false => (quoted(&site.path("data")), format!("secret_file: {}", quoted(&site.path(SECRET)))),
    };
    let mut authority = String::new();
    if let Some(directory) = &site.acme_directory {
        authority += &format!("\n    directory: {}", quoted(directory));
    }
    if let Some(path) = &site.acme_ca {
        authority += &format!("\n    tls: {{root_cas: {}}}", quoted(&path.to_string_lossy()));
    }
    let [public_key, admin_key] = public_keys.map(|key| key.lines().collect::<Vec<_>>().join("\n      "));
    let ports = site.public_ports();
    format!(
        r#"# A public Piko server. See docs/start/public-server.md.

# Certificates, the ACME account and revoked tokens.
data_dir: {data_dir}

proxy:
  bind_addr: ":{https_port}"
  redirect_bind_addr: ":{http_port}"
  domains: ["{domain}"]
  public_url: {url}
  agent_host: "{AGENT_LABEL}.{domain}"
  # Clients connect directly, so their forwarding headers are not trusted.
  trusted_proxies: []
  # Otherwise, anyone could reach TCP and UDP endpoints with `piko forward`. See docs/guides/tcp.md.
  anonymous_forward: false
  ports:
    # For agents with --remote-port, if their token grants it.
    range: {ports}
  acme:
    email: {email}{authority}

upstream:
  # Agents on other machines connect through proxy.agent_host.
  bind_addr: 127.0.0.1:8001
  auth:
    # Verifies the tokens that {KEY} signs.
    ecdsa_public_key: |
      {public_key}

admin:
  bind_addr: 127.0.0.1:8002
  open_probes: true
  auth:
    # Verifies the tokens that {ADMIN_KEY} signs, such as {ADMIN_TOKEN}.
    ecdsa_public_key: |
      {admin_key}

cluster:
  {secret}
  # To add nodes, listen on a private network instead. See docs/guides/cluster.md.
  gossip:
    bind_addr: 127.0.0.1:8003
  peer:
    bind_addr: 127.0.0.1:8004
"#
    )
}
