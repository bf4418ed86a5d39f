//! The Rust library's handle against real nodes: listeners that come and go, tokens, events and shutdown.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use axum::Router;
use futures_util::future::join_all;
use piko_agent::config::AgentConfig;
use piko_agent::{Agent, Builder, Event, Handle, ListenOptions};
use piko_test_support::client::{HttpResponse, get};
use piko_test_support::program::{Node, cluster, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, within};
use tempfile::TempDir;
use tokio::sync::Notify;

use crate::piko;

pub(crate) fn builder(node: &Node) -> Builder {
    Agent::builder().url(format!("http://{}", node.upstream)).tunnels(1)
}

/// Starts a node with these flags, and an agent without listeners.
pub(crate) async fn start(flags: &[&str]) -> (Node, Handle) {
    let node = Node::start(piko(), &[], flags);
    node.ready().await;
    let agent = builder(&node).connect().await.unwrap();
    (node, agent)
}

pub(crate) async fn request(node: &Node, endpoint: &str, path: &str) -> HttpResponse {
    get(node.proxy, path, &[("x-piko-endpoint", endpoint)]).await.unwrap()
}

fn text(text: &'static str) -> Router {
    Router::new().fallback(move || async move { text })
}

/// A service that notifies the first result of each request, and responds once the second is notified.
fn gated() -> (Router, Arc<Notify>, Arc<Notify>) {
    let entered = Arc::new(Notify::new());
    let release = Arc::new(Notify::new());
    let gates = (entered.clone(), release.clone());
    let handler = move || async move {
        gates.0.notify_one();
        gates.1.notified().await;
        "done"
    };
    (Router::new().fallback(handler), entered, release)
}

/// Starts a node that requires tokens signed with the key in the returned directory.
async fn node_with_auth() -> (Node, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key");
    assert!(run(piko(), &["token", "key", key.to_str().unwrap()]).status.success());
    let flag = format!("--upstream.auth.hmac-secret-key={}", std::fs::read_to_string(key).unwrap().trim());
    let node = Node::start(piko(), &[], &[&flag]);
    node.ready().await;
    (node, dir)
}

fn token(dir: &Path, flags: &str) -> String {
    let args = format!("token new -k {} {flags}", dir.join("key").display());
    let output = run(piko(), &args.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn listeners_are_added_removed_and_replaced() {
    let node = Node::start(piko(), &[], &[]);
    let service = Service::start("one").await;
    let config = AgentConfig { endpoints: vec![format!("fixed/{}", service.addr)], ..AgentConfig::default() };
    let agent = Agent::builder().config(config).url(format!("http://{}", node.upstream)).start().unwrap();
    // Waits for the node to start, too.
    let first = agent.serve("web", text("first")).await.unwrap();
    agent.forward("proxied", &service.addr.to_string()).await.unwrap();
    node.ready().await;
    assert_eq!(request(&node, "web", "/").await.text(), "first");
    for endpoint in ["fixed", "proxied"] {
        assert_eq!(request(&node, endpoint, "/").await.status, 200);
        assert!(agent.remove(endpoint).await && !agent.remove(endpoint).await);
    }
    node.upstreams(1).await;

    assert_eq!(agent.serve("web", text("second")).await.unwrap_err().code(), "duplicate_listener");
    first.close().await;
    agent.serve("web", text("second")).await.unwrap();
    // Must not close its successor.
    first.close().await;
    assert_eq!(request(&node, "web", "/").await.text(), "second");
    assert_eq!(node.metric("piko_upstream_tunnels").await, 1.0);
}

#[tokio::test]
async fn invalid_listeners_are_rejected_by_key() {
    let (_node, agent) = start(&[]).await;
    let errors = [
        (agent.forward("a b", "8000").await, "listener.endpoint_id"),
        (agent.forward("a", "nowhere").await, "listener.addr"),
        (agent.serve(ListenOptions::tcp("a"), text("")).await, "listener.protocol"),
        (agent.serve(ListenOptions::http("a").remote_port(0), text("")).await, "listener.remote_port"),
        (agent.serve(ListenOptions::http("a").allow_ips([""; 0]), text("")).await, "listener.allow_ips"),
    ];
    for (result, key) in errors {
        let error = result.unwrap_err();
        assert!(error.code() == "invalid_config" && error.to_string().starts_with(key), "{key}: {error}");
    }
}

#[tokio::test]
async fn listeners_and_their_policies_survive_a_reconnect() {
    let (mut node, agent) = start(&[]).await;
    let mut events = agent.events();
    assert!(matches!(events.recv().await, Some(Event::Connected { .. })));
    agent.serve(ListenOptions::http("open").allow_ips(["127.0.0.0/8"]), text("open")).await.unwrap();
    agent.serve(ListenOptions::http("closed").allow_ips(["192.0.2.0/24"]), text("closed")).await.unwrap();
    agent.serve("gone", text("gone")).await.unwrap();
    assert_eq!(request(&node, "open", "/").await.status, 200);
    assert_eq!(request(&node, "closed", "/").await.status, 403);

    node.program.kill();
    assert!(matches!(within("an event", events.recv()).await, Some(Event::Disconnected { .. })));
    agent.remove("gone").await;
    node.restart();
    within("the reconnect", agent.connected()).await.unwrap();
    node.upstreams(2).await;
    node.routes("open", 200).await;
    node.routes("closed", 403).await;
}

#[tokio::test]
async fn closing_the_last_draining_tunnel_is_a_disconnect() {
    // The only node of a cluster would keep its agents until the request ends.
    let nodes = cluster(piko(), 2, &[]).await;
    let node = &nodes[0];
    let agent = builder(node).connect().await.unwrap();
    let (service, entered, release) = gated();
    agent.serve("slow", service).await.unwrap();
    let mut events = agent.events();
    let drain = async {
        entered.notified().await;
        node.program.signal("TERM");
        while !matches!(events.recv().await.unwrap(), Event::Disconnected { .. }) {}
        release.notify_one();
    };
    let (response, ()) = tokio::join!(request(node, "slow", "/"), within("a disconnect", drain));
    assert_eq!(response.status, 200);
}

#[tokio::test]
async fn a_new_listener_is_registered_on_every_tunnel() {
    let nodes = cluster(piko(), 2, &[]).await;
    let balancer = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", balancer.local_addr().unwrap());
    let upstreams = [nodes[0].upstream, nodes[1].upstream];
    tokio::spawn(async move {
        for upstream in upstreams.into_iter().cycle() {
            let (mut agent, _) = balancer.accept().await.unwrap();
            let mut node = tokio::net::TcpStream::connect(upstream).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut agent, &mut node).await });
        }
    });
    let agent = Agent::builder().url(url).start().unwrap();
    for node in &nodes {
        eventually("a tunnel", async || (node.metric("piko_upstream_tunnels").await == 1.0).then_some(()))
            .await;
    }
    let web = agent.serve("web", text("web")).await.unwrap();
    join_all(nodes.iter().map(|node| node.upstreams(1))).await;
    web.close().await;
    join_all(nodes.iter().map(|node| node.upstreams(0))).await;
}

#[tokio::test]
async fn open_lanes_serve_a_new_listener() {
    let node = Node::start_with(piko(), &[], &[], &[("TOKIO_WORKER_THREADS", "4".into())]);
    node.ready().await;
    let agent = builder(&node).threads(2.try_into().unwrap()).connect().await.unwrap();
    let service = Service::start("one").await;
    agent.forward("busy", &service.addr.to_string()).await.unwrap();
    eventually("a lane for each thread", async || {
        join_all((0..40).map(|_| request(&node, "busy", "/slow/50"))).await;
        (node.metric("piko_upstream_lanes").await == 3.0).then_some(())
    })
    .await;
    agent.serve(ListenOptions::http("new").allow_ips(["127.0.0.1"]), text("new")).await.unwrap();
    for response in join_all((0..40).map(|_| request(&node, "new", "/"))).await {
        assert_eq!(response.text(), "new");
    }
}

#[tokio::test]
async fn refusals_carry_the_nodes_code_and_a_new_token_applies_at_once() {
    let (node, dir) = node_with_auth().await;
    assert_eq!(builder(&node).connect().await.unwrap_err().code(), "missing_authorization");
    let rejected = builder(&node).token("a.b.c").start().unwrap();
    assert_eq!(rejected.listen("a").await.unwrap_err().code(), "invalid_token");
    assert_eq!(rejected.connected().await.unwrap_err().code(), "invalid_token");
    assert!(rejected.closed().await.unwrap_err().is_not_permitted());

    let agent = builder(&node).token(token(dir.path(), "-e a")).connect().await.unwrap();
    agent.serve("a", text("a")).await.unwrap();
    assert_eq!(agent.serve("b", text("b")).await.unwrap_err().code(), "endpoint_not_permitted");
    assert_eq!(request(&node, "a", "/").await.text(), "a");
    agent.set_token(token(dir.path(), "-e a -e b"));
    agent.serve("b", text("b")).await.unwrap();
    assert_eq!(request(&node, "b", "/").await.text(), "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_provider_is_retried_and_asked_again_before_expiry() {
    let (node, dir) = node_with_auth().await;
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = calls.clone();
    let path = dir.path().to_owned();
    let provider = move || {
        let result = match counter.fetch_add(1, SeqCst) {
            0 => Err("the issuer is down".into()),
            1 => Ok(token(&path, "-e a --expires 6s")),
            _ => Ok(token(&path, "-e a -e b")),
        };
        async { result }
    };
    let agent = builder(&node).token_provider(provider).connect().await.unwrap();
    agent.serve("a", text("a")).await.unwrap();
    eventually("the tunnel has the next token", async || agent.serve("b", text("b")).await.ok()).await;
    assert!(calls.load(SeqCst) >= 3);
    assert_eq!(request(&node, "a", "/").await.text(), "a");
}

#[tokio::test]
async fn an_unreachable_cluster_times_out_with_the_reason() {
    let builder = Agent::builder().url(format!("http://{}", free_addr()));
    let agent = builder.connect_timeout(Duration::from_millis(500)).start().unwrap();
    assert_eq!(agent.listen("a").await.unwrap_err().code(), "connect_timeout");
    assert!(agent.closed().await.unwrap_err().is_unreachable());
    assert!(agent.events().recv().await.is_none());
}

#[tokio::test]
async fn requests_in_flight_outlive_removal_and_shutdown() {
    let (node, agent) = start(&[]).await;
    let (service, entered, release) = gated();
    agent.serve("web", service).await.unwrap();
    let mut listener = agent.listen("other").await.unwrap();
    let mut events = agent.events();
    let stopping = async {
        entered.notified().await;
        agent.remove("web").await;
        node.upstreams(1).await;
        let releasing = async {
            node.upstreams(0).await;
            release.notify_one();
        };
        tokio::join!(agent.shutdown(), releasing);
    };
    let (response, ()) =
        within("shutdown", async { tokio::join!(request(&node, "web", "/"), stopping) }).await;
    assert_eq!(response.text(), "done");

    agent.shutdown().await;
    agent.closed().await.unwrap();
    assert!(within("the listener ends", listener.accept()).await.is_none());
    within("the events end", async { while events.recv().await.is_some() {} }).await;
    assert_eq!(agent.listen("late").await.unwrap_err().code(), "closed");
    assert_eq!(agent.connected().await.unwrap_err().code(), "closed");
}

#[tokio::test]
async fn the_agent_runs_until_its_last_owner_is_dropped() {
    let (node, agent) = start(&[]).await;
    let web = agent.serve("web", text("web")).await.unwrap();
    let listener = agent.listen("other").await.unwrap();
    let mut events = agent.events();
    drop((agent, listener));
    node.upstreams(1).await;
    assert_eq!(request(&node, "web", "/").await.text(), "web");
    drop(web);
    within("the agent stops", async { while events.recv().await.is_some() {} }).await;
    node.upstreams(0).await;
}
