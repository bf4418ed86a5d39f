//! `proxy.anonymous_forward`: who reaches a TCP endpoint by name.

use piko_test_support::client::raw;
use piko_test_support::program::{Program, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cli::config_input::WorkDir;
use crate::piko;

#[tokio::test]
async fn dialing_by_name_is_closed_on_every_node_and_a_rule_opens_it() {
    let config =
        "proxy: {anonymous_forward: false, endpoints: {open: {access: {any_of: [{ips: [127.0.0.0/8]}]}}}}";
    let dir = WorkDir::with(&[("a.yaml", config)]);
    let service = Service::start("db").await;
    let nodes =
        cluster(piko(), 2, &[&format!("--config.path={}", dir.path().join("a.yaml").display())]).await;
    let _agents = ["db", "open"].map(|name| {
        let line = format!("agent tcp {name} {} --connect.url=http://{}", service.addr, nodes[0].upstream);
        Program::start(piko(), &line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    });
    nodes[0].upstreams(2).await;
    for node in &nodes {
        let mut stream = TcpStream::connect(node.proxy).await.unwrap();
        let handshake = "GET /_piko/v1/tcp/db HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                         sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
        stream.write_all(handshake.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 401");

        let local = free_addr();
        let line = format!("forward tcp {local} open --connect.url=http://{}", node.proxy);
        let _forward = Program::start(piko(), &line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        eventually("the service responds", || async {
            let response =
                raw(local, b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await.ok()?;
            response.starts_with("HTTP/1.1 200").then_some(())
        })
        .await;
    }
}

#[test]
fn init_closes_it_and_an_older_file_gets_a_warning() {
    let dir = WorkDir::with(&[]);
    assert_eq!(dir.run("init --domain example.test --email ops@example.test", &[]).code, Some(0));
    let new = std::fs::read_to_string(dir.path().join("server.yaml")).unwrap();
    dir.write("old.yaml", &new.replace("  anonymous_forward: false\n", ""));
    for (file, warns) in [("server.yaml", false), ("old.yaml", true)] {
        let outcome = dir.run(&format!("config check {file}"), &[]);
        assert_eq!(format!("{outcome:?}").contains("proxy.auth"), warns, "{outcome:?}");
    }
}
