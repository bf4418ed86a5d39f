//! The addresses and the protection of endpoints in `/status/overview`.

use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::agent::destinations::config;
use crate::piko;

fn start_agent(dir: &TempDir, name: &str, node: &Node, listeners: Value) -> Program {
    let file = json!({"connect": {"url": format!("http://{}", node.upstream)}, "listeners": listeners});
    Program::start(piko(), &["agent".into(), config(dir, name, &file)])
}

async fn shown_as(node: &Node, name: &str, protection: &str) -> Value {
    eventually(&format!("{name} is {protection}"), || async {
        let overview = node.status("/status/overview").await;
        let mut rows = overview["endpoints"].as_array()?.iter();
        rows.find(|row| row["endpoint"] == name && row["protection"] == protection).cloned()
    })
    .await
}

#[tokio::test]
async fn only_guards_that_stop_an_anonymous_client_count() {
    let dir = TempDir::new().unwrap();
    let service = Service::start("one").await;
    let office = json!(["10.0.0.0/8"]);
    let public = json!([{"path": "/", "public": true}]);
    // The entry, and its protection without and with `proxy.auth`.
    let cases = [
        ("plain", json!({}), ["open", "protected"]),
        ("office", json!({"access": {"allow_ips": office}}), ["protected"; 2]),
        ("dry", json!({"access": {"allow_ips": office, "enforce": false}}), ["open", "protected"]),
        ("deny", json!({"access": {"deny_ips": office}}), ["open", "protected"]),
        ("all", json!({"access": {"any_of": [{"ips": ["0.0.0.0/1", "128.0.0.0/1"]}]}}), ["open"; 2]),
        ("hook", json!({"access": {"any_of": [{"ips": office}]}, "routes": public}), ["partial"; 2]),
        ("inner", json!({"internal": true}), ["internal"; 2]),
    ];
    for (i, auth) in [json!({}), json!({"hmac_secret_key": "k".repeat(32)})].into_iter().enumerate() {
        let addr = service.addr.to_string();
        let port = free_addr().port();
        let mut proxy = json!({"public_url": "https://*.example.com", "domains": ["example.com"], "endpoints": {"ssh": {"port": port}}});
        if i > 0 {
            proxy["auth"] = auth;
        }
        let mut listeners = vec![json!({"endpoint_id": "ssh", "addr": addr, "protocol": "tcp"})];
        for (name, entry, _) in &cases {
            proxy["endpoints"][*name] = entry.clone();
            listeners.push(json!({"endpoint_id": name, "addr": addr}));
        }
        let node =
            cluster(piko(), 1, &[&config(&dir, "server.yaml", &json!({"proxy": proxy}))]).await.remove(0);
        let _agent = start_agent(&dir, "agent.yaml", &node, listeners.into());
        for (name, _, expected) in &cases {
            assert_eq!(
                shown_as(&node, name, expected[i]).await["url"],
                format!("https://{name}.example.com")
            );
            let response = get(node.proxy, "/", &[("x-piko-endpoint", *name)]).await.unwrap();
            assert_eq!(response.status == 200, matches!(expected[i], "open" | "partial"), "{name}");
        }
        let ssh = shown_as(&node, "ssh", "open").await;
        assert!(ssh["address"].as_str().unwrap().ends_with(&format!("example.com:{port}")), "{ssh}");
    }
}

#[tokio::test]
async fn one_open_listener_on_any_node_opens_the_endpoint() {
    let dir = TempDir::new().unwrap();
    let nodes = cluster(piko(), 2, &[]).await;
    let locked = json!([{"endpoint_id": "app", "addr": 1, "basic_auth": "me:secret"}]);
    let _locked = start_agent(&dir, "locked.yaml", &nodes[1], locked);
    for node in &nodes {
        assert_eq!(shown_as(&nodes[0], "app", "protected").await["guards"], json!(["basic_auth"]));
        let mut open = start_agent(&dir, "open.yaml", node, json!([{"endpoint_id": "app", "addr": 1}]));
        assert_eq!(shown_as(&nodes[0], "app", "open").await["guards"], json!([]));
        open.kill();
    }
}

#[tokio::test]
async fn protection_is_unknown_while_the_policies_of_nodes_differ() {
    let dir = TempDir::new().unwrap();
    let guarded = json!({"proxy": {"endpoints": {"app": {"access": {"allow_ips": ["10.0.0.0/8"]}}}}});
    let node = cluster(piko(), 1, &[&config(&dir, "server.yaml", &guarded)]).await.remove(0);
    let _agent = start_agent(&dir, "agent.yaml", &node, json!([{"endpoint_id": "app", "addr": 1}]));
    shown_as(&node, "app", "protected").await;
    let _unguarded = Node::start(piko(), &[node.gossip], &[]);
    shown_as(&node, "app", "unknown").await;
}

#[tokio::test]
async fn an_ip_list_is_not_called_protection_if_anyone_can_choose_an_address() {
    let dir = TempDir::new().unwrap();
    let node = cluster(piko(), 1, &["--proxy.trusted-proxies=0.0.0.0/0"]).await.remove(0);
    let listeners = json!([{"endpoint_id": "app", "addr": 1, "allow_ips": ["10.0.0.0/8"]}]);
    let agent = start_agent(&dir, "agent.yaml", &node, listeners);
    agent.line_with("lets anyone on the internet choose").await;
    shown_as(&node, "app", "unknown").await;
}
