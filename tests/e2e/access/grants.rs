//! The endpoints that a token grants, and what an agent makes of them.

use piko_test_support::program::{Node, Program, agent, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};
use serde_json::{Value, json};

use crate::piko;
use crate::tokens::{KEY, sign};

async fn node() -> Node {
    let node = Node::start(piko(), &[], &[&format!("--upstream.auth.hmac-secret-key={KEY}")]);
    node.ready().await;
    node
}

fn token_flag(endpoints: &Value) -> String {
    format!("--connect.token={}", sign(json!({"piko": {"endpoints": endpoints}})))
}

/// Returns the output of an agent that is not permitted.
fn refusal(node: &Node, args: &[&str]) -> String {
    let url = format!("--connect.url=http://{}", node.upstream);
    let output = run(piko(), &[&["agent"], args, &[&url]].concat());
    assert_eq!(output.status.code(), Some(77), "{args:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test]
async fn prefix_grants_names_within_one_label() {
    let node = node().await;
    let service = Service::start("one").await;
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key");
    std::fs::write(&key, KEY).unwrap();
    let issue = |grant: &str| run(piko(), &["token", "new", "-k", key.to_str().unwrap(), "-e", grant]);
    for invalid in ["**", "*-dev", "a*b", "*.dev*", "a/*"] {
        assert!(!issue(invalid).status.success(), "{invalid}");
    }
    let flag = format!("--connect.token={}", String::from_utf8(issue("dev-*").stdout).unwrap().trim());
    let _agent = agent(piko(), node.upstream, &format!("dev-a/{}", service.addr), &[&flag]);
    node.routes("dev-a", 200).await;
    for name in ["dev", "Dev-a", "my-dev-a", "dev-a.s3", "*.dev-a"] {
        let output = refusal(&node, &["tcp", name, "1", &flag]);
        assert_eq!(output.contains("does not match a dot"), name == "dev-a.s3", "{output}");
    }
}

#[tokio::test]
async fn only_the_exact_object_is_a_prefix() {
    let node = node().await;
    for entry in
        [json!("dev-*"), json!("*"), json!(["dev-"]), json!({}), json!({"prefix": "dev-", "not": "a"})]
    {
        refusal(&node, &["tcp", "dev-a", "1", &token_flag(&json!([entry]))]);
    }
}

#[tokio::test]
async fn refused_listener_is_named_and_the_others_are_served() {
    let node = node().await;
    let service = Service::start("one").await;
    let flag = token_flag(&json!(["app", {"prefix": "dev-"}]));
    let expected = "endpoint not permitted: blog; the token permits app, dev-*";
    let output = refusal(&node, &["--endpoints=blog/127.0.0.1:1,wiki/127.0.0.1:1", &flag]);
    assert!(output.contains(expected) && output.contains("wiki"), "{output}");
    let agent = agent(piko(), node.upstream, &format!("blog/{0},app/{0},wiki/{0}", service.addr), &[&flag]);
    eventually("the refusal is logged", || async { agent.log().contains(expected).then_some(()) }).await;
    node.routes("app", 200).await;
}

#[tokio::test]
async fn omitted_name_comes_from_the_token() {
    let node = node().await;
    let url = format!("--connect.url=http://{}", node.upstream);
    for (protocol, grants, expected) in [
        ("http", json!(["my-app"]), "my-app"),
        ("tcp", json!(["db", {"prefix": "dev-"}]), "dev-"),
        ("udp", json!(["*.team"]), ".team"),
    ] {
        let args =
            ["agent", protocol, &free_addr().to_string(), &url, &token_flag(&grants)].map(str::to_owned);
        let _agent = Program::start(piko(), &args);
        eventually(expected, || async { node.program.log().contains(expected).then_some(()) }).await;
    }
    let output = refusal(&node, &["tcp", "1", &token_flag(&json!(["web", "ssh"]))]);
    assert!(output.contains("permits web, ssh") && output.contains("name an endpoint"), "{output}");
    let open = Node::start(piko(), &[], &[]);
    open.ready().await;
    let url = format!("--connect.url=http://{}", open.upstream);
    let flag = token_flag(&json!(["web", "ssh"]));
    let _agent =
        Program::start(piko(), &["agent", "http", &free_addr().to_string(), &url, &flag].map(str::to_owned));
    open.upstreams(1).await;
}
