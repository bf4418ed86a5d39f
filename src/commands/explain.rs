//! The `piko explain` command: a running node's routing decision for a request.

use std::fmt::Write as _;
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use http::Method;
use serde_json::Value;
use url::Url;

use super::support::raw_path::raw_path;
use super::support::table::{Look, table};
use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::support::process;

/// Show how a request would be routed, and why.
#[derive(clap::Args)]
#[command(after_help = "Nothing is sent to the endpoint, and no plugin is called.\n\
                  Examples: piko explain my-endpoint\n          \
                  piko explain https://my-endpoint.example.com/path --server.url http://node-1:8002\n\
                  Exit codes: 0 it would be served, 1 it would not, 69 node unreachable, 77 token missing or rejected")]
pub(crate) struct Args {
    #[command(flatten)]
    admin: AdminArgs,
    /// A URL, which is routed by its host, or an endpoint as in `x-piko-endpoint`. Write a tenant's endpoint as
    /// acme/my-endpoint.
    #[arg(value_name = "ENDPOINT|URL")]
    target: String,
    /// Explain a TCP connection, as made by `piko forward`. Implied by a tcp:// or udp:// URL.
    #[arg(long)]
    tcp: bool,
    /// The destination of a TCP connection, as in `piko forward tcp --to`. Implies --tcp.
    #[arg(long, value_name = "HOST:PORT")]
    to: Option<String>,
    /// Request method.
    #[arg(long, short = 'X', value_name = "METHOD")]
    method: Option<String>,
    /// Path and query. Default: that of the URL, or /.
    #[arg(long, value_name = "PATH")]
    path: Option<String>,
    /// Request header, as in curl; may be repeated.
    #[arg(long, short = 'H', value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// The client's address. Without it, IP lists are skipped.
    #[arg(long, value_name = "IP")]
    client_ip: Option<String>,
    /// Assume that the client passes this method: login, token, basic_auth, client_cert, forward_auth or plugin. Default: login
    /// with --user or --claims, otherwise none.
    #[arg(long, value_name = "METHOD")]
    via: Option<String>,
    /// The client's user name.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The client's claims, such as '{"groups": ["sales"]}'.
    #[arg(long, value_name = "JSON")]
    claims: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let text = args.target.as_str();
    let target = Target::parse(text)?;
    let admin = Admin::new(args.admin)?;
    let tcp = args.tcp || target.tcp || args.to.is_some();
    let mut query = vec![target.query(), ("protocol", if tcp { "tcp" } else { "http" })];
    // Not a value of `protocol`, which nodes of release 0.3.0 would refuse.
    query.extend(Url::parse(text).is_ok_and(|url| url.scheme() == "udp").then_some(("udp", "true")));
    let path = args.path.or_else(|| raw_path(text));
    let optional = [
        ("destination", &args.to),
        ("method", &args.method),
        ("path", &path),
        ("client_ip", &args.client_ip),
        ("via", &args.via),
        ("user", &args.user),
        ("claims", &args.claims),
    ];
    query.extend(optional.into_iter().filter_map(|(key, value)| Some((key, value.as_deref()?))));
    query.extend(args.header.iter().map(|header| ("header", header.as_str())));
    let result = process::block_on(admin.send(Method::GET, "/status/explain", &query))?;
    let explained = result.with_context(|| format!("failed to explain {text}"))?;
    let shown = match args.json {
        true => crate::json::pretty(&explained)?,
        false => render(text, &explained),
    };
    process::print(shown.as_bytes())?;
    Ok(ExitCode::from(u8::from(explained["served"] != true)))
}

#[derive(Debug, PartialEq, Eq)]
struct Target {
    host: Option<String>,
    endpoint: Option<String>,
    tcp: bool,
}

impl Target {
    fn parse(text: &str) -> anyhow::Result<Target> {
        if !text.contains("://") {
            return Ok(Target { host: None, endpoint: Some(text.to_owned()), tcp: false });
        }
        let url = Url::parse(text).with_context(|| format!("{text:?} is not a valid URL"))?;
        // Policies see a UDP flow as a TCP connection.
        let tcp = matches!(url.scheme(), "tcp" | "udp");
        match url.host_str() {
            // As in `piko forward`, the host of a tcp:// URL is the endpoint.
            Some(host) if tcp => Ok(Target { host: None, endpoint: Some(host.to_owned()), tcp }),
            Some(host) => Ok(Target { host: Some(host.to_owned()), endpoint: None, tcp }),
            None => bail!("{text:?} has no host"),
        }
    }

    fn query(&self) -> (&str, &str) {
        match (&self.host, &self.endpoint) {
            (Some(host), _) => ("host", host),
            (None, endpoint) => ("endpoint", endpoint.as_deref().unwrap_or_default()),
        }
    }
}

/// Renders the explanation as text.
fn render(request: &str, explained: &Value) -> String {
    let as_text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let list = |name: &str| explained[name].as_array().cloned().unwrap_or_default();
    let mut text = String::new();
    let mut line = |name: &str, detail: String| {
        // Writing to a string does not fail.
        let _ = writeln!(text, "{name:<10} {detail}");
    };
    line("request", request.to_owned());
    line("node", as_text(&explained["node"]));
    line("rule", as_text(&explained["rule"]));
    if let Some(endpoint) = explained["endpoint"].as_str() {
        let wildcard = explained["listener"].as_str().map(|listener| format!(", served by {listener}"));
        line("endpoint", format!("{endpoint}{}", wildcard.unwrap_or_default()));
    }
    if let Some(destination) = explained["destination"].as_str() {
        line("to", destination.to_owned());
    }
    let policy = &explained["policy"];
    for step in policy["steps"].as_array().into_iter().flatten() {
        line(
            "policy",
            format!(
                "{}: {} ({})",
                as_text(&step["rule"]),
                as_text(&step["result"]),
                as_text(&step["detail"])
            ),
        );
    }
    if let Some(allowed) = policy["allowed"].as_bool() {
        let by = policy["rule"].as_str().map(|rule| format!(" by {rule}")).unwrap_or_default();
        let verdict = if allowed {
            "allowed"
        } else if policy["code"].is_string() {
            "denied"
        } else {
            "handled"
        };
        line("decision", format!("{verdict}{by}"));
    }
    let plugins: Vec<_> = list("plugins").iter().map(as_text).collect();
    if !plugins.is_empty() {
        line(
            "plugins",
            format!("{}: run in this order, and may respond or reroute the request", plugins.join(", ")),
        );
    }
    for limit in list("limits") {
        let at = as_text(&limit["at"]);
        let max = &limit["most"];
        line(
            "limit",
            format!("{} of {max} in flight at the {at}, {} waiting", limit["at_work"], limit["waiting"]),
        );
    }
    let error = &explained["error"];
    match error["code"].as_str() {
        Some(code) => {
            let gone =
                error["gone_s"].as_u64().map(|seconds| format!(", gone for {seconds} s")).unwrap_or_default();
            line(
                "served by",
                format!(
                    "none: {} {code}: {}{gone} (docs/reference/errors.md)",
                    error["status"],
                    as_text(&error["words"])
                ),
            );
        }
        None if policy["allowed"] == false => {
            line("served by", format!("the node, with status {}", policy["status"]))
        }
        None => line("served by", "one of the following, weighted by share".to_owned()),
    }
    for note in list("notes") {
        line("note", as_text(&note));
    }
    if error["code"].is_string() && !request.contains("://") && request.contains(['.', ':']) {
        line("note", format!("this was treated as an endpoint name; for a host, write http://{request}"));
    }
    if !list("ways").is_empty() {
        text.push('\n');
        text += &table(&explained["ways"], Look::of_stdout());
    }
    text
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn url_is_queried_by_host_and_name_by_endpoint() {
        let query = |text: &str| {
            let target = Target::parse(text).unwrap();
            let (name, value) = target.query();
            (name.to_owned(), value.to_owned(), target.tcp)
        };
        let is = |name: &str, value: &str, tcp| (name.to_owned(), value.to_owned(), tcp);
        assert_eq!(query("https://a.example.com:8443/x?y"), is("host", "a.example.com", false));
        assert_eq!(query("acme/photos.s3"), is("endpoint", "acme/photos.s3", false));
        assert_eq!(query("tcp://my-database"), is("endpoint", "my-database", true));
        assert_eq!(query("udp://my-dns"), is("endpoint", "my-dns", true));
        assert!(Target::parse("http://").is_err());
    }

    /// A bare host is treated as an endpoint name, so `endpoint_unknown` alone would be misleading.
    #[test]
    fn host_without_scheme_gets_a_hint() {
        let unserved =
            serde_json::json!({ "node": "n", "error": { "code": "endpoint_unknown", "status": 502 } });
        assert!(render("web.example.com", &unserved).contains("write http://web.example.com"));
        for request in ["web", "http://web.example.com"] {
            assert!(!render(request, &unserved).contains("write http"), "{request}");
        }
        assert!(!render("photos.s3", &serde_json::json!({ "node": "n" })).contains("write http"));
    }
}
