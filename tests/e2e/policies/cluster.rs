//! A fixture for endpoint policy tests: nodes that share a configuration, and one service per endpoint.

use std::path::PathBuf;

use bytes::Bytes;
use piko_test_support::client::{self, HttpResponse};
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use serde_json::Value;
use tempfile::TempDir;

use crate::piko;

pub(crate) struct PolicyCluster {
    /// The agent is connected to the first.
    pub(crate) nodes: Vec<Node>,
    services: Vec<(&'static str, Service)>,
    _agent: Program,
    dir: TempDir,
}

impl PolicyCluster {
    /// Starts the nodes, and for each endpoint a service of the same name.
    pub(crate) async fn start(nodes: usize, endpoints: &[&'static str], config: Value) -> PolicyCluster {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("piko.yaml");
        std::fs::write(&file, config.to_string()).unwrap();
        let nodes = cluster(piko(), nodes, &[&format!("--config.path={}", file.display())]).await;
        let mut services = Vec::new();
        for &name in endpoints {
            services.push((name, Service::start(name).await));
        }
        let listeners: Vec<_> =
            services.iter().map(|(name, service)| format!("{name}/{}", service.addr)).collect();
        let agent = agent(piko(), nodes[0].upstream, &listeners.join(","), &[]);
        // Polling with requests would use up the rate limits under test.
        let owner = format!("/status/cluster/nodes/{}", nodes[0].id().await);
        for node in &nodes {
            eventually("the node knows all endpoints", || async {
                let status = node.status(&owner).await;
                endpoints.iter().all(|name| !status["endpoints"][*name].is_null()).then_some(())
            })
            .await;
        }
        PolicyCluster { nodes, services, _agent: agent, dir }
    }

    /// The path of the configuration file.
    pub(crate) fn file(&self) -> PathBuf {
        self.dir.path().join("piko.yaml")
    }

    /// Reloads every node with a new configuration.
    pub(crate) async fn reload(&self, config: &Value) {
        std::fs::write(self.file(), config.to_string()).unwrap();
        for node in &self.nodes {
            reload(node).await;
        }
    }

    /// Starts another agent at the first node, with space-separated arguments such as `tcp NAME ADDR`.
    pub(crate) async fn listen(&self, args: &str) -> Program {
        let name = args.split(' ').nth(1).unwrap();
        let args = format!("agent {args} --connect.url=http://{} --inspect.disable", self.nodes[0].upstream);
        let agent = Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let owner = format!("/status/cluster/nodes/{}", self.nodes[0].id().await);
        for node in &self.nodes {
            eventually("the node knows the endpoint", || async {
                node.status(&owner).await.to_string().contains(&format!("\"{name}\"")).then_some(())
            })
            .await;
        }
        agent
    }

    pub(crate) fn service(&self, endpoint: &str) -> &Service {
        &self.services.iter().find(|(name, _)| *name == endpoint).unwrap().1
    }

    /// Sends a `GET` to the first node.
    pub(crate) async fn get(&self, endpoint: &str, path: &str, headers: &[(&str, &str)]) -> HttpResponse {
        self.send("GET", endpoint, path, headers, 0).await
    }

    /// Sends a request with `body_len` bytes to the first node.
    pub(crate) async fn send(
        &self,
        method: &str,
        endpoint: &str,
        path: &str,
        headers: &[(&str, &str)],
        body_len: usize,
    ) -> HttpResponse {
        let mut headers = headers.to_vec();
        headers.push(("x-piko-endpoint", endpoint));
        client::send(self.nodes[0].proxy, method, path, &headers, Bytes::from(vec![b'x'; body_len]))
            .await
            .unwrap()
    }
}

/// Makes a node read its file again, which it must accept.
pub(crate) async fn reload(node: &Node) {
    let reloads = || node.program.log().matches("\"reloaded\"").count();
    let before = reloads();
    node.program.signal("HUP");
    eventually("the node reloads", || async {
        assert!(!node.program.log().contains("configuration refused"));
        (reloads() > before).then_some(())
    })
    .await;
}

/// The status and the node's error code.
pub(crate) fn outcome(response: &HttpResponse) -> (u16, &str) {
    (response.status, response.header("x-piko-error"))
}

/// The JSON body of a 200 response.
#[track_caller]
pub(crate) fn received(response: &HttpResponse) -> Value {
    assert_eq!(response.status, 200, "{}", response.text());
    serde_json::from_slice(&response.body).unwrap()
}
