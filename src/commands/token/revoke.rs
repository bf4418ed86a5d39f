//! The `piko token revoke` command.

use std::io::Write as _;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use hyper::Method;
use piko_auth::{fingerprint, sign};
use serde_json::Value;

use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::reload::{closed_summary, plural};
use crate::commands::support::{process, secrets};

/// Revoke tokens on all nodes, and close their tunnels.
#[derive(clap::Args)]
#[command(
    group(clap::ArgGroup::new("selector").args(["file", "id", "subject"])),
    group(clap::ArgGroup::new("tokens").required(true).multiple(true).args(["file", "id", "subject", "tenant"])),
    after_help = "Examples: PIKO_STATUS_TOKEN=… piko token revoke agent.token\n          \
                  PIKO_STATUS_TOKEN=… piko token revoke --subject device-17 --tenant acme\n          \
                  PIKO_STATUS_TOKEN=… piko token revoke --tenant acme --block\n\
                  A revocation cannot be undone; issue a new token instead.\n\
                  Exit codes: 1 a node did not confirm or save it, 69 node unreachable, 77 admin token missing or rejected"
)]
pub(crate) struct Args {
    /// File with the token to revoke; `-` is standard input.
    #[arg(value_name = "FILE")]
    file: Option<String>,
    /// Revoke the token with this ID (jti).
    #[arg(long, value_name = "TEXT")]
    id: Option<String>,
    /// Revoke all tokens issued until now with this subject (sub).
    #[arg(long, value_name = "TEXT")]
    subject: Option<String>,
    /// Tenant of the tokens; alone, revoke all its tokens issued until now. Default: the default tenant for a subject,
    /// otherwise any tenant.
    #[arg(long, value_name = "TEXT")]
    tenant: Option<String>,
    /// Time within which the tokens expire, such as 30d; the revocation is then dropped. Default: keep it forever.
    #[arg(long, value_name = "TIME", value_parser = secrets::parse_lifetime, conflicts_with = "file")]
    expires: Option<Duration>,
    /// Also refuse new tokens of the subject or tenant, until --lift.
    #[arg(long, conflicts_with_all = ["file", "id", "expires"])]
    block: bool,
    /// Lift a block. Tokens issued before it stay revoked. For a tenant that was deleted and put back, accept the
    /// tokens from before the deletion again.
    #[arg(long, conflicts_with_all = ["file", "id", "expires", "block"])]
    lift: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let (kind, value, expires_at) = selector(&args)?;
    let expires_at = expires_at.map(|at| at.to_string());
    let mut query = vec![(kind, value.as_str())];
    if let Some(tenant) = args.tenant.as_deref()
        && kind != "tenant"
    {
        query.push(("tenant", tenant));
    }
    query.extend(args.block.then_some(("block", "true")));
    query.extend(args.lift.then_some(("lift", "true")));
    query.extend(expires_at.as_deref().map(|at| ("expires_at", at)));
    let admin = Admin::new(args.admin)?;
    let response = process::block_on_current_thread(admin.send(Method::POST, "/revocations", &query))??;

    let nodes =
        response["nodes"].as_array().context("the response lists no nodes; is this an admin port?")?;
    let output = match args.json {
        true => crate::json::pretty(&response)?,
        false => summary(&response["revocation"], nodes, args.lift),
    };
    process::print(output.as_bytes())?;
    let of_cluster = response["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
    for warning in nodes.iter().filter_map(warning).chain(of_cluster.map(str::to_owned)) {
        let _ = writeln!(std::io::stderr(), "warning: {warning}");
    }
    let complete = nodes.iter().all(|node| node["storage"] == "disk" || node["storage"] == "memory");
    Ok(ExitCode::from(u8::from(!complete)))
}

/// The query parameter that selects the tokens, its value, and when they expire.
fn selector(args: &Args) -> anyhow::Result<(&'static str, String, Option<u64>)> {
    let now = UNIX_EPOCH.elapsed().context("the clock is before 1970")?;
    let expires = args.expires.filter(|lifetime| !lifetime.is_zero());
    let expires_at = expires.map(|lifetime| now.saturating_add(lifetime).as_secs());
    match (&args.file, &args.id, &args.subject) {
        (Some(file), ..) => {
            let token = secrets::read(file)?;
            let claims = sign::read(&token)?.claims;
            let expires_at = claims.get("exp").and_then(Value::as_f64).map(|at| at.ceil() as u64);
            Ok(match claims.get("jti").and_then(Value::as_str) {
                Some(id) => ("id", id.to_owned(), expires_at),
                None => ("fingerprint", fingerprint(token.trim()), expires_at),
            })
        }
        (_, Some(id), _) if sign::read(id).is_ok() => {
            bail!("--id is a whole token; pass the file that contains it instead")
        }
        (_, Some(id), _) => Ok(("id", id.clone(), expires_at)),
        (.., Some(subject)) if sign::read(subject).is_ok() => {
            bail!("--subject is a whole token; pass the file that contains it instead")
        }
        (.., Some(subject)) => Ok(("subject", subject.clone(), expires_at)),
        (None, None, None) => Ok((
            "tenant",
            args.tenant.clone().context("specify a token file, --id, --subject or --tenant")?,
            expires_at,
        )),
    }
}

/// What was revoked, what that closed, and what it leaves open.
fn summary(entry: &Value, nodes: &[Value], is_lift: bool) -> String {
    let [kind, value, tenant] =
        ["kind", "value", "tenant"].map(|key| entry[key].as_str().unwrap_or_default());
    let scope = match (kind, tenant) {
        ("tenant", _) => String::new(),
        ("subject", "") => " of the default tenant".to_owned(),
        (_, "") => " of any tenant".to_owned(),
        _ => format!(" of tenant {tenant}"),
    };
    let confirmed = nodes.iter().filter(|node| node["storage"].is_string()).count();
    let target = format!("{kind} {value}{scope} on {confirmed} of {} nodes", nodes.len());
    if is_lift && entry["deleted"] == true {
        return format!(
            "undid the last deletion of {target}\nits tokens are valid again, unless they are revoked or older \
             than an earlier deletion\n"
        );
    }
    if is_lift {
        return format!("lifted the block of {target}\ntokens issued before the block stay revoked\n");
    }
    let counts = ["tunnels", "connections"]
        .map(|key| nodes.iter().filter_map(|node| node["closed"][key].as_u64()).sum::<u64>());
    let mut closed = match counts {
        [0, 0] => "nothing: no tunnel or client connection had such a token".to_owned(),
        [tunnels, clients] => closed_summary(tunnels, clients),
    };
    let silent = nodes.iter().filter(|node| node["closed"].is_null()).count() as u64;
    if silent == nodes.len() as u64 {
        closed = "an unknown number of connections: no node sent a count".to_owned();
    } else if silent > 0 {
        closed += &format!(" (not counting {} that sent no count)", plural(silent, "node"));
    }
    let mut text = format!("revoked {target}\nclosed {closed}\n");
    if (kind, tenant, counts) == ("subject", "", [0, 0]) {
        text +=
            "for a subject of another tenant, add --tenant; `piko agents` shows the tenant of each agent\n";
    }
    text + match kind {
        _ if entry["blocked"] == true => "new tokens are refused until you lift the block with --lift\n",
        "subject" | "tenant" => "new tokens are still accepted; to refuse them too, add --block\n",
        _ => "",
    }
}

fn warning(node: &Value) -> Option<String> {
    let id = node["id"].as_str().unwrap_or("a node");
    Some(match node["storage"].as_str() {
        Some("disk") => return None,
        Some("memory") => format!("{id} has no data_dir: the revocation is lost if all nodes restart"),
        Some(_) => format!("{id} enforces the revocation but could not save it; see its log"),
        None => format!("{id} did not confirm: {}", node["error"].as_str().unwrap_or("unknown error")),
    })
}
