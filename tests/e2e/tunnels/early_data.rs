//! A TCP client's first bytes, which a node sends before the agent has accepted the stream.

use std::net::SocketAddr;

use h2::Reason;
use piko_test_support::program::Program;
use piko_test_support::{eventually, free_ports, within};
use piko_tunnel::session::agent::{AgentSession, Incoming};
use piko_tunnel::{Settings, TunnelConfig};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::public_ports::{PortNode, assert_serves, service};
use super::tcp::tcp_agent;
use crate::piko;

const FIRST: &[u8] = b"INCR hits\r\n";

/// An agent of `db`. It leaves its streams to the test, and dropping it breaks its tunnel.
struct ScriptedAgent {
    streams: mpsc::Receiver<Incoming>,
    _task: AbortOnDropHandle<()>,
}

impl ScriptedAgent {
    async fn connect(upstream: SocketAddr) -> ScriptedAgent {
        let mut io = TcpStream::connect(upstream).await.unwrap();
        let request =
            "GET /piko/v1/tunnel HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: piko-tunnel\r\n\r\n";
        io.write_all(request.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(io.read_u8().await.unwrap());
        }
        let settings = Settings::from(&TunnelConfig::default());
        let (mut session, mut control) = AgentSession::handshake(io, &settings).await.unwrap();
        let listen = json!({"type": "listen", "id": 1, "endpoint": "db", "protocol": "tcp"});
        control.send(&serde_json::from_value(listen).unwrap()).await.unwrap();
        let (sender, streams) = mpsc::channel(1);
        let task = tokio::spawn(async move {
            let _control = control;
            while let Some(Ok(incoming)) = session.accept().await {
                let _ = sender.try_send(incoming);
            }
        });
        ScriptedAgent { streams, _task: AbortOnDropHandle::new(task) }
    }

    /// Returns a client and its stream, on which [`FIRST`] has arrived without a response.
    async fn open(&mut self, addr: SocketAddr) -> (TcpStream, Incoming) {
        // A connection is closed while its node has no route.
        let opening = async {
            loop {
                let mut client =
                    eventually("the port is open", || async { TcpStream::connect(addr).await.ok() }).await;
                let _ = client.write_all(FIRST).await;
                tokio::select! {
                    incoming = self.streams.recv() => return (client, incoming.unwrap()),
                    _ = client.read_u8() => {}
                }
            }
        };
        let (client, mut incoming) = within("the stream", opening).await;
        assert_eq!(
            within("the first bytes", incoming.request.body_mut().data()).await.unwrap().unwrap(),
            FIRST
        );
        (client, incoming)
    }
}

/// Starts the client's node, then that of the scripted agent if it is another. Also returns the public address.
async fn start(is_relayed: bool) -> (Vec<PortNode>, ScriptedAgent, SocketAddr) {
    let port = free_ports(1);
    let endpoints = format!("db: {{port: {port}}}");
    let mut nodes = vec![PortNode::start(2, &[], "", &endpoints).await];
    if is_relayed {
        nodes.push(PortNode::start(3, &[nodes[0].node.gossip], "", &endpoints).await);
    }
    let agent = ScriptedAgent::connect(nodes.last().unwrap().node.upstream).await;
    let addr = nodes[0].addr(port);
    (nodes, agent, addr)
}

#[tokio::test]
async fn first_bytes_precede_the_response_and_arrive_once_after_a_refusal() {
    for is_relayed in [false, true] {
        let (nodes, mut scripted, addr) = start(is_relayed).await;
        let (mut client, mut incoming) = scripted.open(addr).await;
        let (service, _task) = service().await;
        let _agent = tcp_agent(nodes[0].node.upstream, "db", service);
        nodes[0].node.upstreams(if is_relayed { 1 } else { 2 }).await;
        incoming.respond.send_reset(Reason::REFUSED_STREAM);

        // More than the node reads ahead.
        let rest: Vec<u8> = (0..200_000_u32).map(|i| (i % 251) as u8).collect();
        client.write_all(&rest).await.unwrap();
        client.shutdown().await.unwrap();
        let mut received = Vec::new();
        within("the echo", client.read_to_end(&mut received)).await.unwrap();
        assert!(received == [b"hello\n", FIRST, &rest].concat(), "{} bytes", received.len());
    }
}

#[tokio::test]
async fn first_bytes_that_a_service_may_have_read_are_not_sent_again() {
    for is_relayed in [false, true] {
        let (nodes, mut scripted, addr) = start(is_relayed).await;
        let (mut client, _incoming) = scripted.open(addr).await;
        let (service, _task) = service().await;
        let _agent = tcp_agent(nodes[0].node.upstream, "db", service);
        nodes[0].node.upstreams(if is_relayed { 1 } else { 2 }).await;
        drop(scripted);
        within("the connection ends without a greeting", client.read_u8()).await.unwrap_err();
        assert_serves(addr).await;
    }
}

#[tokio::test]
async fn connection_with_first_bytes_leaves_a_frozen_agent_for_its_standby() {
    for is_relayed in [false, true] {
        let port = free_ports(1);
        let endpoints = format!("db: {{port: {port}}}");
        let mut nodes = vec![PortNode::start(2, &[], "", &endpoints).await];
        if is_relayed {
            nodes.push(PortNode::start(3, &[nodes[0].node.gossip], "", &endpoints).await);
        }
        let addr = nodes[0].addr(port);
        let (service, _task) = service().await;
        let preferred = tcp_agent(nodes.last().unwrap().node.upstream, "db", service);
        assert_serves(addr).await;
        let url = format!("--connect.url=http://{}", nodes[0].node.upstream);
        let _standby = Program::start(
            piko(),
            &["agent", "tcp", "db", &service.to_string(), &url, "--priority=1"].map(str::to_owned),
        );
        nodes[0].node.upstreams(if is_relayed { 1 } else { 2 }).await;
        preferred.signal("STOP");

        let mut client = TcpStream::connect(addr).await.unwrap();
        client.write_all(FIRST).await.unwrap();
        client.shutdown().await.unwrap();
        let mut received = Vec::new();
        within("the echo", client.read_to_end(&mut received)).await.unwrap();
        assert_eq!(received, [b"hello\n", FIRST].concat());
    }
}
