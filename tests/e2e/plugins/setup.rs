//! Deploying plugins: built-in plugins, preflight checks, status, and machines with little address space.

use piko_test_support::program::{Node, ShellWrapper, run};
use serde_json::{Value, json};

use crate::piko;
use crate::plugins::hooks::{component, setup, write};

/// Runs `piko` and returns its exit code, and stdout followed by stderr.
fn cli(args: &[&str]) -> (Option<i32>, String) {
    let output = run(piko(), args);
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[tokio::test]
async fn builtin_plugin_runs_and_survives_a_reload() {
    let config = json!({ "keys": [{ "key": "change-me", "tenant": "acme" }] });
    let s = setup(json!([{ "name": "keys", "path": "builtin:api-key", "config": config }])).await;
    assert_eq!(s.get("/", &[("x-piko-endpoint", "a")]).await.status, 401);
    assert_eq!(s.get("/", &[("x-piko-endpoint", "a"), ("x-api-key", "change-me")]).await.status, 200);
    s.node.program.signal("HUP");
    piko_test_support::eventually("the reload is applied", || async {
        s.node.program.log().contains("reloaded").then_some(())
    })
    .await;
    assert_eq!(s.plugin().await["version"], 1, "an unchanged plugin is not loaded again");
}

#[test]
fn every_shipped_plugin_is_listed_and_accepts_its_example() {
    let (_, list) = cli(&["plugin", "list"]);
    let lines: Vec<_> = list.lines().collect();
    let shipped = std::fs::read_dir(component("api-key").parent().unwrap()).unwrap();
    for file in shipped.map(|entry| entry.unwrap().file_name()) {
        let Some(name) = file.to_str().unwrap().strip_suffix(".wasm") else { continue };
        let path = format!("builtin:{name}");
        let at = lines.iter().position(|line| *line == path).unwrap_or_else(|| panic!("no {path}: {list}"));
        let config = lines[at + 2].strip_prefix("  config: ").unwrap();
        let key = format!("key={}", "k".repeat(32));
        let grants = ["--secret", "signing_key=secret", "--secret", &key, "--mock", "api={status: 404}"];
        let run = ["plugin", "run", &path, "--config", config, "--endpoint", "app"];
        let (code, output) = cli(&[&run[..], &grants].concat());
        assert!(code == Some(0) && output.contains("verdict: "), "{path}: {output}");
    }
}

#[test]
fn live_check_reports_every_plugin_that_a_node_would_reject() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.yaml");
    let junk = dir.path().join("junk.wasm");
    std::fs::write(&junk, "junk").unwrap();
    let check = |plugins: Value| {
        let any = json!({ "bind_addr": "127.0.0.1:0" });
        let cluster = json!({ "gossip": any, "peer": any });
        let config =
            json!({ "proxy": any, "upstream": any, "admin": any, "cluster": cluster, "plugins": plugins });
        std::fs::write(&file, config.to_string()).unwrap();
        cli(&["config", "check", "--live", file.to_str().unwrap()])
    };
    let valid = json!({ "name": "page", "path": "builtin:maintenance", "config": "Back soon." });
    let (code, output) = check(json!([valid]));
    assert_eq!(code, Some(0), "{output}");

    let no_routes = json!({ "name": "routes", "path": "builtin:path-router" });
    let (code, output) = check(json!([{ "name": "junk", "path": junk }, valid, no_routes]));
    assert_eq!(code, Some(78), "{output}");
    for expected in
        ["plugins[0].path", "is not a WebAssembly component", "plugins[2].path", "missing field `routes`"]
    {
        assert!(output.contains(expected), "{expected}: {output}");
    }

    let (code, output) = check(json!([{ "name": "keys", "path": "builtin:apikey" }]));
    assert_eq!(code, Some(78), "{output}");
    assert!(
        output.contains("builtin:apikey is not a built-in plugin; expected one of: admission, api-key,"),
        "{output}"
    );
}

#[tokio::test]
async fn status_shows_endpoint_patterns_that_match_nothing() {
    let endpoints = ["a", "b*", "?", "typo", "typo-*"];
    let s = setup(json!([{ "name": "x", "path": component("chaos"), "endpoints": endpoints }])).await;
    assert_eq!(s.plugin().await["unmatched_endpoints"], json!(["typo", "typo-*"]));
}

#[tokio::test]
async fn plugins_run_with_limited_address_space() {
    let dir = tempfile::tempdir().unwrap();
    let config =
        write(&dir, &json!([{ "name": "x", "path": component("maintenance"), "config": "Back soon." }]));
    let limited = ShellWrapper::new(piko(), "ulimit -v 16000000 &&", "");
    let node = Node::start(&limited.path, &[], &[&config]);
    node.ready().await;
    let response =
        piko_test_support::client::get(node.proxy, "/", &[("x-piko-endpoint", "a")]).await.unwrap();
    assert!(response.text().contains("Back soon."), "{}", response.text());
    assert!(node.program.log().contains("on-demand allocator"), "{}", node.program.log());
}

#[test]
fn plugin_test_covers_claims_and_the_response_hook() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cases.yaml");
    let test = |cases: Value| {
        std::fs::write(
            &file,
            json!({ "plugin": component("chaos"), "config": "x", "cases": cases }).to_string(),
        )
        .unwrap();
        cli(&["plugin", "test", file.to_str().unwrap()])
    };
    let claims = json!({
        "request": "GET /",
        "headers": { "x-chaos": "claims" },
        "claims": { "sub": "alice" },
        "expect": { "status": 200, "body": r#"{"sub":"alice"}"# },
    });
    let response = |seen: &str| {
        let expect = json!({ "status": 404, "headers": { "x-seen": seen, "server": null } });
        json!({ "request": "GET /", "response": { "status": 404, "headers": { "server": "a" }, "expect": expect } })
    };
    let (code, output) = test(json!([claims, response("404")]));
    assert_eq!(code, Some(0), "{output}");
    let (code, output) = test(json!([response("200")]));
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains(r#"response header x-seen: expected "200", got "404""#), "{output}");
}
