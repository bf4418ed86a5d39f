//! A node on loopback with agents of its own, for `piko plugin dev` and for cases that name a node's file.

pub(super) mod config;
pub(super) mod server;

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use piko_agent::config::AgentConfig;
use piko_agent::{Agent, AgentError};
use piko_gateway::config::Config;
use piko_gateway::{Node, Workers};
use piko_telemetry::traces::Traces;
use piko_wire::EndpointKey;
use serde_json::json;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::commands::support::process;

pub(super) struct LocalNode {
    pub(super) node: Node,
    /// The key of the agents' tokens.
    key: String,
    agents: JoinSet<Result<(), AgentError>>,
    stop_agents: CancellationToken,
}

impl LocalNode {
    /// `config` comes from [`config::confine`].
    pub(super) async fn start(config: Config) -> anyhow::Result<LocalNode> {
        let key = config.upstream.auth.hmac_secret_key.expose().to_owned();
        let workers = Workers::start(process::threads()?).context("failed to start threads")?;
        let node = Node::start(config, workers, Traces::default()).await?;
        node.mark_ready().await;
        Ok(LocalNode { node, key, agents: JoinSet::new(), stop_agents: CancellationToken::new() })
    }

    /// Serves each endpoint, `NAME` or `TENANT/NAME`, with the service at its address.
    pub(super) async fn listen(&mut self, services: &[(String, String)]) -> anyhow::Result<()> {
        let mut tenants = BTreeMap::<_, Vec<_>>::new();
        for (name, addr) in services {
            let key: EndpointKey = name.parse().with_context(|| format!("invalid endpoint {name:?}"))?;
            tenants.entry(key.tenant.clone()).or_default().push((key, addr));
        }
        for (tenant, listeners) in &tenants {
            let names = Vec::from_iter(listeners.iter().map(|(key, _)| key.endpoint.as_str()));
            let mut claims = json!({ "piko": { "endpoints": names } });
            if let Some(tenant) = tenant {
                claims["piko"]["tenant"] = tenant.as_str().into();
            }
            let endpoints = listeners.iter().map(|(key, addr)| format!("{}/{addr}", key.endpoint)).collect();
            let mut config = AgentConfig { endpoints, grace_period: config::GRACE, ..AgentConfig::default() };
            config.connect.url = format!("http://{}", self.node.local().upstream);
            config.connect.token = config::sign(&self.key, &serde_json::from_value(claims)?)?.into();
            self.agents.spawn(Agent::new(config)?.run(self.stop_agents.clone(), |_| {}));
        }
        for (key, _) in tenants.values().flatten() {
            tokio::select! {
                () = self.node.knows(key) => {}
                Some(ended) = self.agents.join_next() => {
                    ended??;
                    bail!("the agent exited");
                }
            }
        }
        Ok(())
    }

    pub(super) async fn shutdown(self) {
        self.stop_agents.cancel();
        self.agents.join_all().await;
        self.node.shutdown().await;
    }
}
