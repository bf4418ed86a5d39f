//! `piko doctor`: every problem is reported with a hint, and a healthy setup has no findings.

use std::net::SocketAddr;

use piko_test_support::nginx::Nginx;
use piko_test_support::program::{Node, agent, cluster, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, require};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use crate::certificates::tls::Files;
use crate::cli::walkthrough::shipped;
use crate::piko;
use crate::tokens::{KEY, sign};

/// Runs `piko doctor --json`. Returns the checks and the exit code.
pub(crate) fn doctor(args: &[&str]) -> (Vec<Value>, Option<i32>) {
    let output = run(piko(), &[&["doctor"], args, &["--json"]].concat());
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let checks = report["checks"].as_array().cloned().unwrap_or_default();
    assert!(!checks.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    (checks, output.status.code())
}

/// Returns the state, message and hint of the only check whose name starts with `name`.
pub(crate) fn check(checks: &[Value], name: &str) -> (String, String) {
    let found: Vec<_> =
        checks.iter().filter(|check| check["name"].as_str().unwrap().starts_with(name)).collect();
    let [one] = found[..] else { panic!("expected exactly one {name} check: {checks:#?}") };
    let field = |key: &str| one[key].as_str().unwrap_or_default().to_owned();
    (field("state"), format!("{} {}", field("message"), field("cure")))
}

/// Returns the name and state of each check that did not pass.
fn failed_checks(checks: &[Value]) -> Vec<String> {
    let bad = checks.iter().filter(|check| check["state"] != "good");
    bad.map(|check| format!("{}: {}", check["name"], check["state"])).collect()
}

/// Starts a load balancer for the nodes' upstream ports.
pub(crate) async fn round_robin(nodes: &[Node]) -> (SocketAddr, AbortOnDropHandle<()>) {
    let balancer = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = balancer.local_addr().unwrap();
    let upstreams = Vec::from_iter(nodes.iter().map(|node| node.upstream));
    let task = AbortOnDropHandle::new(tokio::spawn(async move {
        for node in upstreams.into_iter().cycle() {
            let mut agent = balancer.accept().await.unwrap().0;
            tokio::spawn(async move {
                copy_bidirectional(&mut agent, &mut TcpStream::connect(node).await?).await
            });
        }
    }));
    (addr, task)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_balancer_that_allows_no_second_tunnel_is_reported() {
    let nodes = cluster(piko(), 2, &[]).await;
    let (round_robin, _balancer) = round_robin(&nodes).await;
    for (addr, state, text) in
        [(round_robin, "good", "reached nodes"), (nodes[0].upstream, "warning", "source hashing")]
    {
        let checks = eventually("the node reports the size of its cluster", || async {
            let (checks, _) = doctor(&["agent", &format!("--connect.url=http://{addr}")]);
            checks.iter().any(|check| check["name"] == "second tunnel").then_some(checks)
        })
        .await;
        let found = check(&checks, "second tunnel");
        assert!(found.0 == state && found.1.contains(text), "{found:?}");
    }
}

#[tokio::test]
async fn healthy_agent_passes() {
    let node = &cluster(piko(), 1, &[]).await[0];
    let service = Service::start("one").await;
    let url = format!("--connect.url=http://localhost:{}", node.upstream.port());
    let endpoint = format!("--endpoints=my-endpoint/{}", service.addr);
    // The agent may already be running and holding its own port.
    let port = format!("--server.bind-addr={}", free_addr());
    let running =
        agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &["--server.enabled", &port]);
    node.routes("my-endpoint", 200).await;
    let (checks, code) = doctor(&["agent", &url, &endpoint, "--server.enabled", &port]);
    // `localhost` may also resolve to IPv6, where no node listens.
    let left: Vec<_> = failed_checks(&checks).into_iter().filter(|name| !name.contains("[::1]")).collect();
    assert_eq!((left, code), (Vec::<String>::new(), Some(0)), "{checks:#?}");
    assert!(check(&checks, "tunnel by upgrade").1.contains(&node.id().await));
    for name in [
        "dns localhost",
        "clock against",
        "tunnel by WebSocket",
        "version",
        "service of my-endpoint",
        "descriptors",
    ] {
        check(&checks, name);
    }
    drop(running);
    node.upstreams(0).await;
    let taken = format!("--server.bind-addr={}", node.proxy);
    let (checks, _) = doctor(&["agent", &url, &endpoint, "--server.enabled", &taken]);
    assert_eq!(check(&checks, "config server.bind_addr").0, "problem");
}

#[tokio::test]
async fn agent_problems_are_detected() {
    let secret = "--upstream.auth.hmac-secret-key=a-secret-of-the-tests-of-32-bytes!!";
    let node = Node::start(piko(), &[], &[secret]);
    node.ready().await;
    let nobody = free_addr();
    let url = format!("--connect.url=http://{}", node.upstream);
    let (checks, code) = doctor(&["agent", &url, &format!("--endpoints=my-endpoint/{nobody}")]);
    assert_eq!(code, Some(1));
    let (state, message) = check(&checks, "tunnel");
    assert!(state == "problem" && message.contains("401") && message.contains("token show"), "{message}");
    let (state, message) = check(&checks, "service of my-endpoint");
    assert!(state == "problem" && message.contains("service_refused"), "{message}");
    let (checks, code) = doctor(&["agent", &format!("--connect.url=http://{nobody}")]);
    assert_eq!((check(&checks, "tcp").0.as_str(), code), ("problem", Some(1)));
    let unknown = doctor(&["agent", "--connect.url=http://no-such-name.invalid:8001"]).0;
    assert_eq!(check(&unknown, "dns").0, "problem");
    let invalid = run(piko(), &["doctor", "agent", "--connect.url=nowhere"]);
    assert_eq!(invalid.status.code(), Some(78));
    assert_eq!(run(piko(), &["doctor"]).status.code(), Some(2));
}

/// Starts a proxy in front of a node that rejects every upgrade except WebSocket.
async fn websocket_only_proxy(node: SocketAddr) -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((mut near, _)) = listener.accept().await {
            connections.spawn(async move {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    let Ok(byte) = near.read_u8().await else { return };
                    head.push(byte);
                }
                if String::from_utf8_lossy(&head).contains("piko-tunnel\r\n") {
                    let refusal =
                        "HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
                    let _ = near.write_all(refusal.as_bytes()).await;
                    return;
                }
                let Ok(mut far) = TcpStream::connect(node).await else { return };
                if far.write_all(&head).await.is_ok() {
                    let _ = copy_bidirectional(&mut near, &mut far).await;
                }
            });
        }
    });
    (addr, AbortOnDropHandle::new(task))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_balancer_that_strips_upgrades_is_detected() {
    let node = &cluster(piko(), 1, &[]).await[0];
    let (balancer, _task) = websocket_only_proxy(node.upstream).await;
    let url = format!("--connect.url=http://{balancer}");
    let (checks, code) = doctor(&["agent", &url]);
    let (state, message) = check(&checks, "tunnel by upgrade");
    assert!(state == "warning" && message.contains("connect.transport: websocket"), "{message}");
    assert_eq!((check(&checks, "tunnel by WebSocket").0.as_str(), code), ("good", Some(0)), "{checks:#?}");
    let (checks, code) = doctor(&["agent", &url, "--connect.transport=upgrade"]);
    let (state, message) = check(&checks, "tunnel by upgrade");
    assert!(state == "problem" && message.contains("strips") && code == Some(1), "{message}");
}

/// The example NGINX configuration passes. With three lines broken, it fails.
#[tokio::test]
async fn load_balancer_that_breaks_clients_is_detected() {
    require!("nginx");
    let nodes = cluster(piko(), 3, &[]).await;
    let good = shipped("docs/demo/config/nginx.conf");
    let mut text = std::fs::read_to_string(&good).unwrap();
    for (line, invalid) in [
        ("proxy_set_header Upgrade $http_upgrade;", ""),
        ("client_max_body_size 0;", ""),
        ("proxy_read_timeout 1h;", "proxy_read_timeout 1s;"),
    ] {
        assert!(text.contains(line), "{line} is missing");
        text = text.replace(line, invalid);
    }
    let dir = tempfile::tempdir().unwrap();
    let bad = dir.path().join("nginx.conf");
    std::fs::write(&bad, text).unwrap();
    for (conf, state, code) in [(good, "good", 0), (bad, "problem", 1)] {
        let nginx = Nginx::start(&conf, &nodes).await;
        let flags = [
            format!("--admin.bind-addr={}", nodes[0].admin),
            format!("--upstream.bind-addr={}", nodes[0].upstream),
            format!("--proxy.public-url=http://{}", nginx.proxy),
        ];
        let (checks, ended) = doctor(&["server", &flags[0], &flags[1], &flags[2], "--idle=2s"]);
        for name in ["public upgrade", "public upload", "public idle"] {
            assert_eq!(check(&checks, name).0, state, "{name}: {checks:#?}");
        }
        assert_eq!(ended, Some(code), "{checks:#?}");
    }
}

#[tokio::test]
async fn certificates_are_shown_and_untrusted_ones_detected() {
    let files = Files::make();
    let flags = [files.flag("upstream.tls.cert", "cert"), files.flag("upstream.tls.key", "key")];
    let node = Node::start(piko(), &[], &[&flags[0], &flags[1]]);
    node.ready().await;
    let url = format!("--connect.url=https://{}", node.upstream);
    let (checks, code) = doctor(&["agent", &url, &files.flag("connect.tls.root-cas", "ca")]);
    assert_eq!(code, Some(0), "{checks:#?}");
    assert!(check(&checks, "tls").1.contains("TLSv1_3"));
    check(&checks, "certificate 127.0.0.1");
    let (checks, code) = doctor(&["agent", &url]);
    let (state, message) = check(&checks, "tunnel by upgrade");
    assert!(
        state == "problem" && message.contains("certificate not accepted") && code == Some(1),
        "{message}"
    );
    // The certificate is shown even if it is untrusted.
    assert_eq!(check(&checks, "certificate 127.0.0.1").0, "good");
}

#[tokio::test]
async fn server_reports_cluster_state_and_problems() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[1].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    nodes[0].routes("my-endpoint", 200).await;
    let admin = format!("--admin.bind-addr={}", nodes[0].admin);
    let (other, checks) = eventually("gossip from the other node has arrived", || async {
        let (checks, code) = doctor(&["server", &admin]);
        (code == Some(0)).then_some((nodes[1].id().await, checks))
    })
    .await;
    for name in ["node", &format!("peer {other}"), "gossip by UDP", "version"] {
        assert_eq!(check(&checks, name).0, "good", "{checks:#?}");
    }
    assert!(check(&checks, "version").1.contains("on all nodes"));
    // A node that is not running, with its proxy port in use and an unreachable join address.
    let held = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let nobody = free_addr();
    let ports = ["upstream", "admin", "cluster.gossip", "cluster.peer"];
    let mut flags: Vec<_> = ports.iter().map(|port| format!("--{port}.bind-addr={}", free_addr())).collect();
    flags.push(format!("--proxy.bind-addr={}", held.local_addr().unwrap()));
    flags.push(format!("--cluster.join={nobody}"));
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let (checks, code) = doctor(&[&["server"], &flags[..]].concat());
    assert_eq!((check(&checks, "node").0.as_str(), code), ("skipped", Some(1)));
    assert!(check(&checks, "config proxy.bind_addr").1.contains("cannot listen on"));
    assert_eq!(check(&checks, &format!("tcp {nobody}")).0, "problem");
}

#[test]
fn udp_services_are_skipped_and_routes_are_checked() {
    let dir = tempfile::tempdir().unwrap();
    let closed = free_addr().to_string();
    let path = dir.path().join("agent.yaml");
    let config = json!({"connect": {"url": format!("http://{closed}")}, "listeners": [
        {"endpoint_id": "dns", "addr": closed, "protocol": "udp"},
        {"endpoint_id": "web", "addr": closed, "routes": [{"path": "/api", "addr": closed}]},
    ]});
    std::fs::write(&path, config.to_string()).unwrap();
    let (checks, _) = doctor(&["agent", &format!("--config.path={}", path.display())]);
    assert_eq!(check(&checks, "service of dns").0, "skipped");
    assert_eq!(check(&checks, "route /api of web").0, "problem");
    std::fs::write(&path, json!({"connect": config["connect"]}).to_string()).unwrap();
    let (checks, _) = doctor(&["agent", &format!("--config.path={}", path.display())]);
    assert_eq!(check(&checks, "services").0, "problem", "no listeners");
}

#[test]
fn stalled_tls_handshake_is_a_problem() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("--connect.url=https://{}", silent.local_addr().unwrap());
    let (checks, code) = doctor(&["agent", &url, "--connect.timeout=1s"]);
    let (state, message) = check(&checks, "tls");
    assert!(state == "problem" && message.contains("no response") && code == Some(1), "{message}");
}

#[test]
fn server_that_would_not_start_is_a_problem() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display();
    std::fs::write(dir.path().join("short"), "x").unwrap();
    let plugin = json!({"name": "keys", "path": "builtin:api-key", "config": {"keys": [{"tenant": "a", "sha256": "a".repeat(64)}]}});
    let cache = json!({"plugin_cache_dir": dir.path().join("short"), "plugins": [plugin]});
    std::fs::write(dir.path().join("cache.yaml"), cache.to_string()).unwrap();
    std::fs::write(dir.path().join("revocations.json"), "{").unwrap();
    let ports = ["proxy", "upstream", "admin", "cluster.gossip", "cluster.peer"];
    let ports = ports.map(|port| format!("--{port}.bind-addr={}", free_addr()));
    for (flag, expected) in [
        (format!("--data-dir={path}/new"), 0),
        (format!("--data-dir={path}"), 1),
        (format!("--config.path={path}/cache.yaml"), 1),
        (format!("--data-dir={path}/short/data"), 1),
        (format!("--upstream.auth.jwks.endpoint=file://{path}/short"), 1),
        (format!("--cluster.secret-file={path}/short"), 1),
        (format!("--proxy.error-pages.dir={path}/short"), 1),
    ] {
        let mut args = vec!["server", &flag];
        args.extend(ports.iter().map(String::as_str));
        let (checks, code) = doctor(&args);
        assert_eq!(code, Some(expected), "{flag}: {checks:#?}");
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 3, "nothing is created");
}

#[tokio::test]
async fn listeners_are_decided_by_the_node_but_not_registered() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start("one").await;
    let port = free_addr().port();
    let flags =
        [format!("--upstream.auth.hmac-secret-key={KEY}"), format!("--proxy.ports.range={port}-{port}")];
    let node = Node::start(piko(), &[], &[&flags[0], &flags[1], "--log.level=debug"]);
    node.ready().await;
    let cases = [
        ("dev-web", json!({"hosts": ["granted.test"], "basic_auth": "ada:secret"}), "would register"),
        ("blog", json!({}), "endpoint_not_permitted"),
        ("dev-host", json!({"hosts": ["other.test"]}), "host_unavailable"),
        ("dev-login", json!({"logins": [{"name": "staff"}]}), "invalid_policy"),
        ("dev-first", json!({"protocol": "tcp", "remote_port": "auto"}), "would register"),
        ("dev-second", json!({"protocol": "tcp", "remote_port": "auto"}), "port_unavailable"),
    ];
    let listeners = cases.clone().map(|(name, mut listener, _)| {
        listener["endpoint_id"] = name.into();
        listener["addr"] = service.addr.to_string().into();
        listener
    });
    let grants = json!({"endpoints": [{"prefix": "dev-"}], "hosts": ["granted.test"], "ports": ["auto"]});
    let connect = json!({"url": format!("http://{}", node.upstream), "token": sign(json!({"piko": grants}))});
    let path = dir.path().join("agent.yaml");
    std::fs::write(&path, json!({"connect": connect, "listeners": listeners}).to_string()).unwrap();
    let (checks, code) = doctor(&["agent", &format!("--config.path={}", path.display())]);
    assert_eq!(code, Some(1));
    for (name, _, expected) in cases {
        assert!(check(&checks, &format!("listener {name}")).1.contains(expected), "{name}: {checks:#?}");
    }
    assert!(!node.program.log().contains("registered endpoint"));
    assert!(TcpStream::connect(("127.0.0.1", port)).await.is_err(), "the port stays closed");
}
