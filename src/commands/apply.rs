//! The `piko apply` command.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use hyper::Method;
use piko_auth::Revocation;
use piko_config::limits::MAX_BYTES;
use piko_config::{Fragment, escape, reject_paths_as_secrets};
use piko_gateway::config::Config;
use serde_json::Value;

use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::reload::weakened_guards;
use crate::commands::support::process;

/// The number of keys that lead to an entry, as in `proxy.endpoints.NAME`.
const ENTRY_DEPTH: usize = 3;

/// Write policies and tenants to a cluster that has dynamic.store.
#[derive(clap::Args)]
#[command(after_help = "Example: PIKO_STATUS_TOKEN=… piko apply -f policies.yaml --dry-run\n\
                  All entries apply, or none; an export applies all that it can. See docs/guides/configuration-api.md.\n\
                  Exit codes: 69 node unreachable, 77 token missing or rejected, 1 refused or not confirmed by every node")]
pub(crate) struct Args {
    /// YAML or JSON with proxy.endpoints, proxy.tenants and upstream.tenants, or - for standard input. Repeatable.
    #[arg(long, short, value_name = "FILE", required = true)]
    file: Vec<String>,
    /// Delete the dynamic entries that no file has.
    #[arg(long)]
    prune: bool,
    /// Check the file and show the diff, but change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let (document, entries) = match &args.file[..] {
        [file] => {
            let text = mark_export(read(file)?);
            // The node reports a file that cannot be parsed.
            if let Ok(part) = Fragment::<Config>::default().parse(text.as_bytes()) {
                check_secrets(&part, file)?;
            }
            (text, None)
        }
        files => {
            let (mut document, tenants) = read_all(files)?;
            let text = document.to_string();
            let revocations = document.as_object_mut().and_then(|root| root.remove("revocations"));
            (text, revocations.map(|exported| (document.to_string(), tenants, exported)))
        }
    };
    let admin = Admin::new(args.admin)?;
    let method = if args.prune { Method::PUT } else { Method::PATCH };
    let send = async |body: String, dry_run: bool| {
        let query = [("dry_run", if dry_run { "true" } else { "false" })];
        admin.send_body(method.clone(), "/config", &query, body.into()).await
    };
    let response = process::block_on_current_thread(async {
        // A restore stores invalid entries too, which must not extend to the files beside an export.
        if let Some((entries, tenants, exported)) = entries {
            check_not_deleted(&admin, &tenants, exported).await?;
            send(entries, true).await?;
        }
        send(document, args.dry_run).await
    })?;
    let response = response.with_context(|| format!("failed to apply {}", escape(&args.file.join(", "))))?;

    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let changes = list(&response["changes"]);
    let nodes = list(&response["nodes"]);
    let mut lines = Vec::new();
    for change in &changes {
        lines.push(format!("{} {}", text(&change["entry"]), text(&change["action"])));
        for key in list(&change["keys"]) {
            let side = |sign, side| Some(format!("  {sign} {}: {}", text(&key["key"]), key.get(side)?));
            lines.extend([side('-', "before"), side('+', "after")].into_iter().flatten());
        }
    }
    lines.extend(
        response["revocations"].as_u64().map(|count| format!("revocations and blocks restored: {count}")),
    );
    lines.extend(weakened_guards(&response));
    lines.extend(nodes.iter().filter_map(|node| {
        Some(format!("warning: node {}: {}", text(&node["id"]), node["warning"].as_str()?))
    }));
    lines.extend(list(&response["warnings"]).iter().map(|warning| format!("warning: {}", text(warning))));
    let failed: Vec<_> = nodes.iter().filter(|node| node["applied"] != true).collect();
    lines.extend(failed.iter().map(|node| {
        format!("warning: node {} did not confirm: {}", text(&node["id"]), text(&node["error"]))
    }));
    let count = match changes.len() {
        0 => "no changes".to_owned(),
        1 => "1 change".to_owned(),
        count => format!("{count} changes"),
    };
    lines.push(match args.dry_run {
        true => format!("{count} (dry run)"),
        false => format!(
            "{count}; revision {} is in effect on {} of {} nodes",
            text(&response["revision"]),
            nodes.len() - failed.len(),
            nodes.len()
        ),
    });
    process::print(lines.iter().map(|line| format!("{}\n", escape(line))).collect::<String>().as_bytes())?;
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn read(file: &str) -> anyhow::Result<String> {
    piko_units::file::read_text_limited(Path::new(file), MAX_BYTES as u64)
        .with_context(|| format!("read {}", escape(file)))
}

/// Adds the key that marks an export, which 0.5.0 omits if nothing is revoked. Its exports are known by their exact bytes.
fn mark_export(text: String) -> String {
    let Ok(read) = serde_json::from_str::<Value>(&text) else { return text };
    let mut export = serde_json::json!({
        "proxy": { "endpoints": read["proxy"]["endpoints"], "tenants": read["proxy"]["tenants"] },
        "upstream": { "tenants": read["upstream"]["tenants"] },
    });
    if format!("{export}\n") != text {
        return text;
    }
    export["revocations"] = Value::Array(Vec::new());
    export.to_string()
}

/// Joins the files into one document, so that they apply as one write. Also returns the IDs of the tenants in those that
/// are no export.
fn read_all(files: &[String]) -> anyhow::Result<(Value, Vec<Value>)> {
    let mut tenants = Vec::new();
    let fragment = Fragment::<Config>::default();
    let mut document = Value::Null;
    for file in files {
        let part = fragment.parse(read(file)?.as_bytes());
        if let Some(part) = part.as_ref().ok().filter(|part| part.get("revocations").is_none()) {
            tenants.extend(
                part["proxy"]["tenants"]
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(|(id, _)| Value::from(id.as_str())),
            );
            tenants.extend(
                part["upstream"]["tenants"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .map(|tenant| tenant["id"].clone()),
            );
        }
        if let Ok(part) = &part {
            check_secrets(part, file)?;
        }
        if let Err(message) = part.and_then(|part| merge(&mut document, part, &[])) {
            bail!("{}: {}", escape(file), escape(&message));
        }
    }
    Ok((document, tenants))
}

/// Rejects a path in place of a tenant's secret. The node cannot, since the path is one of this machine.
fn check_secrets(part: &Value, file: &str) -> anyhow::Result<()> {
    // An export must restore what was in effect.
    if part.get("revocations").is_some() {
        return Ok(());
    }
    let root = serde_yaml::to_value(part)?;
    if let Err(invalid) = reject_paths_as_secrets(&root, |_| Some(Path::new(file))) {
        bail!(escape(&format!("{file}: {}: {}", invalid.key, invalid.message)));
    }
    Ok(())
}

/// The node would take these tenants for part of the export, and undo their predecessors' deletions.
async fn check_not_deleted(admin: &Admin, tenants: &[Value], exported: Value) -> anyhow::Result<()> {
    let known = admin.get("/status/revocations").await?;
    let known = known.as_array().into_iter().flatten().filter(|entry| entry["deleted"] == true);
    // The node reports an invalid list.
    let exported: Vec<Revocation> = serde_json::from_value(exported).unwrap_or_default();
    let exported = exported.iter().filter_map(|entry| Some(Value::from(entry.deleted_tenant()?.as_str())));
    match known.map(|entry| entry["value"].clone()).chain(exported).find(|id| tenants.contains(id)) {
        Some(id) => bail!("tenant {id} was deleted before; apply the export first, and then the other files"),
        None => Ok(()),
    }
}

/// `into` is null where no earlier file has the key. The node finds duplicates in a list.
fn merge(into: &mut Value, part: Value, path: &[&str]) -> Result<(), String> {
    let key = || if path.is_empty() { "the document".to_owned() } else { path.join(".") };
    match (into, part) {
        (_, Value::Null) => return Err(format!("{}: has no value; for none, write {{}} or []", key())),
        (into, Value::Object(fields)) if path.len() < ENTRY_DEPTH && (into.is_null() || into.is_object()) => {
            if into.is_null() {
                *into = serde_json::json!({});
            }
            for (name, value) in fields {
                merge(&mut into[name.as_str()], value, &[path, &[name.as_str()]].concat())?;
            }
        }
        (Value::Array(items), Value::Array(more)) => items.extend(more),
        (into, part) if into.is_null() => *into = part,
        _ => return Err(format!("{}: is also in an earlier file; keep it in one", key())),
    }
    Ok(())
}
