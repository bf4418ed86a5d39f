//! The `piko status` command.

use std::cell::Cell;
use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Subcommand, ValueEnum, value_parser};
use serde_json::Value;

use super::support::table::{Look, table};
use super::support::time::timestamp;
use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::client::responder::{Responder, SEE_CLUSTER, SEE_OTHER_NODE};
use crate::commands::support::process;

/// Show the status of the cluster.
#[derive(clap::Args)]
#[command(after_help = "Examples: piko status endpoints\n          \
                  piko status cluster nodes -o table --watch\n\
                  Exit codes: 69 node unreachable, 77 token missing or rejected, 1 any other error")]
pub(crate) struct Args {
    #[command(flatten)]
    admin: AdminArgs,
    /// Output format [default: table for `endpoints` and with --watch, otherwise yaml].
    #[arg(long, short, global = true, value_name = "output")]
    output: Option<Output>,
    /// Refresh every SECONDS (default 2), until Ctrl-C.
    #[arg(long, short, global = true, value_name = "SECONDS", num_args = 0..=1, require_equals = true,
          default_missing_value = "2", value_parser = value_parser!(u64).range(1..=3600))]
    watch: Option<u64>,
    #[command(subcommand)]
    subject: Subject,
}

#[derive(Clone, Copy, ValueEnum)]
enum Output {
    Yaml,
    Json,
    Table,
}

#[derive(Subcommand)]
enum Subject {
    /// List the cluster's endpoints with their upstreams and nodes.
    Endpoints,
    /// Inspect the cluster's nodes.
    #[command(subcommand)]
    Cluster(ClusterSubject),
    /// Inspect a node's endpoints.
    #[command(subcommand)]
    Proxy(ProxySubject),
    /// Inspect a node's upstreams.
    #[command(subcommand)]
    Upstream(UpstreamSubject),
    /// List a node's plugins with their versions, state, calls and errors.
    Plugins,
    /// List a node's certificates with their source, state and expiry.
    Certificates,
    /// Show each node's revision, digest of policies and invalid entries. Exits with 1 if the nodes differ, or one
    /// does not respond.
    Config,
    /// Inspect gossip membership.
    #[command(subcommand)]
    Gossip(GossipSubject),
}

#[derive(Subcommand)]
enum ClusterSubject {
    /// List all known nodes.
    Nodes {
        /// Only nodes in this state.
        #[arg(long, value_name = "status", value_parser = ["active", "unreachable", "left"])]
        status: Option<String>,
    },
    /// Show one node and its endpoints.
    #[command(after_help = "Example: piko status cluster node local")]
    Node {
        /// Node ID, or `local`.
        id: String,
    },
}

#[derive(Subcommand)]
enum ProxySubject {
    /// List a node's endpoints with the addresses of their agents.
    Endpoints,
}

#[derive(Subcommand)]
enum UpstreamSubject {
    /// List a node's endpoints with their upstream counts.
    Endpoints,
    /// List a node's agents with their tunnels, and the other nodes they are connected to.
    Agents,
    /// List a node's ejected upstreams with the reason and duration.
    Health,
}

#[derive(Subcommand)]
enum GossipSubject {
    /// List all nodes known to gossip.
    Nodes,
    /// Show one node's gossip entries.
    #[command(after_help = "Example: piko status gossip node local")]
    Node {
        /// Node ID, or `local`.
        id: String,
    },
}

/// The admin API query for a subject.
struct Query {
    /// Name used in error messages.
    name: &'static str,
    /// Path relative to `/status/`.
    path: String,
    /// Key that wraps the result in YAML output.
    list: Option<&'static str>,
}

impl Subject {
    /// Where to find more, if the subject covers only the node that responds.
    fn advice(&self) -> Option<&'static str> {
        match self {
            Subject::Proxy(_) | Subject::Upstream(_) => Some(SEE_CLUSTER),
            Subject::Plugins | Subject::Certificates => Some(SEE_OTHER_NODE),
            Subject::Endpoints | Subject::Cluster(_) | Subject::Config | Subject::Gossip(_) => None,
        }
    }

    fn query(&self) -> Query {
        let of = |name, path: &str, list| Query { name, path: path.to_owned(), list };
        match self {
            Subject::Endpoints => of("endpoints", "cluster/endpoints", Some("endpoints")),
            Subject::Cluster(ClusterSubject::Nodes { .. }) => {
                of("cluster nodes", "cluster/nodes", Some("nodes"))
            }
            Subject::Cluster(ClusterSubject::Node { id }) => {
                of("cluster node", &format!("cluster/nodes/{id}"), None)
            }
            Subject::Proxy(ProxySubject::Endpoints) => {
                of("proxy endpoints", "proxy/endpoints", Some("endpoints"))
            }
            Subject::Upstream(UpstreamSubject::Endpoints) => {
                of("upstream endpoints", "upstream/endpoints", None)
            }
            Subject::Upstream(UpstreamSubject::Agents) => of("upstream agents", "upstream/agents", None),
            Subject::Upstream(UpstreamSubject::Health) => of("upstream health", "upstream/health", None),
            Subject::Certificates => of("certificates", "certificates", Some("certificates")),
            Subject::Config => of("config", "config", None),
            Subject::Plugins => of("plugins", "plugins", Some("plugins")),
            Subject::Gossip(GossipSubject::Nodes) => of("gossip nodes", "gossip/nodes", Some("nodes")),
            Subject::Gossip(GossipSubject::Node { id }) => {
                of("gossip node", &format!("gossip/nodes/{id}"), None)
            }
        }
    }
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Query { name, path, list } = args.subject.query();
    let path = format!("/status/{path}");
    let admin = Admin::new(args.admin)?;
    let watch = args.watch.map(Duration::from_secs);
    let output = match args.output {
        Some(output) => output,
        None if matches!(args.subject, Subject::Endpoints) || watch.is_some() => Output::Table,
        None => Output::Yaml,
    };
    let status = match &args.subject {
        Subject::Cluster(ClusterSubject::Nodes { status }) => status.as_deref(),
        _ => None,
    };
    let may_differ = Cell::new(false);
    let show = |mut response: Value| -> anyhow::Result<String> {
        if matches!(args.subject, Subject::Config) {
            let unresponsive = response["unresponsive"].as_array().map_or(&[][..], Vec::as_slice);
            for node in unresponsive {
                let _ = writeln!(std::io::stderr(), "warning: node {node} did not respond, so it may differ");
            }
            may_differ.set(response["consistent"] == false || !unresponsive.is_empty());
        }
        if let Some(status) = status
            && let Some(nodes) = response.as_array_mut()
        {
            nodes.retain(|node| node["status"] == status);
        }
        Ok(match (output, list) {
            (Output::Json, _) => crate::json::pretty(&response)?,
            (Output::Table, Some("endpoints")) if response.as_array().is_some_and(Vec::is_empty) => {
                "no endpoints are registered\n".to_owned()
            }
            (Output::Table, Some("certificates")) => table(&with_timestamps(response), Look::of_stdout()),
            (Output::Table, _) if matches!(args.subject, Subject::Config) => {
                table(&response["nodes"], Look::of_stdout())
            }
            (Output::Table, _) => table(&response, Look::of_stdout()),
            (Output::Yaml, Some(list)) => serde_yaml::to_string(&serde_json::json!({ list: response }))?,
            (Output::Yaml, None) => serde_yaml::to_string(&response)?,
        })
    };
    let print_note = |responder: &Responder| {
        if let Some(advice) = args.subject.advice() {
            responder.print_note(advice);
        }
    };
    process::block_on(async {
        let fetch = || async {
            let result = admin.get_with_responder(&path).await;
            let (response, responder) = result.with_context(|| format!("failed to get {name}"))?;
            anyhow::Ok((show(response)?, responder))
        };
        // Fail immediately if the first request fails, even with --watch.
        let (text, responder) = fetch().await?;
        let Some(pause) = watch else {
            process::print(text.as_bytes())?;
            print_note(&responder);
            return anyhow::Ok(());
        };
        let mut result = anyhow::Ok((text, responder));
        loop {
            let text = match &result {
                Ok((text, _)) => frame(text),
                Err(error) => frame(&format!("{error:#}\n")),
            };
            if !process::try_print(text.as_bytes())? {
                return Ok(());
            }
            // The note comes last, because a frame clears the terminal.
            if let Ok((_, responder)) = &result {
                print_note(responder);
            }
            tokio::time::sleep(pause).await;
            result = fetch().await;
        }
    })??;
    Ok(ExitCode::from(u8::from(may_differ.get() && watch.is_none())))
}

/// Formats the Unix times in a list of objects.
fn with_timestamps(mut list: Value) -> Value {
    let fields = list.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut).flatten();
    for (_, value) in fields.filter(|(key, _)| key.ends_with("_at")) {
        if let Some(seconds) = value.as_u64() {
            *value = timestamp(seconds).into();
        }
    }
    list
}

/// One refresh of `--watch`. It replaces the previous one on a terminal, and is appended otherwise.
fn frame(text: &str) -> String {
    match std::io::stdout().is_terminal() {
        // Move the cursor home and erase below it, which avoids flicker (ECMA-48, CUP and ED).
        true => format!("\x1b[H\x1b[J{text}"),
        false => format!("{text}\n"),
    }
}
