//! The listeners that a claimed host or port reaches, over seeded sequences of agents that share one endpoint on three nodes.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use piko_test_support::free_ports;

use super::*;

const NODES: u8 = 3;
const STEPS: usize = 10;
const KEY: &str = "the-secret-of-the-agents-32-bytes-0";
const HOST_SETS: [&[&str]; 6] = [
    &["a.shop.test"],
    &["b.shop.test"],
    &["a.shop.test", "b.shop.test"],
    &["*.shop.test"],
    &["file.example.org"],
    &[],
];
/// No node can replay a body of this size, so it must choose the right node at once.
const LARGE_BODY: usize = 256 << 10;

/// What a client asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Name {
    Host(&'static str),
    Port(u16),
}

#[derive(Debug)]
enum Claims {
    Http(&'static [&'static str]),
    Tcp(Option<u16>),
}

struct Listener {
    claims: Claims,
    name: &'static str,
    _service: Service,
    agent: Program,
}

impl Listener {
    fn has_claimed(&self, name: Name) -> bool {
        match (&self.claims, name) {
            (Claims::Http(hosts), Name::Host(host)) => hosts.contains(&host),
            (Claims::Tcp(own), Name::Port(port)) => *own == Some(port),
            _ => false,
        }
    }

    fn is_replica_of_all(&self, name: Name) -> bool {
        matches!((&self.claims, name), (Claims::Http([]), Name::Host(_)) | (Claims::Tcp(None), Name::Port(_)))
    }
}

struct World {
    nodes: Vec<Node>,
    ports: [u16; 2],
    listeners: Vec<Listener>,
    history: Vec<String>,
    _dir: TempDir,
}

impl World {
    async fn start() -> World {
        let dir = tempfile::tempdir().unwrap();
        let first = free_ports(2);
        let config = json!({
            "upstream": { "auth": { "hmac_secret_key": KEY } },
            "proxy": {
                "domains": ["example.com"],
                "ports": { "range": format!("{first}-{}", first + 1) },
                "endpoints": { "shop": { "hosts": ["file.example.org"] } },
            },
        });
        let file = dir.path().join("server.yaml");
        std::fs::write(&file, config.to_string()).unwrap();
        let mut nodes = Vec::<Node>::new();
        for node in 1..=NODES {
            let flags = [
                format!("--config.path={}", file.display()),
                format!("--proxy.ports.bind-ip=127.0.0.{node}"),
            ];
            let join = Vec::from_iter(nodes.first().map(|first| first.gossip));
            let node = Node::start(piko(), &join, &flags.each_ref().map(String::as_str));
            node.ready().await;
            nodes.push(node);
        }
        World { nodes, ports: [first, first + 1], listeners: Vec::new(), history: Vec::new(), _dir: dir }
    }

    async fn connect(&mut self, claims: Claims, node: usize) {
        let name: &'static str = format!("listener {}", self.history.len()).leak();
        self.history.push(format!("{name} connects to node {node} with {claims:?}"));
        let service = Service::start(name).await;
        let grants = json!({ "endpoints": ["shop"], "hosts": ["*.shop.test"], "ports": self.ports.map(|port| port.to_string()) });
        let (protocol, flags) = match claims {
            Claims::Http(hosts) => {
                ("http", Vec::from_iter(hosts.iter().map(|host| format!("--host={host}"))))
            }
            Claims::Tcp(port) => ("tcp", Vec::from_iter(port.map(|port| format!("--remote-port={port}")))),
        };
        let command = format!(
            "agent {protocol} shop {} --inspect.disable --connect.tunnels=1 --connect.url=http://{} --connect.token={}",
            service.addr,
            self.nodes[node].upstream,
            sign_with(KEY, json!({ "piko": grants }))
        );
        let agent =
            Program::start(piko(), &Vec::from_iter(command.split(' ').map(str::to_owned).chain(flags)));
        agent.line_with("endpoint published").await;
        self.listeners.push(Listener { claims, name, _service: service, agent });
    }

    async fn disconnect(&mut self, index: usize) {
        let mut listener = self.listeners.remove(index);
        self.history.push(format!("{} stops", listener.name));
        listener.agent.signal("TERM");
        listener.agent.ended("the agent stops").await;
    }

    /// The listeners that must each get some of the requests, and those that may get them.
    fn expected(&self, name: Name) -> (BTreeSet<&str>, BTreeSet<&str>) {
        let names = |filter: &dyn Fn(&Listener) -> bool| {
            BTreeSet::from_iter(
                self.listeners.iter().filter(|listener| filter(listener)).map(|listener| listener.name),
            )
        };
        if name == Name::Host("file.example.org") || name == Name::Host("shop.example.com") {
            let all = names(&|listener| matches!(listener.claims, Claims::Http(_)));
            return (all.clone(), all);
        }
        let exact = names(&|listener| listener.has_claimed(name));
        let replicas = names(&|listener| listener.is_replica_of_all(name));
        if !exact.is_empty() {
            return (&exact | &replicas, &exact | &replicas);
        }
        let mut wildcards = BTreeSet::new();
        if let Name::Host(_) = name {
            wildcards = names(&|listener| listener.has_claimed(Name::Host("*.shop.test")));
        }
        let required = if replicas.is_empty() { wildcards.clone() } else { BTreeSet::new() };
        (required, &wildcards | &replicas)
    }

    async fn responder(&self, node: usize, name: Name, body: usize) -> Option<String> {
        let (addr, host) = match name {
            Name::Host(host) => (self.nodes[node].proxy, host),
            Name::Port(port) => {
                (SocketAddr::from((Ipv4Addr::new(127, 0, 0, node as u8 + 1), port)), "service")
            }
        };
        let response =
            send(addr, "POST", "/", &[("host", host)], Bytes::from(vec![b'x'; body])).await.ok()?;
        Some(super::super::body(&response)["name"].as_str()?.to_owned())
    }

    async fn check(&self, node: usize, name: Name) {
        let (required, allowed) = self.expected(name);
        let context = format!("{name:?} through node {node}, after {:#?}", self.history);
        let probe = async |body| {
            let responder = self.responder(node, name, body).await?;
            Some(*allowed.get(responder.as_str()).unwrap_or_else(|| panic!("{responder} gets {context}")))
        };
        if required.is_empty() {
            probe(0).await;
            return;
        }
        let missing = parking_lot::Mutex::new(required);
        eventually(&format!("every listener gets {context}"), || async {
            let responder = probe(0).await?;
            let mut missing = missing.lock();
            missing.remove(responder);
            missing.is_empty().then_some(())
        })
        .await;
        for body in [0, 0, 0, LARGE_BODY, LARGE_BODY] {
            assert!(probe(body).await.is_some(), "a body of {body} bytes is lost for {context}");
        }
    }

    /// Waits until every node has the same claims, so that an exact host has left its wildcard everywhere.
    async fn settle(&self) {
        eventually("the nodes agree on the claims", || async {
            for node in &self.nodes {
                let claims = node.status("/status/claims").await;
                let active = claims.as_array()?.iter().filter(|claim| claim["state"] == "active");
                let active =
                    Vec::from_iter(active.map(|claim| (claim["host"].as_str(), claim["port"].as_u64())));
                let names = ["a.shop.test", "b.shop.test", "*.shop.test"].map(Name::Host);
                for name in names.into_iter().chain(self.ports.map(Name::Port)) {
                    let key = match name {
                        Name::Host(host) => (Some(host), None),
                        Name::Port(port) => (None, Some(port.into())),
                    };
                    let is_claimed = self.listeners.iter().any(|listener| listener.has_claimed(name));
                    (active.contains(&key) == is_claimed).then_some(())?;
                }
            }
            Some(())
        })
        .await;
    }
}

/// `SEED=N` runs another sequence.
#[tokio::test]
async fn a_claimed_name_reaches_only_its_own_listeners_and_their_replicas() {
    let chosen = std::env::var("SEED").ok().map(|seed| vec![seed.parse::<u64>().unwrap()]);
    for seed in chosen.unwrap_or(vec![0, 1]) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World::start().await;
        world.history.push(format!("seed {seed}"));
        for _ in 0..STEPS {
            let node = rng.random_range(0..world.nodes.len());
            if rng.random_range(0..7) < world.listeners.len().saturating_sub(1) {
                world.disconnect(rng.random_range(0..world.listeners.len())).await;
            } else if rng.random_bool(0.6) {
                world.connect(Claims::Http(HOST_SETS.choose(&mut rng).unwrap()), node).await;
            } else {
                world.connect(Claims::Tcp(world.ports.get(rng.random_range(0..5) / 2).copied()), node).await;
            }
            world.settle().await;
            let hosts =
                ["a.shop.test", "b.shop.test", "file.example.org", "shop.example.com"].map(Name::Host);
            for name in hosts.into_iter().chain(world.ports.map(Name::Port)) {
                // A name that nothing serves costs the grace period, so it is tried through one node.
                let nodes =
                    if world.expected(name).0.is_empty() { node..node + 1 } else { 0..world.nodes.len() };
                for node in nodes {
                    world.check(node, name).await;
                }
            }
        }
    }
}
