//! The `piko token show` command.

use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use piko_auth::sign::{self, Read};
use piko_auth::{AdminScope, EndpointGrant};
use serde_json::Value;

use crate::commands::support::{process, secrets};

/// The rights of a token that has neither `piko.admin` nor endpoints.
const UNSCOPED: &str =
    "write (no scope), if its key is in admin.auth and no port with allow_all_endpoints accepts it";

/// The token argument. It names a file, since other local users can see arguments.
#[derive(clap::Args)]
pub(crate) struct TokenArgs {
    /// File with the token; `-` is standard input.
    #[arg(value_name = "FILE", default_value = "-")]
    token_file: String,
}

impl TokenArgs {
    pub(super) fn read(&self) -> anyhow::Result<String> {
        secrets::read(&self.token_file)
    }
}

/// Show a token's claims without verifying it.
#[derive(clap::Args)]
#[command(after_help = "Example: piko token show agent.token")]
pub(crate) struct Args {
    #[command(flatten)]
    token: TokenArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let read = sign::read(&args.token.read()?)?;
    let text = format!(
        "{}\n\nNot verified: anyone could have created this token. Use `piko token verify` to check that a node accepts it.\n",
        describe(&read, SystemTime::now())
    );
    process::print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Formats one line for each claim that a node uses, followed by all claims as JSON.
pub(super) fn describe(read: &Read, now: SystemTime) -> String {
    let list = |value: &Value| {
        let name = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let names = value.as_array().map(|names| names.iter().map(name).collect::<Vec<_>>());
        names.filter(|names| !names.is_empty()).map(|names| names.join(", "))
    };
    let piko = read.claims.get("piko").unwrap_or(&Value::Null);
    let text = |name: &str| {
        read.claims.get(name).map(|value| value.as_str().map_or(value.to_string(), str::to_owned))
    };
    let of_header = |name: &str| read.header[name].as_str().map(str::to_owned);
    let expires = match read.claims.get("exp").and_then(Value::as_f64) {
        Some(at) => relative_time(at, now),
        None => "never".into(),
    };
    let admin = match (piko.get("admin"), AdminScope::of(&read.claims)) {
        (None, _) if list(&piko["endpoints"]).is_some() => None,
        (None, _) if read.claims.contains_key("aud") => {
            Some(format!("{UNSCOPED}; with a provider's keys, admin.auth must also name its audience"))
        }
        (None, _) => Some(UNSCOPED.to_owned()),
        (Some(_), Some(scope)) => Some(scope.as_str().to_owned()),
        (Some(value), None) => Some(format!("none: {value} is neither read nor write")),
    };
    let endpoints: Value = EndpointGrant::all(&read.claims).iter().map(ToString::to_string).collect();
    let lines = [
        ("signed by", of_header("alg")),
        ("key (kid)", of_header("kid")),
        ("endpoints", Some(list(&endpoints).unwrap_or_else(|| "none: not valid for any endpoint".into()))),
        ("admin", admin),
        ("hosts", list(&piko["hosts"])),
        ("ports", list(&piko["ports"])),
        ("tenant", piko["tenant"].as_str().map(str::to_owned)),
        ("tenants", list(&piko["tenants"])),
        ("issuer", text("iss")),
        ("audience", text("aud")),
        ("subject", text("sub")),
        ("ID (jti)", text("jti")),
        ("not before", read.claims.get("nbf").and_then(Value::as_f64).map(|at| relative_time(at, now))),
        ("expires", Some(expires)),
    ];
    let lines = lines.into_iter().filter_map(|(name, value)| Some(format!("{name:<12}{}", value?)));
    let claims = crate::json::pretty(&read.claims).unwrap_or_default();
    lines.chain([format!("\n{}", claims.trim_end())]).collect::<Vec<_>>().join("\n")
}

/// Formats a token timestamp relative to `now`.
fn relative_time(seconds: f64, now: SystemTime) -> String {
    let at = Duration::try_from_secs_f64(seconds).ok().and_then(|since| UNIX_EPOCH.checked_add(since));
    let Some(at) = at else { return format!("{seconds} (invalid timestamp)") };
    match at.duration_since(now) {
        Ok(left) => format!("in {}", format_duration(left)),
        Err(past) => format!("{} ago", format_duration(past.duration())),
    }
}

/// Rounds to the nearest unit, so that 30 days does not show as 29 a second later.
fn format_duration(time: Duration) -> String {
    const HOUR: u64 = 3600;
    const DAY: u64 = 24 * HOUR;
    match time.as_secs() {
        s if s >= 2 * DAY => format!("{} days", (s + DAY / 2) / DAY),
        s if s >= 2 * HOUR => format!("{} hours", (s + HOUR / 2) / HOUR),
        s if s >= 120 => format!("{} minutes", (s + 30) / 60),
        s => format!("{s} seconds"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn describes_claims() {
        let claims = json!({ "piko": { "endpoints": ["a", "b"], "tenant": "acme" }, "exp": 1_000, "x": 1 });
        let read = Read { header: json!({ "alg": "HS256" }), claims: claims.as_object().unwrap().clone() };
        let output = |now| describe(&read, UNIX_EPOCH + Duration::from_secs(now));
        assert!(
            output(0).contains("endpoints   a, b\n") && output(0).contains("tenant      acme\n"),
            "{}",
            output(0)
        );
        assert!(output(0).contains("expires     in 17 minutes"), "{}", output(0));
        assert!(output(1_060).contains("expires     60 seconds ago"), "{}", output(1_060));
        let empty = Read { header: json!({}), claims: serde_json::Map::new() };
        assert!(describe(&empty, UNIX_EPOCH).contains("not valid for any endpoint"));
    }
}
