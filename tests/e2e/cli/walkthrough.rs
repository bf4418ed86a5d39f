//! The getting-started walkthrough of Piko in Go, command by command, with NGINX in front of the nodes.

use std::path::Path;
use std::process::Command;

use futures_util::{SinkExt as _, StreamExt as _};
use piko_test_support::client::get;
use piko_test_support::nginx::Nginx;
use piko_test_support::program::{Program, agent, cluster, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, require, within};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::piko;

pub(crate) fn shipped(path: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Asserts that a WebSocket through `proxy` echoes messages and closes.
pub(crate) async fn websocket_echoes(proxy: std::net::SocketAddr, endpoint: &str) {
    let mut request = format!("ws://{proxy}/ws").into_client_request().unwrap();
    request.headers_mut().insert("x-piko-endpoint", endpoint.parse().unwrap());
    let stream = tokio::net::TcpStream::connect(proxy).await.unwrap();
    within("a WebSocket echoes and closes", async {
        let (mut socket, response) = tokio_tungstenite::client_async(request, stream).await.unwrap();
        assert_eq!(response.status(), 101);
        for message in [Message::text("hello"), Message::binary(vec![7; 100_000])] {
            socket.send(message.clone()).await.unwrap();
            assert_eq!(socket.next().await.unwrap().unwrap(), message);
        }
        socket.close(None).await.unwrap();
        while let Some(Ok(_)) = socket.next().await {}
    })
    .await;
}

#[tokio::test]
async fn walkthrough_commands_work_behind_nginx() {
    require!("nginx");
    let nodes = cluster(piko(), 3, &["--cluster.abort-if-join-fails=false"]).await;
    let nginx = Nginx::start(&shipped("docs/demo/config/nginx.conf"), &nodes).await;
    let admin = format!("http://{}", nginx.admin);
    let status = |args: &[&str]| {
        let output = run(piko(), &[&["status"], args, &["--server.url", &admin]].concat());
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let before = status(&["cluster", "nodes"]);
    assert_eq!(before.matches("status: active").count(), 3, "{before}");
    assert_eq!(before.matches("upstreams: 0").count(), 3, "{before}");

    let service = Service::start("one").await;
    let _agent = agent(piko(), nginx.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    let after = eventually("two nodes have the upstream", || async {
        let after = status(&["cluster", "nodes"]);
        (after.matches("upstreams: 1").count() == 2).then_some(after)
    })
    .await;
    assert_eq!(after.matches("endpoints: 1").count(), 2, "{after}");
    let holder = after.split("- id: ").find(|node| node.contains("upstreams: 1")).unwrap();
    // YAML quotes an all-digit ID.
    let holder = holder.lines().next().unwrap().trim_matches('\'');
    let endpoints = status(&["proxy", "endpoints", "--forward", holder]);
    assert!(endpoints.starts_with("endpoints:\n  my-endpoint:\n  - 127.0.0.1:"), "{endpoints}");

    for node in &nodes {
        node.routes("my-endpoint", 200).await;
    }
    // Nine of each kind, three per node.
    for _ in 0..9 {
        let header = get(nginx.proxy, "/", &[("x-piko-endpoint", "my-endpoint")]).await.unwrap();
        assert_eq!(header.status, 200, "{}", header.text());
        let host = get(nginx.proxy, "/", &[("host", "my-endpoint.example.com:8000")]).await.unwrap();
        assert_eq!(host.status, 200, "{}", host.text());
    }
    for node in &nodes {
        let from = node.metric("piko_proxy_requests_total").await;
        assert!(from >= 6.0, "a node behind nginx had only {from} requests");
    }
}

#[tokio::test]
async fn websocket_through_tunnel_and_node_hop() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
        websocket_echoes(node.proxy, "my-endpoint").await;
    }
}

#[tokio::test]
async fn agent_can_use_the_websocket_transport() {
    let nodes = cluster(piko(), 1, &[]).await;
    let service = Service::start("one").await;
    let _agent = agent(
        piko(),
        nodes[0].upstream,
        &format!("my-endpoint/{}", service.addr),
        &["--connect.transport=websocket"],
    );
    nodes[0].routes("my-endpoint", 200).await;
    let big = get(nodes[0].proxy, "/bytes/3000000", &[("x-piko-endpoint", "my-endpoint")]).await.unwrap();
    assert_eq!(big.body.len(), 3_000_000);
}

#[tokio::test]
async fn the_demo_runs_a_whole_cluster() {
    require!("curl");
    let base = piko_test_support::free_ports(3);
    let mut demo = Program::start(piko(), &["demo".into(), format!("--port-base={base}")]);
    // An unoptimized build compiles the demo's plugins slowly, unless they are cached.
    let started = async {
        while !demo.log().contains("Ctrl-C") {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    let started = tokio::time::timeout(4 * piko_test_support::DEADLINE, started).await;
    assert!(started.is_ok(), "the demo prints its instructions: {}", demo.log());
    let proxy = ([127, 0, 0, 1], base).into();
    let upstream: std::net::SocketAddr = ([127, 0, 0, 1], base + 1).into();
    for _ in 0..6 {
        let response = get(proxy, "/x", &[("x-piko-endpoint", "my-endpoint")]).await.unwrap();
        assert!(response.text().contains("GET /x"), "{}", response.text());
    }
    assert_eq!(get(proxy, "/my-api/orders", &[]).await.unwrap().status, 401);
    let text = get(proxy, "/my-api/orders", &[("x-api-key", "demo-key")]).await.unwrap().text();
    assert!(text.contains("GET /orders ") && text.contains("x-tenant: acme"), "{text}");
    assert!(
        demo.log()
            .contains(&format!("curl http://localhost:{base}/my-api/orders -H \"x-api-key: demo-key\""))
    );
    // The printed command runs as is, even though the binary is not on PATH.
    let log = demo.log();
    let status = log
        .lines()
        .find(|line| line.contains("status cluster nodes"))
        .expect("the command is printed")
        .trim();
    let output = Command::new("sh").args(["-c", status]).output().unwrap();
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("status: active"),
        "{output:?}"
    );
    for command in log.lines().filter(|line| line.starts_with("  curl ")) {
        let needs_key = command.ends_with("/orders");
        let shell = super::printed::Shell::new();
        shell.prints(&format!("{command} -i"), if needs_key { "401 " } else { "200 OK" }).await;
    }
    let own = log.lines().find(|line| line.contains(" agent http mine 4000 ")).unwrap();
    // A second demo reports the port conflict.
    let second = run(piko(), &["demo", &format!("--port-base={base}")]);
    let stderr = String::from_utf8_lossy(&second.stderr).into_owned();
    assert_eq!(second.status.code(), Some(1));
    assert!(stderr.contains(&format!("port {base}")) && stderr.contains("--port-base"), "{stderr}");

    let service = Service::start("one").await;
    let own = format!("exec {}", own.replace(" 4000 ", &format!(" {} ", service.addr)));
    let _agent = Program::start("sh".as_ref(), &["-c".to_owned(), own]);
    eventually("the agent's endpoint is served by every node", || async {
        let mut served = 0;
        for _ in 0..3 {
            let response = get(proxy, "/", &[("x-piko-endpoint", "mine")]).await.ok()?;
            served += usize::from(response.status == 200);
        }
        (served == 3).then_some(())
    })
    .await;
    websocket_echoes(proxy, "mine").await;
    // An agent on a terminal shows the load balancer's actual port.
    // It stops when the terminal closes, even if the tests run under `nohup`.
    let line = format!(
        "exec env --default-signal=HUP {} agent http typed 1 --connect.url=http://{upstream}",
        piko().display()
    );
    let typed = Program::start("script".as_ref(), &["-qfc", &line, "/dev/null"].map(str::to_owned));
    let shown = format!("Try: curl http://typed.localhost:{base}\r\n");
    eventually("the curl command is shown", || async { typed.log().contains(&shown).then_some(()) }).await;

    demo.signal("INT");
    assert!(demo.ended("the demo stops").await.success(), "{}", demo.log());
}
