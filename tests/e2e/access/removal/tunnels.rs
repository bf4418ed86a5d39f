//! The removal of a port's key under a TCP connection, a UDP flow and a suspended tunnel.

use piko_test_support::client::get;
use piko_test_support::line::Line;
use piko_test_support::program::{Node, Program, agent};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use super::{NEXT_KEY, Setup, WEBSOCKET, admin_bearer, closes, open, reload_report};
use crate::piko;
use crate::tokens::{KEY, token_for};
use crate::tunnels::{public_ports, udp};

fn start(command: &str) -> Program {
    Program::start(piko(), &command.split(' ').map(str::to_owned).collect::<Vec<_>>())
}

fn key_of_clients(key: &str) -> Value {
    json!({ "proxy": { "auth": { "hmac_secret_key": key } } })
}

async fn tunnels(node: &Node) -> Value {
    let response = get(node.admin, "/status/upstream/tunnels", &[("authorization", &admin_bearer())]).await;
    serde_json::from_slice(&response.unwrap().body).unwrap()
}

#[tokio::test]
async fn replacing_the_key_of_clients_closes_a_tcp_connection() {
    let setup = Setup::new();
    let (service, _task) = public_ports::service().await;
    setup.write(key_of_clients(KEY));
    let node = setup.start(&[]);
    node.ready().await;
    let _agent = start(&format!("agent tcp db {service} --connect.url=http://{}", node.upstream));
    let local = free_addr();
    let token = token_for(&["db"]);
    let _forward =
        start(&format!("forward tcp {local} db --connect.url=http://{} --connect.token={token}", node.proxy));
    let connection = eventually("the service greets", || async {
        let mut stream = TcpStream::connect(local).await.ok()?;
        stream.read_u8().await.ok()?;
        Some(stream)
    })
    .await;

    setup.write(key_of_clients(NEXT_KEY));
    assert_eq!(reload_report(&node).await["closed"], json!({ "tunnels": 0, "connections": 1 }));
    closes(connection).await;
}

#[tokio::test]
async fn replacing_the_key_of_clients_ends_a_udp_flow() {
    let setup = Setup::new();
    let service = free_addr();
    let _echo = udp::echo(service).await;
    setup.write(key_of_clients(KEY));
    let node = setup.start(&[]);
    node.ready().await;
    let _agent = start(&format!("agent udp dns {service} --connect.url=http://{}", node.upstream));
    let local = free_addr();
    let token = token_for(&["dns"]);
    let forward = start(&format!(
        "forward udp {local} dns --connect.url=http://{} --connect.token={token}",
        node.proxy
    ));
    let client = udp::client(local).await;
    udp::source(&client).await;

    setup.write(key_of_clients(NEXT_KEY));
    assert_eq!(reload_report(&node).await["closed"], json!({ "tunnels": 0, "connections": 1 }));
    // Only a client whose flow has ended needs a new one.
    eventually("a new flow is refused", || async {
        client.send(b"again").await.ok()?;
        forward.log().contains("401: ").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_suspended_tunnel_does_not_resume_after_its_key_is_removed() {
    let setup = Setup::new();
    let service = Service::start("web").await;
    let line = Line::new(1 << 20);
    let config = |key: &str| {
        json!({
            "upstream": { "auth": { "hmac_secret_key": key } },
            "tunnel": { "ping_interval": "200ms", "ping_timeout": "2s" },
        })
    };
    setup.write(config(KEY));
    let node = setup.start(&[]);
    node.ready().await;
    let flags = ["--connect.token", &token_for(&["web"]), "--tunnel.ping-interval=200ms"];
    let _agent = agent(piko(), line.to(node.upstream).await, &format!("web/{}", service.addr), &flags);
    let websocket = open(node.proxy, WEBSOCKET, 101).await;
    line.interrupt();
    let suspended = eventually("the tunnel is suspended", || async {
        let tunnel = tunnels(&node).await[0].take();
        (tunnel["suspended"] == true).then_some(tunnel)
    })
    .await;

    setup.write(config(NEXT_KEY));
    assert_eq!(reload_report(&node).await["closed"], json!({ "tunnels": 1, "connections": 0 }));
    closes(websocket).await;

    // With its key back the agent is admitted again, so only the end of the tunnel keeps it from resuming.
    setup.write(config(KEY));
    reload_report(&node).await;
    line.restore();
    node.routes("web", 200).await;
    let tunnels = tunnels(&node).await;
    assert!(tunnels.as_array().unwrap().iter().all(|tunnel| tunnel["id"] != suspended["id"]), "{tunnels}");
}
