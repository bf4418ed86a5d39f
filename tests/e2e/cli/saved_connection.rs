//! `piko config save`, and the agents that use its file.

use std::os::unix::fs::PermissionsExt as _;

use piko_test_support::program::{Node, Program};
use piko_test_support::service::Service;

use super::config_input::WorkDir;
use crate::piko;
use crate::tokens::{KEY, token_for};

const SAVED: &str = ".config/piko/agent.yaml";

/// A node with TLS from a private CA, whose agents need a token. Also returns the flags that reach it.
async fn private_node(home: &WorkDir) -> (Node, String) {
    assert_eq!(home.run("cert new node --host localhost", &[]).code, Some(0));
    home.write("web.token", &format!("{}\r\n", token_for(&["web"])));
    let certs = home.path().join("certs");
    let flags = [
        format!("--upstream.auth.hmac-secret-key={KEY}"),
        format!("--upstream.tls.cert={}/node.pem", certs.display()),
        format!("--upstream.tls.key={}/node-key.pem", certs.display()),
    ];
    let node = Node::start(piko(), &[], &flags.each_ref().map(String::as_str));
    node.ready().await;
    let url = format!("https://localhost:{}", node.upstream.port());
    (node, format!("--connect.url {url} --connect.token-file web.token --connect.tls.root-cas certs/ca.pem"))
}

fn start_agent(home: &WorkDir, line: &str) -> Program {
    let args = Vec::from_iter(line.split(' ').map(str::to_owned));
    let directory = home.path().join(".config").display().to_string();
    Program::start_with(piko(), &args, &[("XDG_CONFIG_HOME", directory)])
}

fn saved_text(home: &WorkDir) -> String {
    std::fs::read_to_string(home.path().join(SAVED)).unwrap()
}

#[tokio::test]
async fn an_agent_needs_no_flags_after_a_save() {
    let home = WorkDir::with(&[]);
    let (node, flags) = private_node(&home).await;
    let saved = home.run(&format!("config save {flags}"), &[]);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    let token = token_for(&["web"]);
    assert!(!saved.stdout.contains(&token) && !saved.stderr.contains(&token));
    assert_eq!(home.path().join(SAVED).metadata().unwrap().permissions().mode() & 0o777, 0o600);
    std::fs::remove_file(home.path().join("web.token")).unwrap();
    std::fs::remove_file(home.path().join("certs/ca.pem")).unwrap();

    let service = Service::start("web").await;
    let agent = start_agent(&home, &format!("agent http {}", service.addr));
    node.routes("web", 200).await;
    assert!(agent.line_with("using the saved connection").await.contains(SAVED));
    let doctor = home.run("doctor agent", &[]);
    assert!(doctor.code == Some(0) && doctor.stdout.contains(SAVED), "{doctor:?}");
    let stale = home.run("doctor agent", &[("PIKO_CONNECT_TOKEN", "stale")]);
    assert!(stale.stdout.contains("PIKO_CONNECT_TOKEN overrides its token"), "{stale:?}");

    // Another source of the token replaces the saved one, for one command or for good.
    home.write("api.token", &token_for(&["api"]));
    let file = home.path().join("api.token");
    let _api =
        start_agent(&home, &format!("agent http {} --connect.token-file {}", service.addr, file.display()));
    node.routes("api", 200).await;
    assert_eq!(home.run("config save --connect.token-file api.token", &[]).code, Some(0));
    assert!(saved_text(&home).contains(&token_for(&["api"])) && !saved_text(&home).contains(&token));
}

#[tokio::test]
async fn another_url_gets_neither_the_token_nor_the_ca() {
    let home = WorkDir::with(&[("named.yaml", "{}")]);
    let (node, flags) = private_node(&home).await;
    assert_eq!(home.run(&format!("config save {flags}"), &[]).code, Some(0));
    let uses_saved = |flags: &str, env: &[(&str, &str)]| {
        let printed = home.run(&format!("config print --effective agent -- {flags}"), env);
        assert_eq!(printed.code, Some(0), "{printed:?}");
        printed.stdout.contains("saved-ca-")
    };
    let port = node.upstream.port();
    assert!(uses_saved("", &[]) && uses_saved(&format!("--connect.url wss://LOCALHOST:{port}/"), &[]));
    for other in [
        format!("http://localhost:{port}"),
        format!("https://localhost:{port}/x"),
        "https://localhost:1".into(),
    ] {
        assert!(!uses_saved(&format!("--connect.url {other}"), &[]), "{other}");
        assert!(!uses_saved(&format!("--server.url {other}"), &[]), "{other}");
        assert!(!uses_saved("", &[("PIKO_CONNECT_URL", &other)]), "{other}");
    }
    assert!(!uses_saved("--config.path named.yaml", &[]));

    // This node would accept the saved token.
    let other = Node::start(piko(), &[], &[&format!("--upstream.auth.hmac-secret-key={KEY}")]);
    other.ready().await;
    let before = saved_text(&home);
    for command in ["agent http web 1", "config save"] {
        let refused = home.run(&format!("{command} --connect.url http://{}", other.upstream), &[]);
        assert!(refused.code == Some(77) && refused.stderr.contains("missing authorization"), "{refused:?}");
    }
    assert_eq!(saved_text(&home), before);
}

#[tokio::test]
async fn a_save_keeps_the_rest_of_the_file_and_a_failed_one_changes_nothing() {
    let own = "# My sites\nendpoints: [web/localhost:1]\n";
    let home = WorkDir::with(&[(SAVED, own)]);
    let (_node, flags) = private_node(&home).await;
    for wrong in ["--connect.token-file certs/ca.pem", "--connect.tls.server-name other.test"] {
        let failed = home.run(&format!("config save {flags} {wrong}"), &[]);
        assert!(failed.code != Some(0), "{wrong}: {failed:?}");
        assert_eq!(saved_text(&home), own);
    }
    for _ in 0..2 {
        assert_eq!(home.run(&format!("config save {flags}"), &[]).code, Some(0));
    }
    assert!(saved_text(&home).starts_with(own));
    assert_eq!(home.path().join(".config/piko").read_dir().unwrap().count(), 2, "one file and one CA");
}
