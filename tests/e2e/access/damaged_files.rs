//! Configuration, key and data files that were emptied or cut short.

use std::path::PathBuf;

use piko_test_support::client::get;
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, run};
use piko_test_support::service::Service;
use serde_json::json;
use tempfile::TempDir;

use crate::piko;

const GUARD: &str = "proxy: {endpoints: {app: {access: {allow_ips: [192.0.2.0/24]}}}}";
const BLANK: [&str; 4] = ["", "\u{feff} \n", "---\n# Generated.\n", "proxy:\n"];

struct Directory(TempDir);

impl Directory {
    fn new() -> Directory {
        Directory(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Writes the main file, and returns the flag that names it.
    fn config(&self, text: &str) -> String {
        format!("--config.path={}", self.write("main.yaml", text).display())
    }
}

/// Sends SIGHUP, and returns the line of the log that has the result.
async fn reload(program: &Program) -> String {
    let results = || {
        let log = program.log();
        let is_result = |line: &&str| line.contains("\"reloaded\"") || line.contains("configuration refused");
        log.lines().filter(is_result).map(str::to_owned).collect::<Vec<_>>()
    };
    let before = results().len();
    program.signal("HUP");
    eventually("the reload ends", || async { results().get(before).cloned() }).await
}

async fn status(node: &Node) -> u16 {
    get(node.proxy, "/", &[("x-piko-endpoint", "app")]).await.unwrap().status
}

#[tokio::test]
async fn a_reload_refuses_an_included_file_that_has_become_blank() {
    let dir = Directory::new();
    dir.write("rules/office.yaml", "");
    let node = Node::start(piko(), &[], &[&dir.config("{include: [rules], grace_period: 1s}")]);
    node.ready().await;
    node.program.line_with("office.yaml: the file has no settings").await;
    assert!(reload(&node.program).await.contains("reloaded"), "it has never had settings");

    dir.write("rules/office.yaml", GUARD);
    reload(&node.program).await;
    for text in BLANK {
        dir.write("rules/office.yaml", text);
        let result = reload(&node.program).await;
        assert!(result.contains("office.yaml: the configuration file is now empty"), "{text:?}: {result}");
        assert_eq!(status(&node).await, 403);
    }
    dir.write("rules/office.yaml", "{}");
    reload(&node.program).await;
    assert_eq!(status(&node).await, 502, "the guard is gone, and the endpoint has no agent");
}

#[tokio::test]
async fn a_reload_refuses_to_lose_all_files_of_an_included_directory() {
    let dir = Directory::new();
    let office = dir.write("rules/office.yaml", GUARD);
    let node = Node::start(piko(), &[], &[&dir.config("include: [rules]")]);
    node.ready().await;
    std::fs::remove_file(office).unwrap();
    assert!(reload(&node.program).await.contains("no settings are left"));
    assert_eq!(status(&node).await, 403);
}

#[tokio::test]
async fn an_agent_refuses_an_included_file_that_has_become_blank() {
    let dir = Directory::new();
    let service = Service::start("app").await;
    let node = Node::start(piko(), &[], &[]);
    dir.write(
        "app.yaml",
        &json!({ "listeners": [{ "endpoint_id": "app", "addr": service.addr }] }).to_string(),
    );
    let config = json!({
        "include": ["app.yaml"],
        "connect": { "url": format!("http://{}", node.upstream) },
        "listeners": [{ "endpoint_id": "other", "addr": service.addr }],
    });
    let agent = Program::start(piko(), &["agent".to_owned(), dir.config(&config.to_string())]);
    node.upstreams(2).await;
    dir.write("app.yaml", "# Generated.\n");
    assert!(reload(&agent).await.contains("app.yaml: the configuration file is now empty"));
    assert_eq!(status(&node).await, 200);
}

#[tokio::test]
async fn damaged_claims_stop_the_start() {
    damaged_data_file_stops_the_start("claims.json", "move it away").await;
}

#[tokio::test]
async fn damaged_shared_keys_stop_the_start() {
    damaged_data_file_stops_the_start("shared_keys.json", "give admin.auth a new key").await;
}

async fn damaged_data_file_stops_the_start(name: &str, advice: &str) {
    let error = format!("{name} is corrupt");
    let dir = Directory::new();
    for contents in ["", r#"{"format":1,"data":[{"host":"shop.exa"#] {
        let file = dir.write(&format!("data/{name}"), contents);
        let config = dir.config(&json!({ "data_dir": file.parent() }).to_string());
        let mut node = Node::start(piko(), &[], &[&config]);
        assert_eq!(node.program.ended("the node exits").await.code(), Some(78));
        assert!(node.program.log().contains(&error), "{}", node.program.log());
        assert!(node.program.log().contains(advice), "{}", node.program.log());
        assert_eq!(std::fs::read_to_string(&file).unwrap(), contents);

        let checked = run(piko(), &["doctor", "server", &config]);
        assert!(String::from_utf8_lossy(&checked.stdout).contains(&error), "{checked:?}");
    }
}
