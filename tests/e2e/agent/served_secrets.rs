//! An agent that serves the directory with its own configuration and secrets.

use std::os::unix::fs::symlink;

use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, cluster};
use serde_json::json;

use crate::cli::config_input::WorkDir;
use crate::piko;
use crate::tokens::token_for;

/// The login `user:password`, which a listener without `basic_auth` ignores.
const LOGIN: (&str, &str) = ("authorization", "Basic dXNlcjpwYXNzd29yZA==");

async fn status(node: &Node, path: &str) -> u16 {
    get(node.proxy, path, &[("x-piko-endpoint", "app"), LOGIN]).await.unwrap().status
}

#[tokio::test]
async fn secrets_from_flags_are_not_served_under_any_name() {
    let node = cluster(piko(), 1, &[]).await.remove(0);
    let token = token_for(&["app"]);
    let dir = WorkDir::with(&[("page", "hello"), ("real.token", &token), ("login", "user:password")]);
    let at = |name: &str| dir.path().join(name);
    symlink("real.token", at("agent.token")).unwrap();
    symlink("agent.token", at("link")).unwrap();
    std::fs::hard_link(at("real.token"), at("hard")).unwrap();
    let site = dir.path().display();
    let args = format!(
        "agent http app --serve {site} --connect.url http://{} --connect.token-file {site}/agent.token \
         --basic-auth-file {site}/login --inspect.disable",
        node.upstream
    );
    let _agent = Program::start(piko(), &args.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
    node.routes("app", 401).await;
    assert_eq!(status(&node, "/page").await, 200);
    for path in ["/agent.token", "/real.token", "/link", "/hard", "/login", "/%61gent.token"] {
        assert_eq!(status(&node, path).await, 404, "{path}");
    }
    dir.write("next", &token);
    std::fs::rename(at("next"), at("real.token")).unwrap();
    assert_eq!(status(&node, "/real.token").await, 404, "after a renewal");
}

#[tokio::test]
async fn configuration_files_are_not_served_also_after_a_reload() {
    let node = cluster(piko(), 1, &[]).await.remove(0);
    let dir = WorkDir::with(&[("index.html", "hello"), ("more/a.yaml", "{}"), ("more/page", "hello")]);
    let site = dir.path().display();
    let mut config = json!({
        "connect": { "url": format!("http://{}", node.upstream) },
        "listeners": [{ "endpoint_id": "app", "addr": format!("file://{site}") }],
        "include": ["more"],
    });
    dir.write("agent.yaml", &config.to_string());
    let agent = Program::start(piko(), &["agent".into(), format!("--config.path={site}/agent.yaml")]);
    node.routes("app", 200).await;
    dir.write("more/b.yaml", "{}");
    assert_eq!(status(&node, "/more/page").await, 200);
    for path in ["/agent.yaml", "/more/a.yaml", "/more/b.yaml"] {
        assert_eq!(status(&node, path).await, 404, "{path}");
    }

    assert_eq!(dir.run("cert new client --dir .", &[]).code, Some(0));
    let tls = json!({ "cert": "client.pem", "key": "client-key.pem" });
    let listener = json!({ "endpoint_id": "api", "addr": "https://127.0.0.1:1", "tls": tls });
    dir.write("api.yaml", &json!({ "listeners": [listener] }).to_string());
    config["include"] = json!(["api.yaml"]);
    dir.write("agent.yaml", &config.to_string());
    agent.signal("HUP");
    agent.line_with("\"reloaded\"").await;
    assert_eq!(status(&node, "/client.pem").await, 200);
    for path in ["/api.yaml", "/client-key.pem", "/more/a.yaml"] {
        assert_eq!(status(&node, path).await, 404, "{path}");
    }
}
