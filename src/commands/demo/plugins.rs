//! The demo's plugins: one routes a path to an endpoint, and one requires an API key there.

use std::io::Write;

use piko_plugin_host::PluginConfig;
use serde_json::json;

/// The endpoint that the plugins route to and protect.
pub(super) const ENDPOINT: &str = "my-api";
/// Distinctive, because the route also applies to requests for the user's own endpoints.
const PREFIX: &str = "/my-api";
const KEY: &str = "demo-key";

pub(super) fn config() -> serde_json::Result<Vec<PluginConfig>> {
    let routes = json!({"routes": [{"path": PREFIX, "endpoint": ENDPOINT, "strip_prefix": true}]});
    let keys = json!({"keys": [{"key": KEY, "tenant": "acme"}]});
    // `make demo` builds without optimization, which slows every call into the node.
    let timeout = "1s";
    serde_json::from_value(json!([
        {"name": "routes", "path": "builtin:path-router", "timeout": timeout, "config": routes},
        {"name": "keys", "path": "builtin:api-key", "timeout": timeout, "endpoints": [ENDPOINT], "config": keys},
    ]))
}

pub(super) fn print_instructions(out: &mut impl Write, port: u16) -> std::io::Result<()> {
    writeln!(
        out,
        "Plugins route {PREFIX} to the endpoint `{ENDPOINT}`, strip the prefix and require an API key:\n"
    )?;
    writeln!(out, "  curl http://localhost:{port}{PREFIX}/orders")?;
    writeln!(out, "  curl http://localhost:{port}{PREFIX}/orders -H \"x-api-key: {KEY}\"\n")
}
