//! The nodes and agents of a run, and the faults that hit them.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use futures_util::FutureExt as _;
use jsonwebtoken::{EncodingKey, Header};
use parking_lot::Mutex;
use piko_agent::config::AgentConfig;
use piko_agent::{Agent, Reconciler};
use piko_gateway::node::simulated::{Mesh, SimulatedNode};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::network::{BLOCKED, Network, Nodes, QUEUE};
use crate::scenario::{Balancer, Ends, Fault, Process, Scenario, Signal};
use crate::service::Service;
use crate::trace::{now, sleep};

const KEY: &str = "0123456789abcdef0123456789abcdef";
/// The seconds that a process takes to start.
const STARTUP: f64 = 0.1;

pub(crate) struct World {
    pub(crate) scenario: Scenario,
    /// The `tunnel` section of nodes and agents.
    tunnel: Value,
    mesh: Arc<Mesh>,
    pub(crate) nodes: Nodes,
    pub(crate) network: Arc<Network>,
    /// The line of the other agents.
    sound: Arc<Network>,
    pub(crate) service: Arc<Service>,
    pub(crate) udp: UdpSocket,
    pub(crate) clients: TaskTracker,
    /// Canceled once the faults are over and new work is served.
    pub(crate) calm: CancellationToken,
    pub(crate) shutdown: CancellationToken,
    restart: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    agent: Option<MainAgent>,
    is_guarded: bool,
    /// The ID of the agent's tokens. All lower ones are revoked.
    token_id: u32,
    tokens_hang_until: f64,
}

/// Dropping it kills the agent.
struct MainAgent {
    task: AbortOnDropHandle<()>,
    reconciler: Reconciler,
    shutdown: CancellationToken,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Site {
    Main,
    Standby,
    Clone,
}

impl World {
    pub(crate) fn new(scenario: Scenario, keeps_sessions: bool) -> Arc<World> {
        let nodes = Nodes::new(Mutex::new((0..scenario.nodes).map(|_| None).collect()));
        let sound = Scenario {
            balancer: Balancer::RoundRobin,
            latency_ms: 1,
            limit: None,
            max_connections: None,
            ..scenario.clone()
        };
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        udp.set_nonblocking(true).unwrap();
        // An agent takes a gap of less than a second for no silence.
        let transit =
            1.0 + scenario.latency_ms as f64 / 1e3 + QUEUE as f64 / f64::from(scenario.bytes_per_second);
        Arc::new(World {
            tunnel: if keeps_sessions { json!({}) } else { json!({"session_timeout": "0s"}) },
            mesh: Arc::default(),
            network: Network::new(scenario.clone(), nodes.clone()),
            sound: Network::new(sound, nodes.clone()),
            service: Arc::new(Service { requests: Mutex::default(), transit }),
            clients: TaskTracker::new(),
            calm: CancellationToken::new(),
            shutdown: CancellationToken::new(),
            restart: tokio::sync::Mutex::default(),
            state: Mutex::default(),
            scenario,
            nodes,
            udp,
        })
    }

    /// Starts a node, which joins after `seconds`.
    pub(crate) async fn start_node(&self, number: usize, seconds: f64) {
        let config = json!({
            "cluster": {"node_id": format!("node{number}-{:.3}", now()).replace('.', "")},
            "proxy": {"access_log": {"disable": true}, "endpoint_grace": format!("{}s", self.scenario.grace)},
            "upstream": {"auth": {"hmac_secret_key": KEY}},
            "tunnel": self.tunnel,
        });
        let addr = ([127, 0, 0, 1 + number as u8], 1 + (now() * 100.0) as u16).into();
        let node = SimulatedNode::start(serde_json::from_value(config).unwrap(), addr, self.mesh.clone())
            .await
            .unwrap();
        for id in 0..self.state.lock().token_id {
            node.revoke(id.to_string());
        }
        self.nodes.lock()[number] = Some(node);
        sleep(seconds).await;
        self.on_node(number, SimulatedNode::join);
    }

    fn on_node(&self, number: usize, action: impl FnOnce(&SimulatedNode)) {
        self.nodes.lock()[number].as_ref().map(action);
    }

    fn agent_config(&self, site: Site) -> AgentConfig {
        let priority = u8::from(site != Site::Main);
        let app = json!({"endpoint_id": "app", "addr": "1", "priority": priority});
        let udp = json!({"endpoint_id": "udp", "addr": self.udp.local_addr().unwrap(), "protocol": "tcp", "udp": true, "priority": priority});
        let mut guarded = json!({"endpoint_id": "guarded", "addr": "1"});
        if self.state.lock().is_guarded {
            guarded["allow_ips"] = json!(["192.0.2.1"]);
        }
        let mut connect = json!({"timeout": "1h", "name": "agent", "tunnels": 1});
        let listeners = match site {
            Site::Main => {
                connect["tunnels"] = self.scenario.tunnels.into();
                connect["max_connections"] = self.scenario.max_connections.into();
                json!([app, udp, guarded])
            }
            Site::Standby => json!([app, udp]),
            Site::Clone => json!([{"endpoint_id": "clone", "addr": "1"}]),
        };
        let off = json!({"disable": true});
        let config = json!({"listeners": listeners, "connect": connect, "tunnel": self.tunnel, "access_log": off, "inspect": off});
        serde_json::from_value(config).unwrap()
    }

    async fn token(self: Arc<Self>, site: Site) -> Result<String, String> {
        let mut id = u32::MAX;
        let mut lifetime = 3600;
        if site == Site::Main {
            if now() < self.state.lock().tokens_hang_until {
                return std::future::pending().await;
            }
            id = self.state.lock().token_id;
            lifetime = self.scenario.token_lifetime;
        }
        let exp = UNIX_EPOCH.elapsed().unwrap().as_secs() + lifetime;
        let piko = json!({"endpoints": ["app", "udp", "guarded", "clone"]});
        let claims = json!({"sub": "site", "jti": id.to_string(), "exp": exp, "piko": piko});
        Ok(jsonwebtoken::encode(
            &Header::default(),
            &claims,
            &EncodingKey::from_secret(KEY.as_bytes()).unwrap(),
        )
        .unwrap())
    }

    pub(crate) fn start_agent(self: &Arc<Self>, site: Site) {
        let network = if site == Site::Main { &self.network } else { &self.sound }.clone();
        let world = self.clone();
        let (server, mut connections) = tokio::sync::mpsc::channel(16);
        let agent = Agent::simulated(
            &self.agent_config(site),
            (site == Site::Standby).into(),
            Arc::new(move || network.clone().connect().boxed()),
            Arc::new(move || world.clone().token(site).boxed()),
            server,
        );
        let agent = agent.unwrap();
        let world = self.clone();
        let reconciler = agent.reconciler();
        let shutdown = self.shutdown.child_token();
        let signal = shutdown.clone();
        let task = tokio::spawn(async move {
            let serve = async {
                while let Some(io) = connections.recv().await {
                    tokio::spawn(world.service.clone().serve(io));
                }
            };
            tokio::select! {
                () = serve => {}
                // As a service manager would, if the first handshake meets a revocation.
                ended = agent.run(signal, drop) => if ended.is_err() {
                    sleep(1.0).await;
                    world.start_agent(site);
                },
            }
        });
        if site == Site::Main {
            self.state.lock().agent =
                Some(MainAgent { task: AbortOnDropHandle::new(task), reconciler, shutdown });
        }
    }

    /// Stops every agent, and drops what would keep their connections to the service.
    pub(crate) fn stop_agents(&self) {
        self.shutdown.cancel();
        if let Some(agent) = self.state.lock().agent.take() {
            agent.task.detach();
        }
    }

    async fn kill_node(&self, number: usize) {
        let killed = self.nodes.lock()[number].take().unwrap();
        for network in [&self.network, &self.sound] {
            network.state.lock().break_node(number);
        }
        killed.kill().await;
    }

    /// Returns when the node has exited.
    async fn stop_node(&self, number: usize, signal: Signal) {
        if signal == Signal::Kill {
            return self.kill_node(number).await;
        }
        let shutdown = self.nodes.lock()[number].as_mut().unwrap().shutdown();
        shutdown.await;
        let exited = self.nodes.lock()[number].take().unwrap();
        exited.kill().await;
    }

    /// Returns when the agent has exited.
    async fn stop_agent(&self, signal: Signal) {
        let agent = self.state.lock().agent.take().unwrap();
        if signal == Signal::Term {
            agent.shutdown.cancel();
            agent.task.await.unwrap();
            // What is still on the line arrives.
            sleep(2.0 * self.scenario.latency_ms as f64 / 1e3).await;
        }
        self.network.state.lock().break_all(Ends::Both);
    }

    /// The number of open tunnels on each node.
    pub(crate) fn tunnels(&self) -> Vec<usize> {
        self.nodes.lock().iter().map(|node| node.as_ref().map_or(0, SimulatedNode::tunnels)).collect()
    }

    async fn silence(&self, seconds: f64) {
        self.network.silences.send_modify(|count| *count += 1);
        sleep(seconds).await;
        self.network.silences.send_modify(|count| *count -= 1);
    }

    /// Returns when the fault is over. Its `number` selects a node or a connection.
    pub(crate) async fn inject(self: Arc<Self>, fault: Fault, number: usize) {
        let node = number % self.scenario.nodes;
        let line = &self.network.state;
        let break_for = async |ends, seconds: u64| {
            line.lock().break_all(ends);
            sleep(seconds as f64).await;
        };
        match fault {
            Fault::Silence(seconds) => self.silence(seconds as f64).await,
            Fault::Break(ends) => break_for(ends, 0).await,
            Fault::BreakOne(ends) => line.lock().break_one(ends, number),
            Fault::Flap(times) => {
                for _ in 0..times {
                    break_for(Ends::Both, 2).await;
                    self.clients.spawn(self.clone().session(10, 60.0));
                    sleep(1.0).await;
                }
            }
            Fault::Reject(seconds) => {
                line.lock().rejects_until = now() + seconds as f64;
                break_for(Ends::Agent, seconds).await;
            }
            Fault::SlowHandshakes => {
                line.lock().is_slow_until = now() + 12.0;
                break_for(Ends::Both, 12).await;
            }
            Fault::TokensHang(seconds) => {
                self.state.lock().tokens_hang_until = now() + seconds as f64;
                break_for(Ends::Both, seconds).await;
            }
            Fault::NewAddress => {
                line.lock().address += 1;
                break_for(Ends::Agent, 0).await;
            }
            Fault::Blocked { ends, in_response } => {
                let earlier = line.lock().filter.map_or(0, |(_, messages)| messages);
                line.lock().filter = Some((ends, earlier + 1));
                let (action, byte) = if in_response { ("blocked", 0) } else { ("probe", BLOCKED) };
                self.clients.spawn(self.clone().request("POST", action, vec![byte; 32].into(), 2.0));
            }
            Fault::Reload(ends) => {
                let reload = async {
                    if ends != Ends::Neither && ends != Ends::Node {
                        line.lock().break_all(ends);
                    }
                    self.state.lock().is_guarded = true;
                    let config = self.agent_config(Site::Main);
                    if let Some(agent) = &self.state.lock().agent {
                        agent.reconciler.reload(&config).unwrap();
                    }
                    for method in ["POST", "POST", "GET", "GET"].repeat(3) {
                        sleep(0.4).await;
                        self.clients.spawn(self.clone().request(method, "forbidden", Bytes::new(), 20.0));
                    }
                };
                tokio::join!(self.silence(3.0), reload);
            }
            Fault::Clone => {
                self.start_agent(Site::Clone);
                sleep(4.0).await;
                self.silence(9.0).await;
            }
            Fault::Drain(seconds) => {
                self.on_node(node, |node| node.set_drained(true));
                sleep(seconds as f64).await;
                self.on_node(node, |node| node.set_drained(false));
            }
            Fault::Kick => self.on_node(node, SimulatedNode::kick),
            Fault::Kicks(times) => {
                for _ in 0..times {
                    self.clients.spawn(self.clone().session(10, 60.0));
                    sleep(1.0).await;
                    self.on_node(node, SimulatedNode::kick);
                    sleep(4.0).await;
                }
            }
            Fault::Revoke => {
                let id = &mut self.state.lock().token_id;
                for node in self.nodes.lock().iter().flatten() {
                    node.revoke(id.to_string());
                }
                *id += 1;
            }
            Fault::RestartNode(seconds) => {
                let Ok(_one_at_a_time) = self.restart.try_lock() else { return };
                self.kill_node(node).await;
                sleep(seconds as f64).await;
                self.start_node(node, seconds as f64).await;
            }
            Fault::Stop(Process::Node, signal, seconds) => {
                let tunnels = self.tunnels();
                let busiest = (0..tunnels.len()).max_by_key(|node| tunnels[*node]).unwrap();
                self.stop_node(busiest, signal).await;
                sleep(STARTUP + seconds as f64).await;
                self.start_node(busiest, 0.0).await;
            }
            Fault::Stop(Process::Agent, signal, seconds) => {
                self.stop_agent(signal).await;
                sleep(STARTUP + seconds as f64).await;
                self.start_agent(Site::Main);
            }
            Fault::RestartAgent(ends, seconds) => {
                if self.state.lock().agent.take().is_some() {
                    break_for(ends, seconds).await;
                    self.start_agent(Site::Main);
                }
            }
        }
    }
}
