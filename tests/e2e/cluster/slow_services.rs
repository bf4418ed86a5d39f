//! The default timeouts: a slow response arrives, and a replica that may be hanging is avoided meanwhile.

use std::time::Duration;

use piko_test_support::program::{Node, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::piko;

async fn wait_for_ejections(node: &Node, count: usize) {
    eventually(&format!("{count} upstreams are ejected for timeouts"), || async {
        let health = node.status("/status/upstream/health").await;
        let all = health.as_array()?;
        (all.len() == count && all.iter().all(|ejection| ejection["reason"] == "timeout")).then_some(())
    })
    .await;
}

/// It takes over a minute, because any setting that shortens the wait also turns the behavior off.
#[tokio::test]
async fn a_response_arrives_after_its_replica_was_avoided() {
    let nodes = cluster(piko(), 2, &["--health.base-time=5m", "--health.max-time=5m"]).await;
    let slow = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let listeners = |addr| format!("local/{addr},relayed/{addr}");
    let _slow_agent = agent(piko(), nodes[0].upstream, &listeners(slow.local_addr().unwrap()), &[]);
    eventually("the other node knows both endpoints", || async {
        (nodes[1].status("/status/cluster/endpoints").await.as_array()?.len() == 2).then_some(())
    })
    .await;
    let mut exchanges = Vec::new();
    for (node, endpoint) in nodes.iter().zip(["local", "relayed"]) {
        let mut client = TcpStream::connect(node.proxy).await.unwrap();
        let request =
            format!("POST / HTTP/1.1\r\nhost: {endpoint}.example.com\r\ncontent-length: 2\r\n\r\nhi");
        client.write_all(request.as_bytes()).await.unwrap();
        let (service, _) = within("the service gets the request", slow.accept()).await.unwrap();
        exchanges.push((client, service));
    }
    let fast = Service::start("fast").await;
    let _fast_agent = agent(piko(), nodes[0].upstream, &listeners(fast.addr), &[]);
    nodes[0].upstreams(4).await;

    tokio::time::sleep(Duration::from_secs(58)).await;
    wait_for_ejections(&nodes[0], 2).await;
    for endpoint in ["local", "relayed"].repeat(10) {
        nodes[0].routes(endpoint, 200).await;
    }
    for (client, service) in &mut exchanges {
        service.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        let mut status = [0; 12];
        within("the slow response arrives", client.read_exact(&mut status)).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
    }
    wait_for_ejections(&nodes[0], 0).await;
}
