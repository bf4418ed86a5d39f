//! Outlier detection and health checks: ejection, recovery, and retries of requests that reached no service.

use bytes::Bytes;
use piko_test_support::client::{get, send};
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};
use serde_json::Value;

use crate::piko;
use crate::tunnels::protocol::{listen, scripted_agent};

const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "my-endpoint");

async fn ejected(node: &Node) -> Vec<Value> {
    node.status("/status/upstream/health").await.as_array().cloned().unwrap_or_default()
}

/// Sends requests round-robin to the nodes, alternating GET and POST, and returns the statuses.
async fn statuses(nodes: &[Node], requests: usize) -> Vec<u16> {
    let mut statuses = Vec::new();
    for n in 0..requests {
        let post = n / nodes.len() % 2 == 1;
        let (method, body) = if post { ("POST", vec![b'x'; 1000]) } else { ("GET", Vec::new()) };
        let response = send(nodes[n % nodes.len()].proxy, method, "/", &[ENDPOINT], Bytes::from(body)).await;
        statuses.push(response.map_or(0, |response| response.status));
    }
    statuses
}

/// Two agents on separate nodes. One agent's service is down.
#[tokio::test]
async fn undelivered_requests_are_retried_for_any_method() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("good").await;
    let _good = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    let _bad = agent(piko(), nodes[1].upstream, &format!("my-endpoint/{}", free_addr()), &[]);
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
    }
    nodes[1].upstreams(1).await;
    assert_eq!(statuses(&nodes, 80).await, [200; 80]);
    let out = ejected(&nodes[1]).await;
    assert_eq!(out.len(), 1, "{out:?}");
    assert_eq!(
        (out[0]["endpoint"].as_str(), out[0]["reason"].as_str()),
        (Some("my-endpoint"), Some("unreachable"))
    );
    assert!(nodes[1].metric("piko_upstreams_ejections_total").await >= 1.0);
    assert_eq!(nodes[1].metric("piko_upstreams_set_aside").await, 1.0);
    assert!(ejected(&nodes[0]).await.is_empty());
}

/// Three nodes. The first two each have an ejected agent whose service has recovered. The third has two healthy agents.
struct Recovery {
    nodes: Vec<Node>,
    good: [Program; 2],
    _rest: ([Program; 2], [Service; 2]),
}

impl Recovery {
    async fn start() -> Recovery {
        let nodes = cluster(piko(), 3, &["--health.base-time=100ms", "--health.max-time=100ms"]).await;
        let healthy = Service::start("well").await;
        let failing = Service::start("ill").await;
        failing.respond_with(503);
        let start = |n: usize, addr| agent(piko(), nodes[n].upstream, &format!("my-endpoint/{addr}"), &[]);
        let good = [2, 2].map(|n| start(n, healthy.addr));
        let bad = [0, 1].map(|n| start(n, failing.addr));
        eventually("both upstreams are ejected", || async {
            statuses(&nodes, 12).await;
            (count_ejected(&nodes).await == 2).then_some(())
        })
        .await;
        failing.respond_with(0);
        // Until then, a node refuses what the others send before they hear of the ejection.
        eventually("both upstreams are half-open", || async {
            let rows = [ejected(&nodes[0]).await, ejected(&nodes[1]).await].concat();
            rows.iter().all(|row| row["tried_in_secs"] == 0).then_some(())
        })
        .await;
        Recovery { nodes, good, _rest: (bad, [healthy, failing]) }
    }
}

async fn count_ejected(nodes: &[Node]) -> usize {
    ejected(&nodes[0]).await.len() + ejected(&nodes[1]).await.len()
}

/// Sends POSTs of `bytes` bytes through the third node until an upstream is restored. All must succeed.
async fn post_until_one_recovers(nodes: &[Node], bytes: usize) {
    eventually("an upstream is back", || async {
        let response =
            send(nodes[2].proxy, "POST", "/upload", &[ENDPOINT], vec![b'x'; bytes].into()).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
        (count_ejected(nodes).await < 2).then_some(())
    })
    .await;
}

/// Two nodes must not both refuse a request on the assumption that the other has a better upstream.
#[tokio::test]
async fn posts_succeed_when_all_upstreams_are_half_open() {
    let Recovery { nodes, good, _rest } = Recovery::start().await;
    drop(good);
    nodes[2].upstreams(0).await;
    post_until_one_recovers(&nodes, 1).await;
}

/// A request whose body is too large to replay cannot be retried, so refusing it would fail it.
#[tokio::test]
async fn large_uploads_are_not_refused_for_a_half_open_upstream() {
    let recovery = Recovery::start().await;
    post_until_one_recovers(&recovery.nodes, 1 << 20).await;
}

/// One service hangs, and all clients connect to the other agent's node. The timeouts fire there, and must be reported
/// to the node of the hanging service.
#[tokio::test]
async fn hanging_service_is_ejected_by_relayed_timeouts() {
    let flags = ["--proxy.timeout=300ms", "--health.base-time=60s"];
    let nodes = cluster(piko(), 2, &flags).await;
    let service = Service::start("good").await;
    let hangs = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _good = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    let bad = hangs.local_addr().unwrap();
    let _bad = agent(piko(), nodes[1].upstream, &format!("my-endpoint/{bad}"), &[]);
    nodes[0].routes("my-endpoint", 200).await;
    nodes[1].upstreams(1).await;
    eventually("the upstream is ejected", || async {
        statuses(&nodes[..1], 8).await;
        (ejected(&nodes[1]).await.len() == 1).then_some(())
    })
    .await;
    assert_eq!(ejected(&nodes[1]).await[0]["reason"], "timeout");
    let mut failed = statuses(&nodes[..1], 100).await;
    failed.retain(|status| *status != 200);
    // The ejection takes a moment to reach the other node.
    assert!(failed.len() <= 2, "{failed:?}");
}

/// While the service returns 500, clients never see the failures of the GETs used as half-open probes.
#[tokio::test]
async fn eject_on_5xx_ejects_and_restores_the_upstream() {
    let strict = ["--health.eject-on-5xx=true", "--health.base-time=100ms", "--health.max-time=400ms"];
    let nodes = cluster(piko(), 2, &strict).await;
    let services = [Service::start("one").await, Service::start("two").await];
    let _agents =
        [0, 1].map(|n| agent(piko(), nodes[n].upstream, &format!("my-endpoint/{}", services[n].addr), &[]));
    eventually("both serve both nodes", || async {
        statuses(&nodes, 8).await;
        (services.iter().all(|service| service.served() > 8)).then_some(())
    })
    .await;
    services[1].respond_with(500);
    eventually("the upstream is ejected", || async {
        statuses(&nodes, 8).await;
        (ejected(&nodes[1]).await.len() == 1).then_some(())
    })
    .await;
    let mut failed = statuses(&nodes, 200).await;
    failed.retain(|status| *status != 200);
    // The ejection takes a moment to reach the other node.
    assert!(failed.len() <= 2, "{failed:?}");
    services[1].respond_with(0);
    eventually("the upstream is restored", || async {
        statuses(&nodes, 8).await;
        ejected(&nodes[1]).await.is_empty().then_some(())
    })
    .await;
    let before = services[1].served();
    assert_eq!(statuses(&nodes, 60).await, [200; 60]);
    assert!(services[1].served() > before);
}

#[tokio::test]
async fn last_upstream_is_never_ejected() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent =
        agent(piko(), node.upstream, &format!("my-endpoint/{},gone/{}", service.addr, free_addr()), &[]);
    node.routes("my-endpoint", 200).await;
    service.respond_with(500);
    let nodes = [node];
    assert_eq!(statuses(&nodes, 20).await, [500; 20]);
    service.respond_with(503);
    assert_eq!(statuses(&nodes, 20).await, [503; 20]);
    service.respond_with(0);
    assert_eq!(statuses(&nodes, 4).await, [200; 4], "recovery is immediate");
    let gone = get(nodes[0].proxy, "/", &[("x-piko-endpoint", "gone")]).await.unwrap();
    assert_eq!((gone.status, gone.header("x-piko-error")), (502, "service_refused"));
    assert_eq!(nodes[0].metric("piko_upstreams_ejections_total").await, 0.0);
}

/// Both agents serve both endpoints. One service of the first agent is down.
#[tokio::test]
async fn ejection_affects_only_the_failing_listener() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let one = Service::start("one").await;
    let two = Service::start("two").await;
    let endpoints = |mine: std::net::SocketAddr, other| format!("my-endpoint/{mine},other/{other}");
    let _first = agent(piko(), node.upstream, &endpoints(free_addr(), one.addr), &[]);
    let _second = agent(piko(), node.upstream, &endpoints(two.addr, two.addr), &[]);
    node.upstreams(4).await;
    let nodes = [node];
    assert_eq!(statuses(&nodes, 60).await, [200; 60]);
    let out = ejected(&nodes[0]).await;
    assert_eq!(out.len(), 1, "{out:?}");
    assert_eq!(out[0]["endpoint"], "my-endpoint");
    for _ in 0..40 {
        let response = get(nodes[0].proxy, "/", &[("x-piko-endpoint", "other")]).await.unwrap();
        assert_eq!(response.status, 200);
    }
    assert!(one.served() > 0, "its other endpoint has its share");
}

/// Starts an agent with an active health check.
fn probed(node: &Node, service: std::net::SocketAddr) -> (Program, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("agent.yaml");
    let health = "{http: {path: /bytes/1, expect: 200}, interval: 1s, timeout: 1s, unhealthy_after: 2}";
    let listener = format!("{{endpoint_id: my-endpoint, addr: \"{service}\", health: {health}}}");
    std::fs::write(
        &file,
        format!("listeners: [{listener}]\nconnect: {{url: \"http://{}\"}}\n", node.upstream),
    )
    .unwrap();
    let args = ["agent".to_owned(), format!("--config.path={}", file.display())];
    (Program::start(piko(), &args), dir)
}

/// A 500 alone is not a failure, but a failed health check is, and it propagates to all nodes.
#[tokio::test]
async fn failed_health_check_diverts_requests() {
    let nodes = cluster(piko(), 2, &[]).await;
    let services = [Service::start("one").await, Service::start("two").await];
    let agents = [0, 1].map(|n| probed(&nodes[n], services[n].addr));
    for node in &nodes {
        node.upstreams(1).await;
        node.routes("my-endpoint", 200).await;
    }
    services[1].respond_with(500);
    eventually("the health check fails", || async {
        let out = ejected(&nodes[1]).await;
        (out.len() == 1 && out[0]["reason"] == "probe").then_some(())
    })
    .await;
    assert_eq!(nodes[1].metric("piko_upstreams_ejections_total").await, 1.0);
    eventually("all nodes know", || async { (statuses(&nodes, 8).await == [200; 8]).then_some(()) }).await;
    assert_eq!(statuses(&nodes, 60).await, [200; 60]);
    // With no healthy upstream, requests still go to the unhealthy ones.
    services[0].respond_with(503);
    eventually("both upstreams are unhealthy", || async {
        (ejected(&nodes[0]).await.len() == 1).then_some(())
    })
    .await;
    services[1].respond_with(0);
    eventually("the upstream is restored", || async { ejected(&nodes[1]).await.is_empty().then_some(()) })
        .await;
    eventually("all nodes know", || async { (statuses(&nodes, 8).await == [200; 8]).then_some(()) }).await;
    drop(agents);
}

/// Garbage fails the check without crashing the agent.
#[tokio::test]
async fn garbage_response_fails_the_health_check() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let garbage = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, &[0xff; 100_000]).await;
        }
    });
    let (agent, _dir) = probed(&node, addr);
    eventually("the upstream is unhealthy", || async { (ejected(&node).await.len() == 1).then_some(()) })
        .await;
    let log = agent.log();
    assert!(log.contains("is unhealthy") && !log.contains("panicked"), "{log}");
    let response = get(node.proxy, "/", &[ENDPOINT]).await.unwrap();
    assert_eq!(response.status, 502);
    garbage.abort();
}

/// Each change costs a log line and a packet to every node.
#[tokio::test]
async fn flapping_health_reports_are_rate_limited() {
    let node = &cluster(piko(), 1, &[]).await[0];
    let report = |healthy| format!("{{\"type\":\"health\",\"id\":1,\"healthy\":{healthy}}}\n");
    let reports: String = (0..1000).map(|_| report(false) + &report(true)).collect();
    let messages = [listen(1, "my-endpoint"), reports, listen(2, "last")].concat();
    let _agent = scripted_agent(node, messages).await;
    eventually("the node has processed all messages", || async {
        let endpoints = node.status("/status/upstream/endpoints").await;
        endpoints.get("last").map(drop)
    })
    .await;
    eventually("the last report wins", || async { ejected(node).await.is_empty().then_some(()) }).await;
    let changes = node.program.log().matches("upstream ejected").count();
    assert!(changes <= 5, "ejected {changes} times");
}
