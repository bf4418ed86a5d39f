//! UDP: `piko agent udp`, public UDP ports and `piko forward udp`.

use std::net::SocketAddr;
use std::time::Duration;

use piko_test_support::program::{Program, run};
use piko_test_support::{eventually, free_addr, free_ports, within};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;
use crate::tunnels::public_ports::{self, PortNode, granted_ports};
use crate::tunnels::tcp::forward;

/// The service responds to this with the address that it came from.
const WHO: &[u8] = b"who";
/// Time after which a datagram is sent again.
const RESEND: Duration = Duration::from_millis(200);

/// Starts a service that echoes every datagram but [`WHO`].
pub(crate) async fn echo(addr: SocketAddr) -> AbortOnDropHandle<()> {
    let socket = UdpSocket::bind(addr).await.unwrap();
    AbortOnDropHandle::new(tokio::spawn(async move {
        let mut buffer = vec![0; 65_536];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            let received = &buffer[..length];
            let name = format!("from {from}");
            let _ = socket.send_to(if received == WHO { name.as_bytes() } else { received }, from).await;
        }
    }))
}

pub(crate) async fn client(addr: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(addr).await.unwrap();
    socket
}

/// Sends until a response is `expected`. Late responses to earlier datagrams are skipped.
async fn exchange(socket: &UdpSocket, payload: &[u8], expected: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    eventually(&format!("a response to {} bytes", payload.len()), || async {
        socket.send(payload).await.ok()?;
        let mut buffer = vec![0; 65_536];
        loop {
            let length = timeout(RESEND, socket.recv(&mut buffer)).await.ok()?.ok()?;
            if expected(&buffer[..length]) {
                return Some(buffer[..length].to_vec());
            }
        }
    })
    .await
}

/// The address from which the service sees a client's flow.
pub(crate) async fn source(socket: &UdpSocket) -> Vec<u8> {
    exchange(socket, WHO, |response| response.starts_with(b"from ")).await
}

/// Datagrams keep their boundaries, and each client keeps a flow of its own.
async fn assert_relays(addr: SocketAddr) {
    let one = client(addr).await;
    let other = client(addr).await;
    let flow = source(&one).await;
    for length in [0_usize, 1, 1_400, 60_000] {
        let payload: Vec<u8> = (0..length).map(|i| (i % 251) as u8).collect();
        exchange(&one, &payload, |response| response == payload).await;
    }
    assert_ne!(source(&other).await, flow);
    assert_eq!(source(&one).await, flow);
}

#[tokio::test]
async fn datagrams_pass_public_ports_and_forward() {
    let first = free_ports(2);
    let service = free_addr();
    let local = free_addr();
    let range = format!("range: {first}-{}", first + 1);
    let near = PortNode::start(2, &[], &range, "").await;
    let far = PortNode::start(3, &[near.node.gossip], &range, "").await;
    let _echo = echo(service).await;
    let mut agent = near.agent(&format!("udp dns {} --remote-port=auto", service.port()));
    let port = granted_ports(&agent, 1).await[0];
    assert_relays(near.addr(port)).await;
    assert_relays(far.addr(port)).await;

    let args = format!("forward udp {local} dns --connect.url=http://{}", far.node.proxy);
    let _forward = Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>());
    assert_relays(local).await;

    let (tcp, forwarder) = forward(near.node.proxy, "dns", &[]).await;
    if let Ok(mut stream) = TcpStream::connect(tcp).await {
        within("a TCP connection is refused", stream.read_u8()).await.unwrap_err();
    }
    eventually("the forwarder logs the refusal", || async {
        forwarder.log().contains("400: endpoint serves only UDP").then_some(())
    })
    .await;

    // The open flows would otherwise last longer than this waits.
    agent.signal("TERM");
    assert!(agent.ended("the agent").await.success());
}

#[tokio::test]
async fn udp_and_tcp_listeners_of_one_name_are_separate() {
    let port = free_ports(1);
    let service = free_addr();
    let range = format!("range: {port}-{port}");
    let near = PortNode::start(2, &[], &range, "").await;
    let far = PortNode::start(3, &[near.node.gossip], &range, "").await;
    let _echo = echo(service).await;
    let (tcp_service, _task) = public_ports::service().await;
    let udp = near.agent(&format!("udp dns {service} --remote-port={port}"));
    granted_ports(&udp, 1).await;
    let tcp = near.agent(&format!("tcp dns {tcp_service} --remote-port={port}"));
    granted_ports(&tcp, 1).await;
    for node in [&near, &far] {
        let url = format!("--server.url=http://{}", node.node.admin);
        eventually("status lists both protocols", || async {
            let rows = node.node.status("/status/cluster/endpoints").await.to_string();
            (rows.contains(r#""udp""#) && rows.contains(r#""tcp""#)).then_some(())
        })
        .await;
        for _ in 0..16 {
            source(&client(node.addr(port)).await).await;
        }
        public_ports::assert_serves(node.addr(port)).await;
        assert!(!node.node.program.log().contains("endpoint_not_tcp"), "{}", node.node.program.log());
        assert!(run(piko(), &["explain", "udp://dns", &url]).status.success());
    }
    let tunnels = run(piko(), &["tunnels", &format!("--server.url=http://{}", near.node.admin)]).stdout;
    assert!(String::from_utf8(tunnels).unwrap().contains("udp:dns"));
}

#[tokio::test]
async fn flow_on_a_fixed_port_outlasts_icmp_errors() {
    let port = free_ports(1);
    let service = free_addr();
    let node = PortNode::start(2, &[], "", &format!("dns: {{port: {port}, udp: true}}")).await;
    let (agent, _file) =
        node.agent_with(&[format!("{{endpoint_id: dns, addr: '{service}', protocol: udp}}")]);
    let running = echo(service).await;
    let socket = client(node.addr(port)).await;
    let flow = source(&socket).await;

    running.abort();
    running.await.unwrap_err();
    eventually("the agent logs that the service is down", || async {
        socket.send(b"lost").await.ok()?;
        let is_failure = |line: &str| line.contains("WARN") && line.contains(&service.to_string());
        agent.log().lines().any(is_failure).then_some(())
    })
    .await;
    let _echo = echo(service).await;
    assert_eq!(source(&socket).await, flow);
}

#[tokio::test]
async fn idle_flow_expires_and_the_next_datagram_starts_another() {
    let port = free_ports(1);
    let service = free_addr();
    let endpoints = format!("dns: {{port: {port}, udp: true}}");
    let node = PortNode::start(2, &[], "udp_idle_timeout: 500ms", &endpoints).await;
    let _echo = echo(service).await;
    let agent = node.agent(&format!("udp dns {service}"));
    let socket = client(node.addr(port)).await;
    source(&socket).await;
    eventually("the flow expires", || async { agent.log().contains("flow closed").then_some(()) }).await;
    exchange(&socket, b"again", |response| response == b"again").await;
}

#[tokio::test]
async fn a_reload_ends_the_flows_that_it_denies_and_no_others() {
    let port = free_ports(1);
    let service = free_addr();
    let endpoints =
        |denied: &str| format!("dns: {{port: {port}, udp: true, access: {{deny_ips: [{denied}]}}}}");
    let node = PortNode::start(2, &[], "udp_idle_timeout: 1h", &endpoints("")).await;
    let _echo = echo(service).await;
    let agent = node.agent(&format!("udp dns {service}"));
    let kept = client(node.addr(port)).await;
    let denied = UdpSocket::bind("127.0.0.9:0").await.unwrap();
    denied.connect(node.addr(port)).await.unwrap();
    let flow = source(&kept).await;
    source(&denied).await;
    node.reload(&endpoints("127.0.0.9"));
    eventually("the flow ends", || async { agent.log().contains("flow closed").then_some(()) }).await;
    assert_eq!(source(&kept).await, flow);
}

#[tokio::test]
async fn denied_clients_do_not_use_up_the_flows() {
    let port = free_ports(1);
    let service = free_addr();
    let endpoints = format!("dns: {{port: {port}, udp: true, access: {{deny_ips: [127.0.0.9]}}}}");
    let node = PortNode::start(2, &[], "udp_max_flows: 2", &endpoints).await;
    let _echo = echo(service).await;
    let _agent = node.agent(&format!("udp dns {service}"));
    node.node.upstreams(1).await;
    for denied in 1..=5 {
        let socket = UdpSocket::bind("127.0.0.9:0").await.unwrap();
        socket.send_to(b"denied", node.addr(port)).await.unwrap();
        eventually("the flow is denied, not dropped", || async {
            let log = node.node.program.log();
            let lines = log.lines().filter(|line| line.contains("access_denied") && line.contains("UDP"));
            (lines.count() >= denied).then_some(())
        })
        .await;
    }
    source(&client(node.addr(port)).await).await;
}

#[tokio::test]
async fn short_flows_do_not_fill_a_port() {
    let port = free_ports(1);
    let service = free_addr();
    let local = free_addr();
    let endpoints = format!("dns: {{port: {port}, udp: true}}");
    let node = PortNode::start(2, &[], "udp_max_flows: 4, udp_idle_timeout: 1h", &endpoints).await;
    let _echo = echo(service).await;
    let _agent = node.agent(&format!("udp dns {service}"));
    let args = format!("forward udp {local} dns --connect.url=http://{}", node.node.proxy);
    let forward = Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>());
    for (addr, flows) in [(node.addr(port), 20_u16), (local, 1_020)] {
        for flow in 0..flows {
            let [high, low] = flow.to_be_bytes();
            let socket = UdpSocket::bind(SocketAddr::from(([127, 1, high, low], 0))).await.unwrap();
            socket.connect(addr).await.unwrap();
            exchange(&socket, b"query", |response| response == b"query").await;
        }
    }
    assert!(!forward.log().contains("WARN"), "{}", forward.log());
}

#[tokio::test]
async fn one_way_flows_do_not_fill_a_port() {
    let port = free_ports(1);
    let service = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let node =
        PortNode::start(2, &[], "udp_max_flows: 2", &format!("log: {{port: {port}, udp: true}}")).await;
    let _agent = node.agent(&format!("udp log {}", service.local_addr().unwrap()));
    node.node.upstreams(1).await;
    for _ in 0..20 {
        client(node.addr(port)).await.send(b"line").await.unwrap();
        within("the datagram arrives", service.recv(&mut [0; 8])).await.unwrap();
    }
}

#[tokio::test]
async fn forward_replies_from_the_address_that_the_client_used() {
    let port = free_ports(1);
    let service = free_addr();
    let node = PortNode::start(2, &[], "", "").await;
    let _echo = echo(service).await;
    let _agent = node.agent(&format!("udp dns {service}"));
    let args = format!("forward udp :{port} dns --connect.url=http://{}", node.node.proxy);
    let _forward = Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>());
    // A connected socket discards a reply from any other address.
    source(&client(SocketAddr::from(([127, 0, 0, 7], port))).await).await;
}

#[tokio::test]
async fn flow_follows_its_port_to_another_endpoint() {
    let port = free_ports(1);
    let service = free_addr();
    let endpoint = |name: &str| format!("{name}: {{port: {port}, udp: true}}");
    let node = PortNode::start(2, &[], "", &endpoint("old")).await;
    let _echo = echo(service).await;
    let _agents = ["old", "new"].map(|name| node.agent(&format!("udp {name} {service}")));
    node.node.upstreams(2).await;
    let socket = client(node.addr(port)).await;
    let flow = source(&socket).await;
    node.reload(&endpoint("new"));
    exchange(&socket, WHO, |response| response != flow).await;
}

#[tokio::test]
async fn flow_does_not_hold_a_draining_tunnel_open() {
    let port = free_ports(1);
    let service = free_addr();
    let endpoints = format!("dns: {{port: {port}, udp: true}}");
    let mut near = PortNode::start(2, &[], "", &endpoints).await;
    let far = PortNode::start(3, &[near.node.gossip], "", &endpoints).await;
    let _echo = echo(service).await;
    let _agent = near.agent(&format!("udp dns {service}"));
    source(&client(far.addr(port)).await).await;
    // The flow would otherwise last longer than this waits.
    near.node.program.signal("TERM");
    assert!(near.node.program.ended("the node").await.success());
}
