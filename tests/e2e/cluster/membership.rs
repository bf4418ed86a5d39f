//! Clusters: routing through any node, membership changes and failover.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use bytes::Bytes;
use piko_test_support::client::{get, send};
use piko_test_support::program::{Node, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, within};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

/// Failures among a series of requests.
struct Outcomes {
    refused: Vec<String>,
    truncated: usize,
}

impl Outcomes {
    fn assert_at_most_one_truncated(&self) {
        assert_eq!(self.refused, [""; 0]);
        // The request in flight cannot be retried if its response head was already sent.
        assert!(self.truncated <= 1, "{} responses were truncated", self.truncated);
    }
}

/// Sends 400 sequential requests.
async fn send_sequentially(proxy: std::net::SocketAddr) -> Outcomes {
    let mut outcomes = Outcomes { refused: Vec::new(), truncated: 0 };
    for _ in 0..400 {
        match get(proxy, "/", &[("x-piko-endpoint", "my-endpoint")]).await {
            Ok(response) if response.status == 200 => {}
            Ok(response) => outcomes.refused.push(response.text()),
            Err(_) => outcomes.truncated += 1,
        }
    }
    outcomes
}

#[tokio::test]
async fn any_node_serves_any_endpoint() {
    let nodes = cluster(piko(), 3, &[]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
    }
    let headers = [("x-piko-endpoint", "my-endpoint")];
    let response = send(nodes[1].proxy, "POST", "/x?y", &headers, Bytes::from("hello")).await.unwrap();
    let seen: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!((&seen["path"], &seen["body"]), (&"/x?y".into(), &"hello".into()));
    assert_eq!(seen["headers"]["x-forwarded-for"], serde_json::json!(["127.0.0.1"]), "one hop, one entry");
}

/// A node without the agent refuses relayed requests until the replacement connects. The relaying node must retry it,
/// rather than wait out the grace period and return 502.
#[tokio::test]
async fn replacing_the_only_agent_fails_no_relayed_request() {
    let nodes = cluster(piko(), 2, &["--proxy.endpoint-grace=20s"]).await;
    let service = Service::start("one").await;
    let start = || agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    let mut only = start();
    nodes[1].routes("my-endpoint", 200).await;
    for round in 0..5 {
        only.kill();
        // Requests arrive both before and after the node announces that the agent is gone.
        let proxy = nodes[1].proxy;
        let pending = (0..40).map(|n: u64| {
            tokio::spawn(async move {
                tokio::time::sleep(std::time::Duration::from_millis(n)).await;
                get(proxy, "/", &[("x-piko-endpoint", "my-endpoint")]).await.unwrap()
            })
        });
        let pending: Vec<_> = pending.collect();
        only = start();
        for response in pending {
            let response = response.await.unwrap();
            assert_eq!(response.status, 200, "in round {round}: {}", response.text());
        }
    }
}

#[tokio::test]
async fn node_with_the_wrong_secret_cannot_join() {
    let nodes = cluster(piko(), 2, &["--cluster.secret=right-for-the-test"]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    nodes[1].routes("my-endpoint", 200).await;

    let mut outsider = Node::start(
        piko(),
        &[nodes[0].gossip],
        &["--cluster.secret=wrong-for-the-test", "--cluster.join-timeout=1s"],
    );
    let ended = outsider.program.ended("the outsider exits").await;
    assert_eq!(ended.code(), Some(1));
    assert!(outsider.program.log().contains("join"), "{}", outsider.program.log());
    assert_eq!(nodes[0].statuses().await, ["active", "active"]);
    for node in &nodes {
        assert!(!node.program.log().contains("right-for"), "the secret is in the log");
    }
}

#[tokio::test]
async fn killed_node_is_detected_and_rejoins() {
    let mut nodes = cluster(piko(), 3, &[]).await;
    nodes[2].program.kill();
    eventually("the killed node is unreachable", || async {
        (nodes[0].statuses().await == ["active", "active", "unreachable"]).then_some(())
    })
    .await;
    nodes[2].restart();
    nodes[2].ready().await;
    eventually("the cluster is complete again", || async {
        let active = nodes[0].statuses().await.iter().filter(|s| *s == "active").count();
        (active == 3).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_stopped_node_is_shown_as_left() {
    let mut nodes = cluster(piko(), 2, &[]).await;
    nodes[1].program.signal("TERM");
    assert!(nodes[1].program.ended("the node stops").await.success());
    eventually("the node has left", || async {
        (nodes[0].statuses().await == ["active", "left"]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn agent_reconnects_after_its_node_is_killed() {
    let mut nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let agent = agent(piko(), nodes[1].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    nodes[0].routes("my-endpoint", 200).await;
    nodes[1].program.kill();
    nodes[0].routes("my-endpoint", 502).await;
    nodes[1].restart();
    nodes[0].routes("my-endpoint", 200).await;
    drop(agent);
    nodes[0].routes("my-endpoint", 502).await;
}

#[tokio::test]
async fn killed_agent_fails_over_to_another() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _stays = agent(piko(), node.upstream, &endpoint, &[]);
    let mut goes = agent(piko(), node.upstream, &endpoint, &[]);
    node.upstreams(2).await;
    let proxy = node.proxy;
    let load = tokio::spawn(send_sequentially(proxy));
    eventually("the load has begun", || async { (service.served() > 50).then_some(()) }).await;
    goes.kill();
    load.await.unwrap().assert_at_most_one_truncated();
}

/// SIGSTOP simulates a partition. The other nodes detect it, and readmit the node when it resumes.
#[tokio::test]
async fn partitioned_node_rejoins_with_its_endpoints() {
    let nodes = cluster(piko(), 3, &[]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[2].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    nodes[0].routes("my-endpoint", 200).await;
    nodes[2].program.signal("STOP");
    eventually("the node is unreachable", || async {
        (nodes[0].statuses().await == ["active", "active", "unreachable"]).then_some(())
    })
    .await;
    nodes[0].routes("my-endpoint", 502).await;
    nodes[2].program.signal("CONT");
    eventually("all three are active for all three", || async {
        for node in &nodes {
            if node.statuses().await != ["active", "active", "active"] {
                return None;
            }
        }
        Some(())
    })
    .await;
    nodes[0].routes("my-endpoint", 200).await;
}

/// An unresolvable name or an unreachable address does not prevent a join.
#[tokio::test]
async fn one_bad_address_does_not_fail_the_join() {
    let nodes = cluster(piko(), 1, &[]).await;
    let bad = format!("--cluster.join=no-such-host.invalid:8003,127.0.0.1:1,{}", nodes[0].gossip);
    // A name may resolve to any host, so joining by name needs a secret or `cluster.insecure`.
    let second = Node::start(piko(), &[], &[&bad, "--cluster.insecure=true"]);
    second.ready().await;
    eventually("the nodes know each other", || async {
        (second.statuses().await == ["active", "active"]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn node_that_cannot_join_exits_or_runs_alone() {
    let nobody = piko_test_support::free_addr();
    let mut gives_up = Node::start(piko(), &[nobody], &["--cluster.join-timeout=1s"]);
    assert_eq!(gives_up.program.ended("the node gives up").await.code(), Some(1));
    assert!(gives_up.program.log().contains(&nobody.to_string()), "{}", gives_up.program.log());

    // Runs alone until the other node starts.
    let mut late = Node::start(piko(), &[], &[]);
    late.ready().await;
    late.program.kill();
    let alone = Node::start(piko(), &[late.gossip], &["--cluster.abort-if-join-fails=false"]);
    alone.ready().await;
    let logged =
        || async { alone.program.log().contains("ready without a remote routing table").then_some(()) };
    eventually("the node logs that it runs alone", logged).await;
    late.restart();
    eventually("they find each other", || async {
        (alone.statuses().await == ["active", "active"]).then_some(())
    })
    .await;
}

/// Starts a service that never responds. Also returns its request count.
async fn silent() -> (SocketAddr, Arc<AtomicUsize>, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let received = Arc::<AtomicUsize>::default();
    let count = received.clone();
    let task = tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read_u8().await;
            count.fetch_add(1, SeqCst);
            open.push(stream);
        }
    });
    (addr, received, AbortOnDropHandle::new(task))
}

/// An agent dies with relayed requests in flight. Idempotent ones are retried on another agent, on either node. The
/// rest fail.
#[tokio::test]
async fn idempotent_relayed_requests_are_retried_when_their_agent_dies() {
    let nodes = cluster(piko(), 2, &[]).await;
    let [near, far] = &nodes[..] else { unreachable!("there are two") };
    let service = Service::start("other").await;
    // The second agent is on the dying agent's node, on the client's node, or absent.
    for (endpoint, other) in [("beside", Some(far)), ("here", Some(near)), ("alone", None)] {
        let (addr, received, _silent) = silent().await;
        let start = |node: &Node, addr| {
            agent(piko(), node.upstream, &format!("{endpoint}/{addr}"), &["--connect.tunnels=1"])
        };
        let mut dies = start(far, addr);
        let spawn_request = |method: &'static str| {
            let proxy = near.proxy;
            let body = if method == "PUT" { "twice" } else { "" };
            tokio::spawn(async move {
                send(proxy, method, "/", &[("x-piko-endpoint", endpoint)], Bytes::from(body)).await.unwrap()
            })
        };
        let first = eventually("the agent's endpoint is known", || async {
            let first = spawn_request("GET");
            let known = eventually("the request is finished or in flight", || async {
                (first.is_finished() || received.load(SeqCst) > 0).then_some(received.load(SeqCst) > 0)
            });
            known.await.then_some(first)
        })
        .await;
        let put = spawn_request("PUT");
        let post = spawn_request("POST");
        eventually("all requests are in flight", || async { (received.load(SeqCst) == 3).then_some(()) })
            .await;
        let other_agent = other.map(|node| start(node, service.addr));
        near.upstreams(usize::from(endpoint == "here")).await;
        far.upstreams(if endpoint == "beside" { 2 } else { 1 }).await;
        dies.kill();
        let [get, put, post] = [first.await.unwrap(), put.await.unwrap(), post.await.unwrap()];
        let repeated = if other.is_some() { 200 } else { 502 };
        assert_eq!(
            (get.status, put.status),
            (repeated, repeated),
            "{endpoint}: {} {}",
            get.text(),
            put.text()
        );
        assert_eq!((post.status, post.header("x-piko-error")), (502, "upstream_unreachable"), "{endpoint}");
        drop(other_agent);
        for node in &nodes {
            node.upstreams(0).await;
        }
    }
}

/// One endpoint has a local and a remote agent. Each gets its weighted share.
#[tokio::test]
async fn requests_are_spread_over_local_and_remote_upstreams() {
    let nodes = cluster(piko(), 2, &[]).await;
    let services = [Service::start("here").await, Service::start("there").await];
    let _agents =
        [0, 1].map(|n| agent(piko(), nodes[n].upstream, &format!("my-endpoint/{}", services[n].addr), &[]));
    eventually("both upstreams get requests", || async {
        for _ in 0..4 {
            get(nodes[0].proxy, "/", &[("x-piko-endpoint", "my-endpoint")]).await.ok()?;
        }
        (services[0].served() > 0 && services[1].served() > 0).then_some(())
    })
    .await;
    let before = [services[0].served(), services[1].served()];
    for _ in 0..200 {
        let response = get(nodes[0].proxy, "/", &[("x-piko-endpoint", "my-endpoint")]).await.unwrap();
        assert_eq!(response.status, 200);
    }
    // Sequential requests leave nothing in flight, so both are equally likely. 20 of 200 is 11 standard deviations off.
    for (service, before) in services.iter().zip(before) {
        assert!(service.served() - before > 20, "one upstream had {} of 200", service.served() - before);
    }
}

#[tokio::test]
async fn killed_node_fails_over_to_another_upstream() {
    let mut nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _agents = [0, 1].map(|n: usize| agent(piko(), nodes[n].upstream, &endpoint, &[]));
    eventually("requests go to both upstreams", || async {
        get(nodes[0].proxy, "/", &[("x-piko-endpoint", "my-endpoint")]).await.ok()?;
        let there = nodes[0].metric("piko_upstreams_remote_requests_total").await;
        let here = nodes[0].metric("piko_upstreams_upstream_requests_total").await;
        (here > 0.0 && there > 0.0).then_some(())
    })
    .await;
    let proxy = nodes[0].proxy;
    let load = tokio::spawn(send_sequentially(proxy));
    let before = service.served();
    eventually("the load has begun", || async { (service.served() > before + 50).then_some(()) }).await;
    nodes[1].program.kill();
    load.await.unwrap().assert_at_most_one_truncated();
}

/// Gossip works but one node's peer port is unreachable, so the other knows the endpoint and has no path to it.
#[tokio::test]
async fn endpoint_on_an_unreachable_node_is_not_reported_as_unknown() {
    let first = Node::start(piko(), &[], &[]);
    first.ready().await;
    let far = Node::start(piko(), &[first.gossip], &["--cluster.peer.advertise-addr=127.0.0.1:1"]);
    let service = Service::start("one").await;
    let _agent = agent(piko(), far.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    far.routes("my-endpoint", 200).await;
    eventually("the first node reports node_unreachable", || async {
        let response = get(first.proxy, "/", &[("x-piko-endpoint", "my-endpoint")]).await.ok()?;
        (response.status == 502 && response.header("x-piko-error") == "node_unreachable").then_some(())
    })
    .await;
    let response = get(first.proxy, "/", &[("x-piko-endpoint", "other")]).await.unwrap();
    assert_eq!((response.status, response.header("x-piko-error")), (502, "endpoint_unknown"));
}

/// `x-piko-through` is reserved for nodes.
#[tokio::test]
async fn clients_cannot_set_the_relay_header() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
        let headers = [("x-piko-endpoint", "my-endpoint"), ("x-piko-through", "nobody")];
        let response = get(node.proxy, "/", &headers).await.unwrap();
        assert_eq!(response.status, 200);
        assert!(!response.text().contains("x-piko-through"), "{}", response.text());
    }
}

#[tokio::test]
async fn unresponsive_join_addresses_are_dialed_concurrently() {
    let silent =
        [TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap()];
    let _node = Node::start(piko(), &silent.each_ref().map(|listener| listener.local_addr().unwrap()), &[]);
    let mut streams = Vec::new();
    for listener in &silent {
        streams.push(within("a join", listener.accept()).await.unwrap().0.into_std().unwrap());
    }
    // Joined in turn, the first would have timed out and closed by now.
    for mut stream in streams {
        let end = std::io::copy(&mut stream, &mut std::io::sink());
        assert_eq!(end.map_err(|error| error.kind()), Err(std::io::ErrorKind::WouldBlock));
    }
}

#[tokio::test]
async fn relayed_body_is_retried_on_another_agent_of_the_same_node() {
    let nodes = cluster(piko(), 2, &[]).await;
    let [near, far] = &nodes[..] else { unreachable!("there are two") };
    let service = Service::start("up").await;
    let start = |addr| agent(piko(), far.upstream, &format!("mixed/{addr}"), &["--connect.tunnels=1"]);
    let _agents = [start(service.addr), start(free_addr())];
    eventually("the near node knows both agents", || async {
        let explained = near.status("/status/explain?endpoint=mixed").await;
        (explained["ways"][0]["upstreams"] == 2).then_some(())
    })
    .await;
    near.routes("mixed", 200).await;
    for _ in 0..10 {
        let headers = [("x-piko-endpoint", "mixed")];
        let response = send(near.proxy, "POST", "/", &headers, Bytes::from("body")).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    }
}
