//! The removal of a CA or a user from the file of an endpoint's `any_of`.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent};
use piko_test_support::service::Service;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::{
    Setup, WEBSOCKET, assert_echoes, closes, connect_tls, exchange, open, read_until, reload, reload_report,
    write_cas,
};
use crate::certificates::tls::Files;
use crate::piko;
use crate::tunnels::public_ports;

/// The hash of `wonderland`.
const HASH: &str = "$2y$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu";
const OTHER_HASH: &str =
    "$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4";

fn any_of(methods: &[Value]) -> Value {
    json!({ "access": { "any_of": methods } })
}

fn client_cert(ca_file: &Path) -> Value {
    json!({ "client_cert": { "ca_file": ca_file } })
}

fn config(server: &Files, endpoints: Value) -> Value {
    json!({ "proxy": { "tls": { "cert": server.path("cert"), "key": server.path("key") }, "endpoints": endpoints } })
}

fn upgrade_as(user: &str) -> String {
    format!("{WEBSOCKET}\r\nauthorization: Basic {}", STANDARD.encode(format!("{user}:wonderland")))
}

/// Starts a node, and an agent for the endpoint `web`.
async fn start(setup: &Setup, service: &Service) -> (Node, Program) {
    let node = setup.start(&[]);
    node.ready().await;
    let agent = agent(piko(), node.upstream, &format!("web/{}", service.addr), &[]);
    (node, agent)
}

/// Opens a WebSocket with the certificate of `client`.
async fn open_tls(node: &Node, server: &Files, client: &Files, head: &str) -> TlsStream<TcpStream> {
    eventually("the WebSocket opens", || async {
        let mut stream = connect_tls(node.proxy, server, client).await;
        (exchange(&mut stream, head).await? == 101).then_some(stream)
    })
    .await
}

async fn closed_by_reload(node: &Node) -> Value {
    reload_report(node).await["closed"]["connections"].take()
}

#[tokio::test]
async fn removing_a_ca_closes_what_it_admitted_and_nothing_else() {
    let setup = Setup::new();
    let service = Service::start("web").await;
    let kept = Files::make();
    let removed = Files::make();
    std::fs::write(setup.path("users"), format!("alice:{HASH}")).unwrap();
    let password = json!({ "basic_auth": { "file": setup.path("users") } });
    let methods = [password, client_cert(&write_cas(&kept, &[&kept, &removed]))];
    setup.write(config(&kept, json!({ "web": any_of(&methods) })));
    let (node, _agent) = start(&setup, &service).await;
    let websocket = open_tls(&node, &kept, &removed, WEBSOCKET).await;
    let mut other_ca = open_tls(&node, &kept, &kept, WEBSOCKET).await;
    let mut other_method = open_tls(&node, &kept, &removed, &upgrade_as("alice")).await;
    let mut waiting = connect_tls(node.proxy, &kept, &removed).await;
    let served = service.served();
    waiting.write_all(b"GET /hold HTTP/1.1\r\nhost: web.test\r\n\r\n").await.unwrap();
    eventually("the request arrives", || async { (service.served() > served).then_some(()) }).await;
    assert_eq!(closed_by_reload(&node).await, 0);

    write_cas(&kept, &[]);
    assert_eq!(reload(&node).await.status, 422);

    write_cas(&kept, &[&kept]);
    assert_eq!(closed_by_reload(&node).await, 2);
    closes(websocket).await;
    let response = read_until(&mut waiting, "\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 403 "), "{response}");
    assert_echoes(&mut other_ca).await;
    assert_echoes(&mut other_method).await;
}

#[tokio::test]
async fn a_ca_may_move_but_another_entry_does_not_keep_it() {
    let setup = Setup::new();
    let service = Service::start("web").await;
    let old = Files::make();
    let new = Files::make();
    let of_old = any_of(&[client_cert(&old.path("ca"))]);
    setup.write(config(&old, json!({ "w*": of_old })));
    let (node, _agent) = start(&setup, &service).await;
    let mut moved = open_tls(&node, &old, &old, WEBSOCKET).await;

    let of_copy = any_of(&[client_cert(&write_cas(&old, &[&new, &old]))]);
    setup.write(config(&old, json!({ "*": of_old, "web": of_copy })));
    assert_eq!(closed_by_reload(&node).await, 0);
    assert_echoes(&mut moved).await;

    let websocket = open_tls(&node, &old, &old, WEBSOCKET).await;
    let mut of_new = any_of(&[client_cert(&new.path("ca"))]);
    of_new["access"]["enforce"] = false.into();
    setup.write(config(&old, json!({ "*": of_old, "web": of_new })));
    assert_eq!(closed_by_reload(&node).await, 0, "a dry run closes nothing");

    of_new["access"]["enforce"] = true.into();
    setup.write(config(&old, json!({ "*": of_old, "web": of_new })));
    assert_eq!(closed_by_reload(&node).await, 2);
    closes(websocket).await;
    closes(moved).await;
}

#[tokio::test]
async fn replacing_a_ca_closes_a_tcp_connection() {
    let setup = Setup::new();
    let (service, _task) = public_ports::service().await;
    let kept = Files::make();
    let removed = Files::make();
    let mut policy = any_of(&[client_cert(&write_cas(&kept, &[&removed]))]);
    policy["protocol"] = "tcp".into();
    setup.write(config(&kept, json!({ "db": policy })));
    let node = setup.start(&[]);
    node.ready().await;
    let url = format!("--connect.url=http://{}", node.upstream);
    let _agent =
        Program::start(piko(), &["agent", "tcp", "db", &service.to_string(), &url].map(str::to_owned));
    let connection = open_tls(&node, &kept, &removed, &WEBSOCKET.replace("/ws", "/_piko/v1/tcp/db")).await;

    write_cas(&kept, &[&kept]);
    assert_eq!(closed_by_reload(&node).await, 1);
    closes(connection).await;
}

#[tokio::test]
async fn removing_a_user_or_changing_a_password_closes_its_connections() {
    let setup = Setup::new();
    let service = Service::start("web").await;
    let users = setup.path("users");
    std::fs::write(&users, format!("changed:{HASH}\nkept:{HASH}\nremoved:{HASH}")).unwrap();
    // The password guards an endpoint that routes the request to another.
    let mut front = any_of(&[json!({ "basic_auth": { "file": users } })]);
    front["routes"] = json!([{ "path": "/", "endpoint": "web" }]);
    setup.write(json!({ "proxy": { "endpoints": { "front": front, "web": { "internal": true } } } }));
    let (node, _agent) = start(&setup, &service).await;
    let open_as =
        async |user| open(node.proxy, &upgrade_as(user).replace("web.test", "front.test"), 101).await;
    let changed = open_as("changed").await;
    let mut kept = open_as("kept").await;
    let removed = open_as("removed").await;

    std::fs::write(&users, format!("changed:{OTHER_HASH}\nkept:{HASH}")).unwrap();
    assert_eq!(closed_by_reload(&node).await, 2);
    closes(changed).await;
    closes(removed).await;
    assert_echoes(&mut kept).await;
}
