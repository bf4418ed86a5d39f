//! Custom domains from the node's file and from agents, through one node and two.

use std::path::Path;

use piko_test_support::client::get;
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, cluster, run};
use piko_test_support::service::Service;
use serde_json::{Value, json};

use crate::piko;

const SECRET: &str = "the-agents-secret-of-32-bytes-000";

fn write(dir: &Path, name: &str, contents: &str) -> String {
    let file = dir.join(name);
    std::fs::write(&file, contents).unwrap();
    file.display().to_string()
}

/// Starts an agent with a token from `piko token new GRANTS`.
fn agent(dir: &Path, name: &str, node: &Node, grants: &str, listeners: Value) -> Program {
    let key = write(dir, "agents.key", SECRET);
    let args: Vec<_> =
        ["token", "new", "--key-file", key.as_str()].into_iter().chain(grants.split(' ')).collect();
    let token = String::from_utf8(run(piko(), &args).stdout).unwrap();
    let connect = json!({ "url": format!("http://{}", node.upstream), "token": token.trim() });
    let file = write(dir, name, &json!({ "connect": connect, "listeners": listeners }).to_string());
    let args = ["agent", "start", "--inspect.disable", "--config.path", file.as_str()];
    Program::start(piko(), &args.map(str::to_owned))
}

/// The name of the service that responds for a host, if any.
async fn service(node: &Node, host: &str) -> Option<String> {
    let response = get(node.proxy, "/", &[("host", host)]).await.ok()?;
    Some(serde_json::from_slice::<Value>(&response.body).ok()?["name"].as_str()?.to_owned())
}

async fn reaches(node: &Node, host: &str, name: &str) {
    eventually(&format!("{host} reaches {name}"), || async {
        service(node, host).await.filter(|found| found == name)
    })
    .await;
}

#[tokio::test]
async fn hosts_select_endpoints_on_every_node() {
    let dir = tempfile::tempdir().unwrap();
    let config = json!({
        "upstream": { "auth": { "hmac_secret_key": SECRET } },
        "proxy": {
            "domains": ["example.com"],
            "tenants": { "other": { "domains": ["other.example.com"] } },
            "endpoints": { "shop": { "hosts": ["example.org", "*.shop.example.org", "bücher.example"] } },
        },
    });
    let config = format!("--config.path={}", write(dir.path(), "piko.yaml", &config.to_string()));
    let nodes = cluster(piko(), 2, &[&config]).await;
    let shop = Service::start("shop").await;
    let blog = Service::start("blog").await;
    let listeners = json!([
        { "endpoint_id": "shop", "addr": shop.addr.to_string() },
        { "endpoint_id": "blog", "addr": blog.addr.to_string(), "hosts": ["Blog.example.net"] },
    ]);
    let grants = "--endpoints shop,blog --hosts *.example.net";
    let _owner = agent(dir.path(), "owner.yaml", &nodes[0], grants, listeners);
    for node in &nodes {
        for host in ["example.org", "EXAMPLE.org:8000", "a.b.shop.example.org", "xn--bcher-kva.example"] {
            reaches(node, host, "shop").await;
        }
        reaches(node, "blog.example.net", "blog").await;
        assert_eq!(service(node, "www.example.org").await, None);
    }
    let claims = nodes[1].status("/status/claims").await;
    let claim = claims.as_array().unwrap().iter().find(|claim| claim["host"] == "blog.example.net").unwrap();
    assert_eq!((&claim["endpoint"], &claim["state"]), (&json!("blog"), &json!("active")));

    // Another tenant, on the other node: one host is taken, one is not granted, and one is free.
    let other = Service::start("other").await;
    let listener = |name: &str, host: &str| json!({ "endpoint_id": name, "addr": other.addr.to_string(), "hosts": [host] });
    let listeners = json!([
        listener("a", "blog.example.net"),
        listener("b", "b.test"),
        listener("c", "free.example.net")
    ]);
    let grants = "--tenant other --endpoints a,b,c --hosts *.example.net";
    let rival = agent(dir.path(), "rival.yaml", &nodes[1], grants, listeners);
    eventually("the agent logs both reasons", || async {
        let log = rival.log();
        (log.contains("belongs to another tenant") && log.contains("does not grant b.test")).then_some(())
    })
    .await;
    for node in &nodes {
        reaches(node, "free.example.net", "other").await;
        assert_eq!(service(node, "blog.example.net").await.as_deref(), Some("blog"));
        assert_eq!(service(node, "b.test").await, None);
    }
}

#[tokio::test]
async fn another_tenants_token_is_forbidden_on_a_custom_domain() {
    let dir = tempfile::tempdir().unwrap();
    let config = json!({ "proxy": {
        "auth": { "hmac_secret_key": SECRET },
        "endpoints": { "shop": { "hosts": ["example.org"] } },
    } });
    let config = format!("--config.path={}", write(dir.path(), "piko.yaml", &config.to_string()));
    let nodes = cluster(piko(), 1, &[&config]).await;
    let key = write(dir.path(), "clients.key", SECRET);
    let token =
        run(piko(), &["token", "new", "--key-file", &key, "--tenant", "other", "--endpoints", "shop"]);
    let bearer = format!("Bearer {}", String::from_utf8(token.stdout).unwrap().trim());
    // An empty header names no endpoint, so the host still does.
    let headers = [("host", "example.org"), ("authorization", bearer.as_str()), ("x-piko-endpoint", "")];
    for headers in [&headers[..2], &headers] {
        assert_eq!(get(nodes[0].proxy, "/", headers).await.unwrap().status, 403);
    }
}

#[tokio::test]
async fn explain_shows_a_reserved_tcp_host_as_not_served() {
    let dir = tempfile::tempdir().unwrap();
    let config = json!({
        "upstream": { "auth": { "hmac_secret_key": SECRET } },
        "proxy": { "endpoints": { "db": { "tls": "passthrough" } } },
    });
    let config = format!("--config.path={}", write(dir.path(), "piko.yaml", &config.to_string()));
    let nodes = cluster(piko(), 1, &[&config]).await;
    let node = &nodes[0];
    let db = Service::start("db").await;
    let start = |hosts: &[&str]| {
        let listener =
            json!({ "endpoint_id": "db", "addr": db.addr.to_string(), "protocol": "tcp", "hosts": hosts });
        agent(dir.path(), "agent.yaml", node, "--endpoints db --hosts db.example.net", json!([listener]))
    };
    let url = format!("--server.url=http://{}", node.admin);
    let explain = || run(piko(), &["explain", &url, "https://db.example.net"]);

    let mut public = start(&["db.example.net"]);
    eventually("the host is served", || async { explain().status.success().then_some(()) }).await;
    public.signal("TERM");
    assert!(public.ended("the agent").await.success());
    node.upstreams(0).await;

    let _private = start(&[]);
    node.upstreams(1).await;
    let output = eventually("the host is not served", || async {
        Some(explain()).filter(|output| !output.status.success())
    })
    .await;
    let shown = String::from_utf8_lossy(&output.stdout);
    assert!(shown.contains("the host is reserved for db"), "{shown}");
}
