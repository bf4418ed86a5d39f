//! Checks of the dynamic source and its entries.

use piko_gateway::CompiledDocument;
use piko_gateway::config::Config;
use serde_json::Value;

use super::report::Report;
use crate::commands::client::admin::Admin;

const NAME: &str = "dynamic source";
const HINT: &str = "see docs/reference/dynamic.md";

/// Fetches `dynamic.url`. Only a running node reads the store.
pub(super) async fn check(report: &mut Report, config: &Config, admin: Option<&Admin>) {
    if !config.dynamic.is_enabled() {
        return;
    }
    let findings = match admin {
        _ if !config.dynamic.store => Some(match CompiledDocument::fetch(config).await {
            Ok(compiled) => (compiled.errors, compiled.warnings),
            Err(error) => (vec![error], Vec::new()),
        }),
        Some(admin) => of_node(admin).await,
        None => None,
    };
    let Some((errors, warnings)) = findings else {
        return report.skip(
            NAME,
            "the store's entries are only checked through a running node's admin port".to_owned(),
        );
    };
    if errors.is_empty() {
        report.good(NAME, "every entry is valid".to_owned());
    }
    for error in errors {
        report.problem(NAME, error, HINT);
    }
    for warning in warnings {
        report.warn(NAME, warning, "");
    }
}

/// The errors and warnings that a node reports.
async fn of_node(admin: &Admin) -> Option<(Vec<String>, Vec<String>)> {
    let local = admin.get("/status/cluster/nodes/local").await.ok()?;
    let status = admin.get("/status/config").await.ok()?;
    let node = status["nodes"].as_array()?.iter().find(|node| node["id"] == local["id"])?;
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let errors = node["errors"].as_array()?.iter().map(|row| &row["error"]).chain([&node["source_error"]]);
    let warnings = node["warnings"].as_array().into_iter().flatten();
    Some((errors.filter_map(text).collect(), warnings.filter_map(text).collect()))
}
