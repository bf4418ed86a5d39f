//! Session affinity: a client sticks to one agent on all nodes, and moves only when that agent is gone.

use std::collections::BTreeMap;

use piko_test_support::client::{HttpResponse, get};
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;

use crate::piko;

/// The ring depends on random agent IDs. With these counts, an agent gets no client on about one ring in a million.
const CLIENTS: usize = 22;
const CLIENTS_FOR_THREE_AGENTS: usize = 40;

/// A set of clients, each identified by one header.
struct Clients {
    endpoint: &'static str,
    headers: Vec<(&'static str, String)>,
}

impl Clients {
    async fn request(&self, node: &Node, client: usize) -> HttpResponse {
        let (name, value) = &self.headers[client];
        let headers = [("x-piko-endpoint", self.endpoint), (*name, value.as_str())];
        get(node.proxy, "/", &headers).await.unwrap()
    }

    /// Returns each client's service, or `None` while nodes or repeated requests disagree.
    async fn services(&self, nodes: &[Node]) -> Option<Vec<String>> {
        let mut services = Vec::new();
        for client in 0..self.headers.len() {
            let mut got = Vec::new();
            for node in nodes.iter().chain(nodes) {
                let response = self.request(node, client).await;
                assert_eq!(
                    response.header("set-cookie"),
                    "",
                    "{}: the client already has a cookie",
                    self.endpoint
                );
                got.push((response.status == 200).then(|| name(&response))?);
            }
            got.dedup();
            let [service] = &got[..] else { return None };
            services.push(service.clone());
        }
        Some(services)
    }

    /// Like `services`, but requires the same result twice, because an agent may connect during a pass.
    async fn stable_services(&self, nodes: &[Node]) -> Option<Vec<String>> {
        let services = self.services(nodes).await?;
        (self.services(nodes).await? == services).then_some(services)
    }
}

fn name(response: &HttpResponse) -> String {
    let seen: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
    seen["name"].as_str().unwrap().to_owned()
}

fn serve(nodes: &[Node], at: usize, service: &Service) -> Program {
    let all = ["by-cookie", "by-header", "by-address"].map(|name| format!("{name}/{}", service.addr));
    agent(piko(), nodes[at].upstream, &all.join(","), &["--connect.tunnels=1"])
}

fn config() -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("piko.yaml");
    let text = "proxy: {endpoints: {by-cookie: {affinity: {cookie: at}}, \
                by-header: {affinity: {header: x-user}}, by-address: {affinity: {client_ip: true}}}}\n";
    std::fs::write(&path, text).unwrap();
    (dir, format!("--config.path={}", path.display()))
}

/// Two nodes with one agent each. One agent is killed, then a new one connects.
#[tokio::test]
async fn clients_stick_to_one_agent_until_it_disconnects() {
    let (_dir, config) = config();
    let nodes = cluster(piko(), 2, &[&config]).await;
    let services = [Service::start("one").await, Service::start("two").await, Service::start("three").await];
    let mut first = serve(&nodes, 0, &services[0]);
    let _second = serve(&nodes, 1, &services[1]);
    for node in &nodes {
        node.upstreams(3).await;
        for endpoint in ["by-cookie", "by-header", "by-address"] {
            node.routes(endpoint, 200).await;
        }
    }
    let each = |name: &'static str, value: fn(usize) -> String| {
        (0..CLIENTS).map(|n| (name, value(n))).collect::<Vec<_>>()
    };
    let mut cookies = Vec::new();
    for n in 0..CLIENTS {
        let response = get(nodes[n % 2].proxy, "/", &[("x-piko-endpoint", "by-cookie")]).await.unwrap();
        let given = response.header("set-cookie").to_owned();
        let (cookie, rest) = given.split_once("; ").unwrap();
        assert!(cookie.starts_with("at=") && rest == "Path=/; HttpOnly; SameSite=Lax", "{given}");
        cookies.push(("cookie", format!("seen=1; {cookie}")));
    }
    let kinds = [
        Clients { endpoint: "by-cookie", headers: cookies },
        Clients { endpoint: "by-header", headers: each("x-user", |n| format!("user-{n}")) },
        // Loopback is a trusted proxy.
        Clients { endpoint: "by-address", headers: each("x-forwarded-for", |n| format!("198.51.100.{n}")) },
    ];
    let mut before = BTreeMap::new();
    for kind in &kinds {
        let services = eventually("all nodes agree, and both services are used", || async {
            let services = kind.stable_services(&nodes).await?;
            (services.contains(&"one".into()) && services.contains(&"two".into())).then_some(services)
        })
        .await;
        assert_eq!(
            kind.services(&nodes).await.as_ref(),
            Some(&services),
            "{}: clients are sticky",
            kind.endpoint
        );
        before.insert(kind.endpoint, services);
    }

    first.kill();
    for kind in &kinds {
        let all = vec!["two".to_owned(); CLIENTS];
        assert_eq!(kind.services(&nodes).await, Some(all), "{}", kind.endpoint);
    }

    let _third = serve(&nodes, 0, &services[2]);
    for kind in &kinds {
        let after = eventually("all nodes agree, and the new service is used", || async {
            let services = kind.stable_services(&nodes).await?;
            services.contains(&"three".into()).then_some(services)
        })
        .await;
        assert_eq!(
            kind.services(&nodes).await.as_ref(),
            Some(&after),
            "{}: clients are sticky",
            kind.endpoint
        );
        assert!(after.contains(&"two".into()), "{}: some did not move", kind.endpoint);
    }
}

#[tokio::test]
async fn only_clients_of_an_ejected_agent_move() {
    let (_dir, config) = config();
    let nodes = cluster(piko(), 2, &[&config]).await;
    let services = [Service::start("one").await, Service::start("two").await, Service::start("three").await];
    let _agents =
        [serve(&nodes, 0, &services[0]), serve(&nodes, 1, &services[1]), serve(&nodes, 1, &services[2])];
    nodes[0].upstreams(3).await;
    nodes[1].upstreams(6).await;
    let headers = (0..CLIENTS_FOR_THREE_AGENTS).map(|n| ("x-user", format!("user-{n}"))).collect();
    let clients = Clients { endpoint: "by-header", headers };
    let used = |all: &[String], names: &[&str]| names.iter().all(|name| all.iter().any(|one| one == name));
    let before = eventually("all nodes agree, and all services are used", || async {
        let services = clients.stable_services(&nodes).await?;
        used(&services, &["one", "two", "three"]).then_some(services)
    })
    .await;
    services[1].respond_with(503);
    let after = eventually("the upstream is ejected", || async {
        let services = clients.services(&nodes).await?;
        (!used(&services, &["two"])).then_some(services)
    })
    .await;
    for (before, after) in before.iter().zip(&after) {
        assert!(before == "two" || before == after, "a client of {before} moved to {after}");
    }
}
