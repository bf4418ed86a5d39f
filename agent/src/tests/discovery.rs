//! Discovered listeners: their merger with those of the file, and failover among replicas.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;

use super::{Tunnel, factory};
use crate::config::{AgentConfig, DockerConfig, HumanDuration, ListenerConfig, Protocol};
use crate::discovery::{Discovered, Listing, Outcome, PathRule, PathType, Source};
use crate::reconcile::Reconciler;
use crate::registry::Registry;
use crate::tunnel::registrations::Registrations;

fn found(endpoint: &str, hosts: &[&str]) -> Discovered {
    let hosts = hosts.iter().map(|host| host.to_string()).collect();
    let config = ListenerConfig { hosts, ..ListenerConfig::new(endpoint, "10.0.0.1:80", Protocol::Http) };
    Discovered::new(format!("container {endpoint}"), config)
}

async fn tunnel(found: Discovered) -> Tunnel {
    let config = AgentConfig::default();
    let service = factory().one(&found.resolve(&config).unwrap(), None).unwrap();
    Tunnel::serving(&config, vec![Arc::new(service)]).await
}

/// A server that keeps its connections and responds with its name. Without one, it closes them after the request.
fn replica(listener: TcpListener, name: &'static str, tasks: &mut JoinSet<()>) -> SocketAddr {
    let addr = listener.local_addr().unwrap();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(async move {
                let mut lines = BufReader::new(stream).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    match (line.is_empty(), name) {
                        (false, _) => {}
                        (true, "") => return,
                        (true, _) => {
                            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{name}");
                            lines.get_mut().write_all(response.as_bytes()).await.unwrap();
                        }
                    }
                }
            });
        }
    });
    addr
}

async fn four_responses(tunnel: &Tunnel) -> String {
    let mut bodies = String::new();
    for _ in 0..4 {
        bodies += &tunnel.get("/").await.body;
    }
    bodies
}

#[tokio::test]
async fn replica_gets_its_share_once_it_listens() {
    let mut tasks = JoinSet::new();
    let late = TcpSocket::new_v4().unwrap();
    late.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let early = replica(TcpListener::bind("127.0.0.1:0").await.unwrap(), "a", &mut tasks);
    let tunnel =
        tunnel(Discovered { replicas: vec![early, late.local_addr().unwrap()], ..found("e", &[]) }).await;
    assert_eq!(four_responses(&tunnel).await, "aaaa");
    replica(late.listen(8).unwrap(), "b", &mut tasks);
    assert_eq!(four_responses(&tunnel).await, "abab");
}

#[tokio::test]
async fn only_a_retryable_request_fails_over_after_it_was_sent() {
    let mut tasks = JoinSet::new();
    let mut replicas = Vec::new();
    for name in ["", "b"] {
        replicas.push(replica(TcpListener::bind("127.0.0.1:0").await.unwrap(), name, &mut tasks));
    }
    let tunnel = tunnel(Discovered { replicas, ..found("e", &[]) }).await;
    assert_eq!(four_responses(&tunnel).await, "bbbb");
    let post = http::Request::post("http://client.example/").body(()).unwrap();
    assert_eq!(tunnel.request(post, None).await.status, 502);
}

#[tokio::test]
async fn rules_leave_nothing_to_the_listeners_own_address() {
    let mut tasks = JoinSet::new();
    let addr = replica(TcpListener::bind("127.0.0.1:0").await.unwrap(), "a", &mut tasks).to_string();
    let found = Discovered::new(String::new(), ListenerConfig::new("e", addr, Protocol::Http));
    let rule = |path, backend| PathRule { backend, ..PathRule::new(path, PathType::Prefix).unwrap() };
    let paths = vec![rule("/a", Some(Arc::new(found.clone()))), rule("/a/b", None)];
    let tunnel = tunnel(Discovered { paths, ..found }).await;
    assert_eq!(tunnel.get("/a/c").await.body, "a");
    assert_eq!(tunnel.get("/a/b").await.code(), (503, "no_backend"));
    assert_eq!(tunnel.get("/b").await.code(), (404, "no_matching_rule"));
}

#[tokio::test]
async fn a_refusal_names_the_endpoint_for_a_host() {
    let registry = Registry::default();
    let reconciler = Reconciler::new(registry.clone(), factory(), &AgentConfig::default(), Vec::new());
    let listeners = vec![found("a", &["b.test"])];
    reconciler.update(Source::Docker, Listing { listeners, ..Listing::default() });
    let mut follower = registry.follow();
    follower.update();
    let mut tunnel = Registrations::new("node".parse().unwrap(), follower);
    assert!(!tunnel.start().is_empty());
    let id = registry.get("a").unwrap().id;
    for message in [
        serde_json::json!({"type": "details", "needs_endpoint": ["b.test", "b"]}),
        serde_json::json!({"type": "refused", "id": id, "code": "host_unavailable", "message": "no"}),
    ] {
        tunnel.on_message(serde_json::from_value(message).unwrap()).unwrap();
    }
    let expected =
        Outcome::NeedsEndpoint { host: "b.test".into(), endpoint: "b".into(), reason: "no".into() };
    assert_eq!(reconciler.outcomes(Source::Docker), [expected]);
}

#[test]
fn file_wins_and_a_bad_listener_affects_no_other() {
    let registry = Registry::default();
    let factory = factory();
    let reconciler = Reconciler::new(registry.clone(), factory, &AgentConfig::default(), Vec::new());
    let listeners = vec![
        found("bad name", &[]),
        found("A", &[]),
        found("b", &["x.file.test"]),
        found("c", &["c.test"]),
        found("d", &["C.test."]),
    ];
    reconciler.update(Source::Docker, Listing { listeners, ..Listing::default() });
    let refusals = || {
        let refusal = |outcome| if let Outcome::Refused(reason) = outcome { reason } else { String::new() };
        reconciler.outcomes(Source::Docker).into_iter().skip(1).map(refusal).collect::<Vec<_>>()
    };
    let taken = "host c.test belongs to container c";
    assert_eq!(refusals(), ["", "", "", taken]);

    let unchanged = registry.get("c").unwrap().id;
    let file = AgentConfig { listeners: vec![found("a", &["*.file.test"]).config], ..AgentConfig::default() };
    assert_eq!(reconciler.reload(&file).unwrap().removed.len(), 1);
    let closed = registry.get("b").unwrap().service.clone();
    assert_eq!((closed.is_closed, closed.priority), (true, u8::MAX));
    let by_file =
        ["endpoint a", "host *.file.test"].map(|claim| format!("{claim} belongs to the agent's file"));
    assert_eq!(refusals(), [&by_file[0], &by_file[1], "", taken]);
    reconciler.unreachable(Source::Docker, "connection refused");
    assert_eq!(registry.get("c").unwrap().id, unchanged);

    reconciler.reload(&AgentConfig { timeout: HumanDuration::secs(7), ..AgentConfig::default() }).unwrap();
    assert_eq!(registry.get("A").unwrap().service.current().timeout.unwrap().as_secs(), 7);
    reconciler.update(Source::Docker, Listing::default());
    assert!(registry.get("c").is_none());
}

#[test]
fn only_what_the_nodes_know_registers_a_listener_again() {
    let registry = Registry::default();
    let reconciler = Reconciler::new(registry.clone(), factory(), &AgentConfig::default(), Vec::new());
    let update = |host, replica: &str| {
        let listeners = vec![Discovered { replicas: vec![replica.parse().unwrap()], ..found("e", &[host]) }];
        reconciler.update(Source::Kubernetes, Listing { listeners, ..Listing::default() });
        let entry = registry.get("e").unwrap();
        assert_eq!(entry.service.current().pools().next().unwrap().authority().as_str(), replica);
        entry.id
    };
    let first = update("a.test", "10.0.0.1:81");
    assert_eq!(update("a.test", "10.0.0.2:81"), first);
    assert_ne!(update("b.test", "10.0.0.2:81"), first);
}

/// Otherwise a rollout would stop the old agent before the new one serves.
#[test]
fn agent_is_ready_once_a_node_has_responded_to_its_first_listeners() {
    let registry = Registry::default();
    let mut config = AgentConfig::default();
    config.discovery.docker = Some(DockerConfig::default());
    let reconciler = Reconciler::new(registry.clone(), factory(), &config, Vec::new());
    let update = |endpoints: &[&str]| {
        let listeners = endpoints.iter().map(|endpoint| found(endpoint, &[])).collect();
        reconciler.update(Source::Docker, Listing { listeners, ..Listing::default() });
    };
    assert!(!reconciler.has_discovered());
    update(&["granted", "refused", "bad name"]);
    registry.get("granted").unwrap().status.send_modify(|status| status.first_response = Some(Ok(())));
    assert!(!reconciler.has_discovered());
    registry.get("refused").unwrap().status.send_modify(|status| status.public.refused = Some("no".into()));
    assert!(reconciler.has_discovered());
    update(&["later"]);
    assert!(reconciler.has_discovered());
}
