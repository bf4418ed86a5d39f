//! Two nodes and their agents, which take one generated configuration after another.

use std::net::SocketAddr;
use std::path::Path;

use piko_test_support::program::{Node, Program, agent};
use piko_test_support::{client, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::task::JoinSet;

use super::config::{
    ACME_ENDPOINTS, COPIED, Config, DEFAULT_ENDPOINTS, DOWN, Endpoint, GONE, Guard, Limit, Plugin, Policy,
    may_read_token, name_of,
};
use super::fields::{Action, GATE_KEY, client_value};
use super::request::Request;
use super::script::GATE_TENANT;
use super::witness::Witness;
use crate::piko;
use crate::plugins::admission::site::USERS;
use crate::tokens::{KEY, sign_with};

const AGENT_KEY: &str = "the key of the agents, and no other";
const ADMIN_KEY: &str = "the key of the admin port, and no other";

pub(super) struct Cluster {
    pub(super) witness: Witness,
    /// Whether `proxy.auth` is set. A reload cannot turn it off.
    pub(super) needs_token: bool,
    /// The endpoints that admit every client, and also name `api-key` in their `any_of`.
    pub(super) key_offers: Vec<Endpoint>,
    /// The agents are connected to the first.
    nodes: Vec<Node>,
    /// The node that has the latest configuration, and gets the requests.
    entry: usize,
    backend: SocketAddr,
    reloads: u64,
    agents: Vec<Program>,
    /// Bound, but not listening, so that the port refuses connections and no other test takes it.
    closed_port: TcpSocket,
    servers: JoinSet<()>,
    dir: TempDir,
}

impl Cluster {
    pub(super) async fn start(needs_token: bool) -> Cluster {
        let witness = Witness::default();
        let mut servers = JoinSet::new();
        let backend = witness.serve(None, &mut servers).await;
        let mut cluster = Cluster {
            witness,
            needs_token,
            key_offers: Vec::new(),
            nodes: Vec::new(),
            entry: 0,
            backend,
            reloads: 0,
            agents: Vec::new(),
            closed_port: TcpSocket::new_v4().unwrap(),
            servers,
            dir: tempfile::tempdir().unwrap(),
        };
        cluster.closed_port.bind(([127, 0, 0, 1], 0).into()).unwrap();
        std::fs::write(cluster.dir.path().join("users"), USERS).unwrap();
        cluster.start_nodes().await;
        cluster.start_agent(&DEFAULT_ENDPOINTS, json!({})).await;
        cluster.start_agent(&ACME_ENDPOINTS, json!({ "tenant": "acme" })).await;
        cluster
    }

    pub(super) fn proxy(&self) -> SocketAddr {
        self.nodes[self.entry].proxy
    }

    /// Policies and plugins apply on the client's node, so the other node needs no reload.
    pub(super) fn enter_at(&mut self, node: usize) {
        self.entry = node;
    }

    /// Applies the configuration, and resets all rate limits.
    pub(super) async fn configure(&mut self, config: &Config) {
        self.reloads += 1;
        self.write(config);
        let token = format!("Bearer {}", sign_with(ADMIN_KEY, json!({ "piko": { "admin": "write" } })));
        let headers = [("authorization", token.as_str())];
        let reload =
            client::send(self.nodes[self.entry].admin, "POST", "/reload", &headers, Vec::new().into());
        let response = reload.await.unwrap();
        assert_eq!(response.status, 200, "{}\n{config:?}", response.text());
    }

    async fn start_nodes(&mut self) {
        let file = format!("--config.path={}", self.dir.path().join("piko.yaml").display());
        self.write(&Config::plain(self.needs_token));
        for _ in 0..2 {
            let join = Vec::from_iter(self.nodes.first().map(|first| first.gossip));
            let node = Node::start(piko(), &join, &[&file, "--log.level=warn"]);
            node.ready().await;
            self.nodes.push(node);
        }
    }

    /// Returns once both nodes route to each of the endpoints.
    async fn start_agent(&mut self, endpoints: &[&'static str], mut grant: Value) {
        let connected = Vec::from_iter(endpoints.iter().copied().filter(|endpoint| *endpoint != GONE));
        let mut listeners = Vec::new();
        for &endpoint in &connected {
            let addr = match endpoint {
                DOWN => self.closed_port.local_addr().unwrap(),
                _ => self.witness.serve(Some(endpoint), &mut self.servers).await,
            };
            let scheme = if name_of(endpoint) == "b" { "h2c" } else { "http" };
            listeners.push(format!("{}/{scheme}://{addr}", name_of(endpoint)));
        }
        grant["endpoints"] = json!(DEFAULT_ENDPOINTS);
        let token = format!("--connect.token={}", sign_with(AGENT_KEY, json!({ "piko": grant })));
        self.agents.push(agent(piko(), self.nodes[0].upstream, &listeners.join(","), &[&token]));
        for node in &self.nodes {
            for &endpoint in &connected {
                let request = Request::direct(endpoint, self.needs_token);
                eventually(&format!("the node routes to {endpoint}"), || async {
                    let response = super::client::send(node.proxy, &request, Vec::new()).await.ok()?;
                    let is_refused = response.header("x-piko-error") == "service_refused";
                    (response.status == 200 || is_refused).then_some(())
                })
                .await;
            }
        }
    }

    fn write(&self, config: &Config) {
        let mut proxy = json!({
            "endpoints": {},
            "tenants": { "acme": { "domains": ["acme.test"] }, "other": { "domains": ["other.test"] } },
        });
        if self.needs_token {
            proxy["auth"] = json!({ "hmac_secret_key": KEY });
        }
        for policy in &config.policies {
            proxy["endpoints"][policy.endpoint] = self.policy_entry(policy, config.asks_plugins);
        }
        if let Some(at) = config.plugins.iter().position(|plugin| plugin.is_api_key) {
            let methods = json!([{ "plugin": { "name": format!("p{at}") } }, { "ips": ["127.0.0.1"] }]);
            for endpoint in &self.key_offers {
                proxy["endpoints"][endpoint]["access"]["any_of"] = methods.clone();
            }
        }
        // Naming them here keeps them loaded from one seed to the next.
        proxy["endpoints"]["unused"]["access"]["any_of"] =
            json!(COPIED.map(|name| json!({ "plugin": { "name": name } })));
        let plugins = config.plugins.iter().enumerate().map(|(at, plugin)| self.plugin_entry(at, plugin));
        let plugins = plugins.chain(COPIED.map(|name| self.authenticator_entry(name)));
        let file = json!({
            "admin": { "auth": { "hmac_secret_key": ADMIN_KEY }, "open_probes": true },
            "upstream": { "auth": { "hmac_secret_key": AGENT_KEY } },
            "proxy": proxy,
            "plugins": Vec::from_iter(plugins),
        });
        std::fs::write(self.dir.path().join("piko.yaml"), file.to_string()).unwrap();
    }

    fn policy_entry(&self, policy: &Policy, asks_plugins: bool) -> Value {
        let mut entry = json!({ "internal": policy.is_internal });
        match policy.guard {
            Guard::None => {}
            Guard::OtherAddresses => entry["access"]["allow_ips"] = json!(["192.0.2.0/24"]),
            Guard::Password => {
                entry["access"]["any_of"] =
                    json!([{ "basic_auth": { "file": self.dir.path().join("users") } }]);
            }
            Guard::AuthService if asks_plugins => {
                let copied = policy.copied.as_ref().unwrap().name;
                entry["access"]["any_of"] =
                    json!([{ "plugin": { "name": copied, "copy_headers": [copied] } }]);
            }
            Guard::AuthService => {
                let url = format!("http://{}/auth/{}", self.backend, policy.endpoint);
                let copied = policy.copied.as_ref().unwrap().name;
                let method = json!({ "url": url, "copy_headers": [copied], "timeout": "30s" });
                entry["access"]["any_of"] = json!([{ "forward_auth": method }]);
            }
        }
        if let Some(limit) = policy.limit {
            let by = match limit {
                Limit::ByHeader => json!({ "header": "x-account" }),
                Limit::ByEndpoint => json!("endpoint"),
            };
            // A change to the rule resets its counts.
            entry["rate_limit"] =
                json!({ "requests": 1, "per": format!("{}s", 3600 + self.reloads), "by": by });
        }
        if let Some(route) = policy.route {
            entry["routes"] = json!([{ "path": "/routed", "public": route.is_public }]);
            if let Some(target) = route.target {
                entry["routes"][0]["endpoint"] = json!(name_of(target));
            }
        }
        let mut removed = Vec::new();
        for edit in &policy.edits {
            match edit.action {
                Action::Set => entry["headers"]["request"]["set"][edit.name] = json!(edit.value),
                Action::Append => entry["headers"]["request"]["add"][edit.name] = json!(edit.value),
                Action::Remove => removed.push(edit.name),
            }
        }
        if !removed.is_empty() {
            entry["headers"]["request"]["remove"] = json!(removed);
        }
        entry
    }

    /// A method that asks the auth service, and is named after the header that it copies.
    fn authenticator_entry(&self, copied: &str) -> Value {
        json!({
            "name": copied,
            "path": Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/authenticator.wasm"),
            "config": { "name": "unscripted", "copy": copied },
            "backends": { "auth": { "url": format!("http://{}", self.backend), "timeout": "60s" } },
            "timeout": "5s",
        })
    }

    fn plugin_entry(&self, at: usize, plugin: &Plugin) -> Value {
        let name = format!("p{at}");
        let mut entry = json!({ "name": name, "endpoints": plugin.patterns, "timeout": "5s" });
        if plugin.is_api_key {
            let key = json!({ "key": client_value(GATE_KEY), "tenant": GATE_TENANT });
            entry["path"] = json!("builtin:api-key");
            entry["config"] = json!({ "header": GATE_KEY, "keys": [key] });
        } else {
            entry["path"] = json!(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/actor.wasm"));
            entry["config"] = json!(name);
            entry["token"] = json!(may_read_token(at));
            entry["backends"]["witness"] =
                json!({ "url": format!("http://{}", self.backend), "timeout": "60s" });
        }
        entry
    }
}
