//! Public TCP ports: fixed in a node's file, or requested by an agent.

use std::net::{Ipv4Addr, SocketAddr};

use piko_test_support::program::{Node, Program, ShellWrapper, run};
use piko_test_support::{eventually, free_ports, within};
use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;
use crate::tunnels::tcp::tcp_agent;

const GREETING: &[u8; 6] = b"hello\n";

/// A node whose public ports listen on a loopback address of its own.
pub(crate) struct PortNode {
    pub(crate) node: Node,
    ip: Ipv4Addr,
    ports: String,
    file: NamedTempFile,
}

impl PortNode {
    /// Starts a node on 127.0.0.`host`. `ports` and `endpoints` are the entries of those sections of `proxy`.
    pub(crate) async fn start(host: u8, join: &[SocketAddr], ports: &str, endpoints: &str) -> PortNode {
        let ip = Ipv4Addr::new(127, 0, 0, host);
        let file = NamedTempFile::new().unwrap();
        let ports = format!("bind_ip: {ip}, {ports}");
        std::fs::write(file.path(), config(&ports, endpoints)).unwrap();
        let node = Node::start(piko(), join, &["--config.path", file.path().to_str().unwrap()]);
        node.ready().await;
        PortNode { node, ip, ports, file }
    }

    pub(crate) fn addr(&self, port: u16) -> SocketAddr {
        SocketAddr::from((self.ip, port))
    }

    pub(crate) fn reload(&self, endpoints: &str) {
        std::fs::write(self.file.path(), config(&self.ports, endpoints)).unwrap();
        self.node.program.signal("HUP");
    }

    /// Starts `piko` with space-separated arguments, connected to this node's upstream port.
    pub(crate) fn agent(&self, args: &str) -> Program {
        let args = format!("agent {args} --connect.url=http://{}", self.node.upstream);
        Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    /// Starts an agent with the given entries of `listeners`.
    pub(crate) fn agent_with(&self, listeners: &[String]) -> (Program, NamedTempFile) {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("listeners: [{}]\n", listeners.join(", "))).unwrap();
        (self.agent(&format!("start --config.path={}", file.path().display())), file)
    }
}

fn config(ports: &str, endpoints: &str) -> String {
    format!("proxy:\n  ports: {{{ports}}}\n  endpoints: {{{endpoints}}}\n")
}

/// Waits until the agent has logged `count` public addresses, and returns their ports.
pub(crate) async fn granted_ports(agent: &Program, count: usize) -> Vec<u16> {
    eventually("the agent logs its public address", || async {
        let log = agent.log();
        let port = |line: &str| -> Option<u16> {
            let address = line.split_once("\"address\":\"")?.1.split('"').next()?;
            address.rsplit(':').next()?.parse().ok()
        };
        let ports: Vec<_> =
            log.lines().filter(|line| line.contains("public port granted")).filter_map(port).collect();
        (ports.len() >= count).then_some(ports)
    })
    .await
}

/// A service that speaks first, and returns what it received only after the client's half-close.
pub(crate) async fn service() -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            connections.spawn(async move {
                let mut received = Vec::new();
                stream.write_all(GREETING).await?;
                stream.read_to_end(&mut received).await?;
                stream.write_all(&received).await
            });
        }
    });
    (addr, AbortOnDropHandle::new(task))
}

/// Connects, and reads the greeting without sending anything.
async fn greeted(addr: SocketAddr) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(addr).await.ok()?;
    let mut greeting = [0; GREETING.len()];
    within("a greeting or a close", stream.read_exact(&mut greeting)).await.ok()?;
    assert_eq!(&greeting, GREETING);
    Some(stream)
}

pub(crate) async fn assert_serves(addr: SocketAddr) {
    let mut stream = eventually("the service greets through the port", || greeted(addr)).await;
    let sent: Vec<u8> = (0..200_000_u32).map(|i| (i % 251) as u8).collect();
    stream.write_all(&sent).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut received = Vec::new();
    within("the response after a half-close", stream.read_to_end(&mut received)).await.unwrap();
    assert!(received == sent, "received {} of {} bytes", received.len(), sent.len());
}

async fn assert_closes(addr: SocketAddr) {
    eventually("the port closes", || async { TcpStream::connect(addr).await.err() }).await;
}

#[tokio::test]
async fn fixed_ports_follow_reloads_and_ip_lists() {
    let first = free_ports(1);
    let second = free_ports(1);
    let node = PortNode::start(2, &[], "", &format!("db: {{port: {first}}}")).await;
    let (service, _task) = service().await;
    let _agent = tcp_agent(node.node.upstream, "db", service);
    assert_serves(node.addr(first)).await;

    node.reload(&format!("db: {{port: {second}}}"));
    assert_serves(node.addr(second)).await;
    assert_closes(node.addr(first)).await;

    node.reload(&format!("db: {{port: {second}, access: {{allow_ips: [10.0.0.0/8]}}}}"));
    eventually("the IP list denies the client", || async {
        greeted(node.addr(second)).await.is_none().then_some(())
    })
    .await;
    node.reload(&format!("db: {{port: {second}, access: {{allow_ips: [127.0.0.0/8]}}}}"));
    assert_serves(node.addr(second)).await;
}

#[tokio::test]
async fn requested_port_opens_on_every_node_and_survives_a_reconnect() {
    let first = free_ports(8);
    let range = format!("range: {first}-{}", first + 7);
    let mut near = PortNode::start(2, &[], &range, "").await;
    let (service, _task) = service().await;
    let mut agent = near.agent(&format!("tcp db {service} --remote-port=auto"));
    let port = granted_ports(&agent, 1).await[0];
    assert!((first..first + 8).contains(&port), "{port}");
    assert_serves(near.addr(port)).await;

    // The only node forgets everything, so the agent must remember the port.
    near.node.program.kill();
    near.node.restart();
    assert_eq!(granted_ports(&agent, 2).await[1], port);
    assert_serves(near.addr(port)).await;

    let far = PortNode::start(3, &[near.node.gossip], &range, "").await;
    assert_serves(far.addr(port)).await;

    agent.signal("TERM");
    assert!(agent.ended("the agent").await.success());
    eventually("the port no longer serves", || async {
        greeted(far.addr(port)).await.is_none().then_some(())
    })
    .await;
}

#[tokio::test]
async fn reserved_port_does_not_serve_a_listener_that_has_not_asked_for_it() {
    let port = free_ports(1);
    let node = PortNode::start(2, &[], &format!("range: {port}-{port}"), "").await;
    let (service, _task) = service().await;
    let public = format!("tcp db {service} --remote-port={port}");
    let mut agent = node.agent(&public);
    assert_serves(node.addr(port)).await;
    agent.signal("TERM");
    assert!(agent.ended("the agent").await.success());
    node.node.upstreams(0).await;

    let _private = node.agent(&format!("tcp db {service}"));
    node.node.upstreams(1).await;
    eventually("the port does not serve", || async {
        greeted(node.addr(port)).await.is_none().then_some(())
    })
    .await;
    let _public = node.agent(&public);
    assert_serves(node.addr(port)).await;
}

#[tokio::test]
async fn unavailable_port_fails_only_its_listener() {
    let busy = free_ports(2);
    let free = busy + 1;
    let node = PortNode::start(2, &[], &format!("range: {busy}-{free}"), "").await;
    let occupant = TcpListener::bind(node.addr(busy)).await.unwrap();
    let (service, _task) = service().await;
    let listener = |name: &str, port: u16| {
        format!("{{endpoint_id: {name}, addr: '{service}', protocol: tcp, remote_port: {port}}}")
    };
    let (agent, _file) = node.agent_with(&[listener("blocked", busy), listener("working", free)]);
    assert_serves(node.addr(free)).await;
    eventually("the agent logs the refusal", || async {
        let is_refusal = |line: &str| line.contains("port_unavailable") && line.contains("blocked");
        agent.log().lines().any(is_refusal).then_some(())
    })
    .await;

    eventually("the agent counts one listener", || async {
        agent.log().contains(r#""listeners":1"#).then_some(())
    })
    .await;

    // One port is in use and the other is granted, so the range is exhausted. This agent has no other listener.
    let mut late = node.agent(&format!("tcp late {service} --remote-port=auto"));
    assert!(!late.ended("the agent without a listener").await.success());
    assert!(late.log().contains("port_unavailable"), "{}", late.log());

    drop(occupant);
    assert_serves(node.addr(busy)).await;
    assert_serves(node.addr(free)).await;
    assert!(!agent.log().contains("disconnected"), "{}", agent.log());
}

#[tokio::test]
async fn public_ports_leave_descriptors_to_the_other_ports() {
    let first = free_ports(2);
    let limited = ShellWrapper::new(piko(), "ulimit -n 512;", "");
    let range = format!("--proxy.ports.range={first}-{}", first + 1);
    let node = Node::start(&limited.path, &[], &[&range]);
    node.ready().await;
    let (service, _task) = service().await;
    let mut agents = Vec::new();
    let mut clients = Vec::new();
    for port in [first, first + 1] {
        let args = format!(
            "agent tcp db{port} {service} --remote-port={port} --connect.url=http://{}",
            node.upstream
        );
        let agent = Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>());
        granted_ports(&agent, 1).await;
        agents.push(agent);
        while let Some(client) = greeted(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await {
            clients.push(client);
            assert!(clients.len() <= 96, "half of the clients' 192 descriptors, for both ports");
        }
    }
    assert!(!clients.is_empty());
    node.ready().await;
    drop(clients);
    assert_serves(SocketAddr::from((Ipv4Addr::LOCALHOST, first + 1))).await;
}

#[tokio::test]
async fn a_port_that_cannot_be_opened_is_reported() {
    let port = free_ports(1);
    let dir = tempfile::tempdir().unwrap();
    let occupant = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.unwrap();
    let [key, token, file] =
        ["key", "token", "server.yaml"].map(|name| format!("{}/{name}", dir.path().display()));
    std::fs::write(&key, "k".repeat(48)).unwrap();
    assert!(run(piko(), &["token", "new", "--admin", "--key-file", &key, "--out", &token]).status.success());
    let admin = format!("admin: {{open_probes: true, auth: {{hmac_secret_key: {}}}}}\n", "k".repeat(48));
    std::fs::write(&file, &admin).unwrap();
    let node = Node::start(piko(), &[], &["--config.path", &file]);
    node.ready().await;
    let url = format!("--server.url=http://{}", node.admin);
    let reload = |ports: &str| {
        std::fs::write(&file, admin.clone() + &config(ports, &format!("ssh: {{port: {port}}}"))).unwrap();
        String::from_utf8(run(piko(), &["reload", &url, "--token-file", &token]).stdout).unwrap()
    };
    let output = reload("");
    assert!(output.contains(&format!("ssh is not open: port {port} is in use")), "{output}");

    // An agent is not told that the port is its own either.
    let args = format!("agent tcp ssh 22 --remote-port={port} --connect.url=http://{}", node.upstream);
    let mut agent = Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>());
    assert!(!agent.ended("the agent").await.success() && agent.log().contains("port_unavailable"));

    drop(occupant);
    assert_eq!(reload("max_connections: 5"), "reloaded\n");
    TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
}

#[tokio::test]
async fn an_agent_learns_that_it_lost_its_port_and_gets_it_back() {
    let requested = free_ports(1);
    let fixed = free_ports(1);
    let configured = format!("ssh: {{port: {fixed}}}");
    let node = PortNode::start(2, &[], &format!("range: {requested}-{requested}"), &configured).await;
    let (service, _task) = service().await;
    let agents = [("db", requested), ("ssh", fixed)]
        .map(|(name, port)| (node.agent(&format!("tcp {name} {service} --remote-port={port}")), port));
    for (agent, port) in &agents {
        granted_ports(agent, 1).await;
        greeted(node.addr(*port)).await.expect("a confirmed port is open");
    }
    node.reload(&format!("other: {{port: {requested}}}"));
    for (agent, _) in &agents {
        eventually("the agent is told", || async { agent.log().contains("port_unavailable").then_some(()) })
            .await;
    }
    node.reload(&configured);
    for (agent, port) in &agents {
        granted_ports(agent, 2).await;
        assert_serves(node.addr(*port)).await;
        assert!(!agent.log().contains("disconnected"), "{}", agent.log());
    }
}
