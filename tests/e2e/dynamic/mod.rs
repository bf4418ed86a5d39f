//! Policies and tenants from a URL and from the configuration API, against a real NGINX and `redis-server`.

mod api;
mod checks;
mod deletion;
mod drift;
mod failover;
mod owners;
mod properties;
mod shares;
mod succession;
mod tenants;
mod undo;
mod url;
mod vendor;
mod withdrawal;

use std::path::PathBuf;

use piko_test_support::client::{HttpResponse, get, send};
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent};
use piko_test_support::redis::Redis;
use piko_test_support::service::Service;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::piko;
use crate::tokens::sign_with;

const ADMIN_KEY: &str = "the-secret-of-admins-of-32-bytes-0";
/// An entry that admits no client of these tests.
const PRIVATE: &str = "{access: {allow_ips: [10.8.0.0/16]}}";

fn admin_token(scope: &str) -> String {
    sign_with(ADMIN_KEY, json!({ "sub": "control-plane", "piko": { "admin": scope } }))
}

fn body(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_default()
}

/// Sends a request to the admin port with a token that may write.
async fn call_with(node: &Node, request: &str, headers: &[(&str, &str)], text: &str) -> HttpResponse {
    let (method, path) = request.split_once(' ').unwrap();
    let bearer = format!("Bearer {}", admin_token("write"));
    let headers = [&[("authorization", bearer.as_str())], headers].concat();
    send(node.admin, method, path, &headers, text.to_owned().into()).await.unwrap()
}

/// Like [`call_with`], for a request that must succeed.
async fn call(node: &Node, request: &str, text: &str) -> Value {
    let response = call_with(node, request, &[], text).await;
    assert_eq!(response.status, 200, "{request}: {}", response.text());
    body(&response)
}

/// This node's row of `/status/config`.
async fn status(node: &Node) -> Value {
    let id = call(node, "GET /status/node", "").await["id"].clone();
    call(node, &format!("GET /status/config?forward={}", id.as_str().unwrap()), "").await["nodes"][0].clone()
}

async fn source_error(node: &Node, expected: &str) {
    eventually(&format!("the source fails with {expected:?}"), || async {
        status(node).await["source_error"].as_str().filter(|error| error.contains(expected)).map(drop)
    })
    .await;
}

/// `200`, or the error code.
async fn outcome_with(node: &Node, headers: &[(&str, &str)]) -> String {
    let response = get(node.proxy, "/", headers).await.unwrap();
    Some(response.header("x-piko-error").to_owned())
        .filter(|code| !code.is_empty())
        .unwrap_or(response.status.to_string())
}

async fn outcome(node: &Node, endpoint: &str) -> String {
    outcome_with(node, &[("x-piko-endpoint", endpoint)]).await
}

async fn reaches(node: &Node, endpoint: &str, expected: &str) {
    eventually(&format!("{endpoint} gives {expected}"), || async {
        (outcome(node, endpoint).await == expected).then_some(())
    })
    .await;
}

async fn host_gives(node: &Node, host: &str, expected: &str) {
    eventually(&format!("{host} gives {expected}"), || async {
        (outcome_with(node, &[("host", host)]).await == expected).then_some(())
    })
    .await;
}

async fn listening(node: &Node) {
    eventually("the node listens", || async { get(node.admin, "/health", &[]).await.ok() }).await;
    eventually("it has joined", || async {
        (call_with(node, "GET /status/config", &[], "").await.status == 200).then_some(())
    })
    .await;
}

/// Nodes with the same settings, each with a file and a data directory of its own.
struct Cluster {
    nodes: Vec<Node>,
    config: Value,
    dir: TempDir,
    service: Service,
}

impl Cluster {
    async fn new(mut config: Value) -> Cluster {
        config["admin"] = json!({ "auth": { "hmac_secret_key": ADMIN_KEY }, "open_probes": true });
        Cluster {
            nodes: Vec::new(),
            config,
            dir: tempfile::tempdir().unwrap(),
            service: Service::start("shop").await,
        }
    }

    async fn start(nodes: usize, config: Value) -> Cluster {
        let mut cluster = Cluster::new(config).await;
        for _ in 0..nodes {
            cluster.add().ready().await;
        }
        for node in &cluster.nodes {
            eventually("every node responds", || async {
                (call(node, "GET /status/config", "").await["nodes"].as_array()?.len() == nodes).then_some(())
            })
            .await;
        }
        cluster
    }

    /// Its nodes poll so rarely that only a write, or a node that starts, makes them read the store.
    async fn with_store(nodes: usize, redis: &Redis, mut config: Value) -> Cluster {
        config["store"] = json!({ "url": redis.url(), "timeout": "10s" });
        config["dynamic"]["store"] = true.into();
        config["dynamic"]["interval"] = "1h".into();
        Cluster::start(nodes, config).await
    }

    fn file(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("{node}.yaml"))
    }

    /// Starts another node, without waiting for it.
    fn add(&mut self) -> &Node {
        let file = self.file(self.nodes.len());
        std::fs::write(&file, self.config.to_string()).unwrap();
        let flags = [
            format!("--config.path={}", file.display()),
            format!("--data-dir={}", file.with_extension("data").display()),
        ];
        let join: Vec<_> = self.nodes.first().map(|first| first.gossip).into_iter().collect();
        self.nodes.push(Node::start(piko(), &join, &flags.each_ref().map(String::as_str)));
        self.nodes.last().unwrap()
    }

    /// Reloads one node with an edited file.
    async fn reload(&self, node: usize, edit: impl FnOnce(&mut Value)) -> HttpResponse {
        let mut config = self.config.clone();
        edit(&mut config);
        std::fs::write(self.file(node), config.to_string()).unwrap();
        call_with(&self.nodes[node], "POST /reload", &[], "").await
    }

    /// Connects an agent of `shop` that claims the host, with a token that `key` signs.
    fn claimant(&self, host: &str, key: &str) -> Program {
        let token = sign_with(key, json!({ "piko": { "endpoints": ["shop"], "hosts": [host] } }));
        let service = self.service.addr;
        let node = self.nodes[0].upstream;
        let args = format!(
            "agent http shop {service} --host={host} --connect.url=http://{node} --connect.token={token}"
        );
        Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    /// Connects an agent with these endpoints to the first node.
    fn agent(&self, endpoints: &[&str], flags: &[&str]) -> Program {
        let listeners: Vec<_> =
            endpoints.iter().map(|name| format!("{name}/{}", self.service.addr)).collect();
        agent(piko(), self.nodes[0].upstream, &listeners.join(","), flags)
    }
}
