//! A quiet tenant beside one that fills a shared limit.

use piko_test_support::{free_addr, require};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::vendor::{listen, token};
use super::*;
use crate::plugins::probe::read_until;

/// What one tenant gets of a limit of 20.
const SHARE: usize = 17;

async fn start(section: &str, key: &str, limit: Value) -> Cluster {
    let mut config = vendor::config();
    config["proxy"]["tenants"] =
        json!({ "busy": { "domains": ["busy.test"] }, "quiet": { "domains": ["quiet.test"] } });
    config[section][key] = limit;
    Cluster::start(1, config).await
}

async fn connect(cluster: &Cluster, tenant: &str) -> Program {
    listen(cluster, tenant, &token(tenant, json!({})), "http shop").await.unwrap()
}

#[tokio::test]
async fn requests_and_connections_leave_room_for_another_tenant() {
    for (key, limit, code) in [
        ("limits", json!({ "in_flight": 20, "queue": 0 }), "overloaded"),
        ("connections", json!({ "max": 20 }), "too_many_connections"),
    ] {
        let cluster = start("proxy", key, limit).await;
        let node = &cluster.nodes[0];
        let _agents = [connect(&cluster, "busy").await, connect(&cluster, "quiet").await];
        let mut held = Vec::new();
        for _ in 0..SHARE {
            let mut stream = TcpStream::connect(node.proxy).await.unwrap();
            let before = cluster.service.served();
            stream.write_all(b"GET /hold HTTP/1.1\r\nhost: shop.busy.test\r\n\r\n").await.unwrap();
            eventually("the request arrives", || async { (cluster.service.served() > before).then_some(()) })
                .await;
            held.push(stream);
        }
        assert_eq!(outcome_with(node, &[("host", "shop.busy.test")]).await, code);
        assert_eq!(outcome_with(node, &[("host", "shop.quiet.test")]).await, "200");
        drop(held);
        host_gives(node, "shop.busy.test", "200").await;
    }
}

#[tokio::test]
async fn tunnels_leave_room_for_another_tenant() {
    let cluster = start("upstream", "connections", json!({ "max": 20 })).await;
    let handshake = format!(
        "GET /piko/v1/upstream/shop HTTP/1.1\r\nhost: node\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nauthorization: Bearer {}\r\n\r\n",
        token("busy", json!({}))
    );
    let dial = async || {
        let mut stream = TcpStream::connect(cluster.nodes[0].upstream).await.unwrap();
        stream.write_all(handshake.as_bytes()).await.unwrap();
        let head = read_until(&mut stream, "\r\n\r\n").await;
        if head.starts_with("HTTP/1.1 101") { Ok(stream) } else { Err(head) }
    };
    let mut held = Vec::new();
    for _ in 0..SHARE {
        held.push(dial().await.unwrap());
    }
    assert!(dial().await.unwrap_err().contains("too_many_connections"));
    let _quiet = connect(&cluster, "quiet").await;
    drop(held);
    eventually("the share is released", || async { dial().await.ok() }).await;
}

#[tokio::test]
async fn requests_that_wait_for_admission_or_are_refused_leave_room_on_the_port() {
    let cluster = start("proxy", "connections", json!({ "max": 20 })).await;
    let auth = json!({ "forward_auth": { "url": format!("http://{}/hold", cluster.service.addr), "timeout": "30s" } });
    let guard = |file: &mut Value| {
        file["proxy"]["endpoints"] = json!({ "busy/*": { "access": { "any_of": [auth] } } })
    };
    assert_eq!(cluster.reload(0, guard).await.status, 200);
    let node = &cluster.nodes[0];
    let _agent = connect(&cluster, "quiet").await;
    let mut held = Vec::new();
    for n in 0..2 * SHARE {
        let mut stream = TcpStream::connect(node.proxy).await.unwrap();
        let before = cluster.service.served();
        stream
            .write_all(b"POST / HTTP/1.1\r\nhost: shop.busy.test\r\ncontent-length: 9\r\n\r\n")
            .await
            .unwrap();
        if n < SHARE {
            eventually("the request arrives", || async { (cluster.service.served() > before).then_some(()) })
                .await;
        } else {
            assert!(read_until(&mut stream, "}").await.contains("its share"));
        }
        held.push(stream);
    }
    assert_eq!(outcome_with(node, &[("host", "shop.quiet.test")]).await, "200");
}

#[tokio::test]
async fn the_default_tenant_leaves_a_port_for_one_that_has_only_a_key() {
    require!("redis-server");
    let redis = Redis::start().await;
    let port = free_addr();
    let mut config = vendor::config();
    let ip = port.ip();
    let first = port.port();
    config["proxy"]["ports"] = json!({ "bind_ip": ip, "range": format!("{first}-{}", first + 1) });
    let quiet = json!({ "upstream": config["upstream"] });
    let cluster = Cluster::with_store(1, &redis, config).await;
    call(&cluster.nodes[0], "PUT /config/tenants/quiet", &quiet.to_string()).await;
    let token =
        sign_with(vendor::VENDOR_SECRET, json!({ "piko": { "endpoints": ["a", "b"], "ports": ["auto"] } }));
    let _first = listen(&cluster, "", &token, "tcp a --remote-port=auto").await.unwrap();
    assert!(
        listen(&cluster, "", &token, "tcp b --remote-port=auto").await.err().unwrap().contains("its share")
    );
}
