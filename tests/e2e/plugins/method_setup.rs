//! The configuration of a plugin as a method of `any_of`, and the commands that check and explain it.

use std::path::{Path, PathBuf};

use piko_test_support::client::get;
use piko_test_support::program::run;
use serde_json::{Value, json};

use crate::piko;
use crate::policies::cluster::PolicyCluster;

pub(super) fn authenticator_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/authenticator.wasm")
}

fn authenticator() -> Value {
    json!({ "name": "auth", "path": authenticator_path(), "config": { "name": "auth" }, "timeout": "5s" })
}

fn api_key() -> Value {
    json!({ "name": "auth", "path": "builtin:api-key", "config": { "keys": [{ "key": "k", "tenant": "one" }] } })
}

fn with(mut value: Value, key: &str, setting: Value) -> Value {
    value[key] = setting;
    value
}

fn named() -> Value {
    json!({ "access": { "any_of": [{ "plugin": { "name": "auth" } }] } })
}

fn config(plugins: &[Value], entry: Value) -> Value {
    json!({ "plugins": plugins, "proxy": { "endpoints": { "app": entry } } })
}

/// Returns the exit code, and stdout followed by stderr.
fn cli(args: &[&str]) -> (i32, String) {
    let output = run(piko(), args);
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Runs a command whose last argument is a file with this content.
fn cli_with_file(args: &[&str], content: &Value) -> (i32, String) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file.yaml");
    std::fs::write(&file, content.to_string()).unwrap();
    cli(&[args, &[file.to_str().unwrap()]].concat())
}

fn check(mut config: Value) -> (i32, String) {
    let any = json!({ "bind_addr": "127.0.0.1:0" });
    config["proxy"]["bind_addr"] = any["bind_addr"].clone();
    config["upstream"] = any.clone();
    config["admin"] = any.clone();
    config["cluster"] = json!({ "gossip": any, "peer": any });
    cli_with_file(&["config", "check", "--live"], &config)
}

#[test]
fn a_method_that_cannot_work_is_a_configuration_error() {
    let maintenance = json!({ "name": "auth", "path": "builtin:maintenance", "config": "Back soon." });
    for (plugin, entry, error) in [
        (with(authenticator(), "name", json!("other")), named(), r#""auth" is not in plugins [other]"#),
        (with(authenticator(), "on_error", json!("allow")), named(), "remove its on_error"),
        (with(authenticator(), "endpoints", json!(["shop"])), named(), r#"add "app" to its endpoints"#),
        (maintenance, named(), "does not have that hook"),
        (authenticator(), json!({}), "would guard nothing"),
    ] {
        let (code, output) = check(config(&[plugin], entry));
        assert!(code == 78 && output.contains(error), "{error}: {output}");
    }
    for (plugin, entry) in [(authenticator(), named()), (api_key(), named()), (api_key(), json!({}))] {
        let (code, output) = check(config(&[plugin], entry));
        assert_eq!(code, 0, "{output}");
    }
}

#[test]
fn a_limit_that_cannot_see_a_plugins_users_causes_a_warning() {
    let by_header = json!({ "header": "x-tenant" });
    for (entry, by, warning) in [
        (json!({}), json!("identity"), Some("identity cannot see the users of the plugin auth")),
        (named(), by_header.clone(), Some("counts the client's own x-tenant")),
        (json!({}), by_header, Some("any_of: [{plugin: {name: auth}}]")),
        (named(), json!("identity"), None),
        (json!({}), json!("endpoint"), None),
    ] {
        let entry = with(entry, "rate_limit", json!({ "requests": 1, "by": by }));
        let (code, output) = cli_with_file(&["config", "check"], &config(&[api_key()], entry));
        assert_eq!(code, 0, "{output}");
        assert_eq!(output.contains("app.rate_limit.by"), warning.is_some(), "{output}");
        assert!(output.contains(warning.unwrap_or_default()), "{output}");
    }
}

#[tokio::test]
async fn a_reload_cannot_remove_a_named_plugin_or_its_hook() {
    let cluster = PolicyCluster::start(1, &["app"], config(&[authenticator()], named())).await;
    let node = &cluster.nodes[0];
    let maintenance = json!({ "name": "auth", "path": "builtin:maintenance", "config": "Back soon." });
    for (plugins, error) in [(vec![], "is not in plugins"), (vec![maintenance], "does not have that hook")] {
        std::fs::write(cluster.file(), config(&plugins, named()).to_string()).unwrap();
        node.program.signal("HUP");
        node.program.line_with(error).await;
        for (script, status) in [("skip Key", 401), (r#"allow {"sub": "ada"}"#, 200)] {
            let headers = [("x-piko-endpoint", "app"), ("x-auth", script)];
            assert_eq!(get(node.proxy, "/", &headers).await.unwrap().status, status, "{error}");
        }
    }
}

#[tokio::test]
async fn explain_simulates_a_plugins_user() {
    let mut entry = named();
    entry["access"]["any_of"][0]["plugin"]["claims"] = json!({ "sub": ["ada"] });
    let plugin = with(authenticator(), "token", json!(true));
    let cluster = PolicyCluster::start(1, &["app"], config(&[plugin], entry)).await;
    let url = format!("--server.url=http://{}", cluster.nodes[0].admin);
    for (client, code, expected) in [
        ("", 1, "assume that it does with `--via plugin --user NAME`"),
        ("--via plugin --user ada", 0, "allowed by app.access.any_of[0]"),
        ("--via plugin --user ada", 0, "the plugin auth may read the client's token"),
        ("--via plugin --user eve", 1, "403 access_denied"),
    ] {
        let args = Vec::from_iter(["explain", &url, "app"].into_iter().chain(client.split_whitespace()));
        let (actual, output) = cli(&args);
        assert!(actual == code && output.contains(expected), "{expected}: {output}");
    }
}

#[test]
fn plugin_test_checks_each_result_of_the_hook() {
    let test = |script: &str, expect: Value| {
        let case = json!({ "request": "GET /", "headers": { "x-auth": script }, "expect": expect });
        let file = json!({ "plugin": authenticator_path(), "config": { "name": "auth" }, "cases": [case] });
        cli_with_file(&["plugin", "test"], &file)
    };
    let allow = r#"remove-header x-auth; allow {"sub": "ada"}"#;
    let headers = json!({ "x-piko-auth-user": "ada", "x-auth": null });
    for (script, expect) in [
        (allow, json!({ "claims": { "sub": "ada", "email": null }, "headers": headers })),
        ("skip Key", json!({ "status": 401, "headers": { "www-authenticate": "Key" } })),
        ("deny 402", json!({ "status": 402 })),
        ("deny 200", json!({ "error": "plugin_failed" })),
    ] {
        let (code, output) = test(script, expect);
        assert_eq!(code, 0, "{script}: {output}");
    }
    let (code, output) = test(allow, json!({ "claims": { "sub": "eve" } }));
    assert!(code == 1 && output.contains("claim sub"), "{output}");
    assert_eq!(test("skip Key", json!({})).0, 1);
}
