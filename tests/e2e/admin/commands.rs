//! Admin commands: draining a node and kicking an agent. Neither may fail a request under load.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use bytes::Bytes;
use piko_test_support::client::{Error, HttpResponse, get, send};
use piko_test_support::line::Line;
use piko_test_support::nginx::Nginx;
use piko_test_support::program::{Node, agent, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, require};
use serde_json::Value;
use tempfile::TempDir;

use crate::cli::doctor::{check, doctor, round_robin};
use crate::cli::walkthrough::shipped;
use crate::limits::load::Load;
use crate::piko;

const KEY: &str = "0123456789abcdef0123456789abcdef";
const SECRET: &str = "--cluster.secret=fedcba9876543210fedcba9876543210";

/// An admin token, as a file and as a header value.
struct Operator {
    dir: TempDir,
    bearer: String,
}

impl Operator {
    fn new() -> Operator {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("key");
        let token = dir.path().join("token");
        std::fs::write(&key, KEY).unwrap();
        let args = ["token", "new", "--admin", "--key-file", key.to_str().unwrap(), "--out"];
        let made = run(piko(), &[&args[..], &[token.to_str().unwrap()]].concat());
        assert!(made.status.success(), "{made:?}");
        let bearer = format!("Bearer {}", std::fs::read_to_string(token).unwrap().trim());
        Operator { dir, bearer }
    }

    /// Starts a cluster that accepts this token, and waits until the nodes are ready and linked.
    async fn cluster(&self, nodes: usize, more: &[&str]) -> Vec<Node> {
        let auth = format!("--admin.auth.hmac-secret-key={KEY}");
        let mut cluster: Vec<Node> = Vec::new();
        for _ in 0..nodes {
            let join: Vec<_> = cluster.first().map(|first| first.gossip).into_iter().collect();
            let node = Node::start(piko(), &join, &[&[&*auth], more].concat());
            self.wait_for_status(&node, "/ready", 200).await;
            cluster.push(node);
        }
        for node in &cluster {
            eventually("the nodes are linked", || async {
                let all = self.status(node, "/status/cluster/nodes").await;
                let linked =
                    |one: &Value| one["links"].as_array().is_some_and(|links| links.len() == nodes - 1);
                let all = all.as_array()?;
                (all.len() == nodes && all.iter().all(linked)).then_some(())
            })
            .await;
        }
        cluster
    }

    async fn get(&self, node: &Node, path: &str) -> Result<HttpResponse, Error> {
        get(node.admin, path, &[("authorization", &self.bearer)]).await
    }

    async fn wait_for_status(&self, node: &Node, path: &str, status: u16) {
        eventually(&format!("{path} returns {status}"), || async {
            self.get(node, path).await.ok().filter(|response| response.status == status)
        })
        .await;
    }

    async fn status(&self, node: &Node, path: &str) -> Value {
        let response = self.get(node, path).await.unwrap();
        serde_json::from_slice(&response.body).unwrap_or(Value::Null)
    }

    /// Runs a command against `node` with the token. Returns the exit code and combined output.
    async fn cli(&self, node: &Node, args: &[&str]) -> (Option<i32>, String) {
        let token = self.dir.path().join("token").display().to_string();
        run_cli(node, &[args, &["--token-file", &token]].concat()).await
    }
}

async fn run_cli(node: &Node, args: &[&str]) -> (Option<i32>, String) {
    let url = format!("--server.url=http://{}", node.admin);
    let args: Vec<String> = args.iter().map(ToString::to_string).chain([url]).collect();
    let running = tokio::task::spawn_blocking(move || {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        run(piko(), &args)
    });
    let output = running.await.unwrap();
    let combined = [&output.stdout[..], &output.stderr[..]].concat();
    (output.status.code(), String::from_utf8_lossy(&combined).into_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_loses_no_request_and_can_be_undone() {
    require!("nginx");
    let operator = Operator::new();
    let nodes = operator.cluster(3, &[SECRET]).await;
    let nginx = Nginx::start(&shipped("docs/demo/config/nginx.conf"), &nodes).await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _agents = [(); 2].map(|()| agent(piko(), nginx.upstream, &endpoint, &[]));
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
    }
    let mut busy = None;
    for (n, node) in nodes.iter().enumerate() {
        if operator.status(node, "/status/node").await["tunnels"] != 0 {
            busy = Some(n);
        }
    }
    let busy = busy.expect("some node has an agent");
    let node = &nodes[busy];
    let other = &nodes[(busy + 1) % 3];
    let id = operator.status(node, "/status/node").await["id"].as_str().unwrap().to_owned();
    // Load all nodes, including the drained one, which still serves the requests it gets.
    let proxies: Vec<_> = nodes.iter().map(|node| node.proxy).collect();
    let turn = std::sync::atomic::AtomicUsize::new(0);
    let load = Load::start(8, move || {
        proxies[turn.fetch_add(1, std::sync::atomic::Ordering::Relaxed) % proxies.len()]
    });
    load.more(100).await;
    let proxy = node.proxy;
    let long =
        tokio::spawn(async move { get(proxy, "/slow/1500", &[("x-piko-endpoint", "my-endpoint")]).await });

    let (code, output) = operator.cli(other, &["drain", "--node", &id]).await;
    assert!(code == Some(0) && output.contains("no agents remain"), "{code:?} {output}");
    assert_eq!(operator.get(node, "/ready").await.unwrap().status, 503);
    assert_eq!(operator.status(node, "/status/node").await["tunnels"], 0);
    load.more(200).await;
    assert_eq!(long.await.unwrap().unwrap().status, 200);

    let (code, output) = operator.cli(node, &["drain", "--undo"]).await;
    assert!(code == Some(0) && output.contains("ready again"), "{code:?} {output}");
    assert_eq!(operator.get(node, "/ready").await.unwrap().status, 200);
    let _new = agent(piko(), node.upstream, &endpoint, &["--connect.tunnels=1"]);
    eventually("agents are accepted again", || async {
        (operator.status(node, "/status/node").await["tunnels"] != 0).then_some(())
    })
    .await;
    load.more(100).await;
    load.assert_nothing_failed().await;
}

#[tokio::test]
async fn drain_reports_an_agent_that_has_no_other_node_and_keeps_its_endpoint_up() {
    let operator = Operator::new();
    let nodes = operator.cluster(2, &[SECRET]).await;
    let service = Service::start("one").await;
    let agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    nodes[1].routes("my-endpoint", 200).await;
    let (code, output) = operator.cli(&nodes[0], &["drain", "--within=4"]).await;
    assert!(code == Some(1) && output.contains("agents that found no other node"), "{code:?} {output}");
    agent.line_with("keeping the tunnel to a drained node").await;
    assert_eq!(get(nodes[1].proxy, "/", &[("x-piko-endpoint", "my-endpoint")]).await.unwrap().status, 200);
    nodes[0].program.signal("TERM");
    agent.line_with("the node is restarting").await;
}

/// Worst case: the only agent of the only node, with nowhere else to connect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kicked_agent_reconnects_without_failed_requests() {
    let operator = Operator::new();
    let nodes = operator.cluster(1, &[]).await;
    let node = &nodes[0];
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    let proxy = node.proxy;
    let load = Load::start(8, move || proxy);
    load.more(100).await;
    for _ in 0..2 {
        let tunnels = operator.status(node, "/status/upstream/tunnels").await;
        assert_eq!(tunnels[0]["endpoints"], serde_json::json!(["my-endpoint"]), "{tunnels}");
        assert_eq!(tunnels[0]["version"], env!("CARGO_PKG_VERSION"), "{tunnels}");
        let number = &tunnels[0]["id"];
        let id = number.to_string();
        let (code, output) = operator.cli(node, &["tunnels", "kick", &id]).await;
        assert_eq!(code, Some(0), "{output}");
        eventually("the agent has replaced its tunnel", || async {
            let now = operator.status(node, "/status/upstream/tunnels").await;
            (now.as_array()?.len() == 1 && now[0]["id"] != *number).then_some(())
        })
        .await;
        // A tunnel leaves the list with its listeners, but stays open briefly for its last requests.
        let (code, output) = eventually("the old tunnel has closed", || async {
            Some(operator.cli(node, &["tunnels", "kick", &id]).await).filter(|(code, _)| *code != Some(0))
        })
        .await;
        assert!(code == Some(1) && output.contains("no such tunnel"), "{code:?} {output}");
    }
    load.more(100).await;
    load.assert_nothing_failed().await;
    let (code, listed) = operator.cli(node, &["tunnels"]).await;
    assert!(code == Some(0) && listed.contains("VERSION") && listed.contains("my-endpoint"), "{listed}");
}

/// Captured requests are private: the agent must opt in, and the operator needs a token.
#[tokio::test]
async fn operators_can_inspect_an_agent_that_opts_in() {
    let operator = Operator::new();
    let nodes = operator.cluster(2, &[SECRET]).await;
    let service = Service::start("one").await;
    let on = |name: &str, more: &[&str]| {
        let endpoint = format!("{name}/{}", service.addr);
        agent(piko(), nodes[0].upstream, &endpoint, &[more, &["--connect.tunnels=1"]].concat())
    };
    let _agents = [on("open", &["--inspect.nodes"]), on("closed", &["--inspect.bind-addr=127.0.0.1:0"])];
    nodes[0].routes("closed", 200).await;
    nodes[0].routes("open", 200).await;
    let headers = [("x-piko-endpoint", "open"), ("authorization", "Bearer hidden")];
    get(nodes[0].proxy, "/seen?a=b", &headers).await.unwrap();
    let tunnels = operator.status(&nodes[0], "/status/upstream/tunnels").await;
    let number = |name: &str| {
        let listens = |one: &&Value| one["endpoints"] == serde_json::json!([name]);
        tunnels.as_array().unwrap().iter().find(listens).unwrap()["id"].to_string()
    };
    let node = operator.status(&nodes[0], "/status/node").await["id"].as_str().unwrap().to_owned();
    for (via, more) in [(&nodes[0], &[][..]), (&nodes[1], &["--node", &*node])] {
        let cli = async |args: &[&str], tunnel: &str| {
            operator.cli(via, &[args, &["--tunnel", tunnel], more].concat()).await
        };
        let (code, output) = cli(&["requests", "--path", "/seen"], &number("open")).await;
        assert!(code == Some(0) && output.contains("/seen?a=b") && output.lines().count() == 1, "{output}");
        let id = output.split_whitespace().next().unwrap().to_owned();
        let (_, whole) = cli(&["requests", &id], &number("open")).await;
        // The service echoes the request in its response, so check only the request head.
        let (head, _) = whole.split_once("\n200\n").unwrap();
        assert!(head.contains("authorization: Bearer ********") && !head.contains("hidden"), "{whole}");
        let (code, output) = cli(&["requests", "diff", &id, &id], &number("open")).await;
        assert_eq!(code, Some(0), "{output}");
        let (code, output) = cli(&["requests"], &number("closed")).await;
        assert!(code == Some(77) && output.contains("inspect.nodes"), "{code:?} {output}");
        assert_eq!(cli(&["requests"], "999999").await.0, Some(1));
    }
    let args = ["requests", "--tunnel", &number("open")];
    assert_eq!(run_cli(&nodes[0], &args).await.0, Some(77), "without a token");
}

#[tokio::test]
async fn commands_require_a_token_and_authenticated_links() {
    let open = Node::start(piko(), &[], &[]);
    open.ready().await;
    for args in [&["drain"][..], &["drain", "--undo"], &["tunnels", "kick", "1"], &["requests", "--tunnel=1"]]
    {
        let (code, output) = run_cli(&open, args).await;
        assert!(code == Some(77) && output.contains("require authentication"), "{args:?}: {code:?} {output}");
    }
    let operator = Operator::new();
    let nodes = operator.cluster(2, &[]).await;
    assert_eq!(run_cli(&nodes[0], &["drain"]).await.0, Some(77), "without a token");
    let id = operator.status(&nodes[1], "/status/node").await["id"].as_str().unwrap().to_owned();
    let (code, output) = operator.cli(&nodes[0], &["drain", "--node", &id]).await;
    assert!(code == Some(77) && output.contains("cluster.secret"), "{code:?} {output}");
    operator.wait_for_status(&nodes[1], "/ready", 200).await;

    let alone = operator.cluster(1, &[]).await;
    let (code, output) = operator.cli(&alone[0], &["drain"]).await;
    assert!(code == Some(1) && output.contains("no other node"), "{code:?} {output}");
    assert_eq!(operator.get(&alone[0], "/ready").await.unwrap().status, 200);
}

#[tokio::test]
async fn last_serving_node_cannot_be_drained() {
    let operator = Operator::new();
    let nodes = operator.cluster(2, &[SECRET]).await;
    assert_eq!(operator.cli(&nodes[0], &["drain"]).await.0, Some(0));
    let (code, output) = operator.cli(&nodes[1], &["drain"]).await;
    assert!(code == Some(1) && output.contains("no other node"), "{code:?} {output}");
    assert_eq!(operator.get(&nodes[1], "/ready").await.unwrap().status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_passes_over_a_drained_node() {
    let operator = Operator::new();
    let nodes = operator.cluster(2, &[SECRET]).await;
    assert_eq!(operator.cli(&nodes[0], &["drain"]).await.0, Some(0));
    let (balanced, _balancer) = round_robin(&nodes).await;
    let [balanced, drained] = [balanced, nodes[0].upstream]
        .map(|addr| doctor(&["agent", &format!("--connect.url=http://{addr}")]).0);
    for name in ["tunnel by upgrade", "tunnel by WebSocket", "line"] {
        assert_eq!(check(&balanced, name).0, "good", "{balanced:#?}");
    }
    assert!(check(&drained, "tunnel by upgrade").1.contains("GET /ready"), "{drained:#?}");
}

/// If each node saw the other as serving, both could drain and leave none.
#[tokio::test]
async fn two_nodes_cannot_drain_concurrently() {
    let operator = Operator::new();
    let nodes = operator.cluster(2, &[SECRET]).await;
    let token = [("authorization", &*operator.bearer)];
    for _ in 0..20 {
        let command =
            |node: &Node, method: &'static str| send(node.admin, method, "/drain", &token, Bytes::new());
        let (one, other) = tokio::join!(command(&nodes[0], "POST"), command(&nodes[1], "POST"));
        let statuses = [one.unwrap().status, other.unwrap().status];
        assert!(statuses.contains(&409), "{statuses:?}");
        for node in &nodes {
            command(node, "DELETE").await.unwrap();
        }
    }
}

/// Behind a load balancer each poll may reach a different node, so polls must be forwarded to the drained one.
#[tokio::test]
async fn drain_polls_the_node_that_accepted_it() {
    let balancer = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("--server.url=http://{}", balancer.local_addr().unwrap());
    let server = std::thread::spawn(move || {
        let respond = |tunnels: u32| {
            let (mut stream, _) = balancer.accept().unwrap();
            let mut head = BufReader::new(&stream).lines().map_while(Result::ok);
            let request_line = head.next().unwrap();
            head.find(String::is_empty).unwrap();
            let body = format!(r#"{{"id":"one","phase":"drained","tunnels":{tunnels},"requests":0}}"#);
            let length = body.len();
            write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}")
                .unwrap();
            request_line
        };
        [respond(1), respond(0)]
    });
    let drained = run(piko(), &["drain", &url]);
    assert!(drained.status.success(), "{drained:?}");
    let request_line = server.join().unwrap();
    assert_eq!(request_line, ["POST /drain HTTP/1.1", "GET /status/node?forward=one HTTP/1.1"]);
}

/// The command must not block until the join or the shutdown finishes.
#[tokio::test]
async fn reload_is_refused_during_join_and_shutdown() {
    let operator = Operator::new();
    let auth = format!("--admin.auth.hmac-secret-key={KEY}");
    let joins = Node::start(piko(), &[free_addr()], &[&auth, SECRET]);
    let leaves = Node::start(piko(), &[], &[&auth, "--shutdown-delay=60s"]);
    operator.wait_for_status(&joins, "/ready", 503).await;
    operator.wait_for_status(&leaves, "/ready", 200).await;
    leaves.program.signal("TERM");
    operator.wait_for_status(&leaves, "/ready", 503).await;
    for (node, reason) in [(&joins, "has not joined"), (&leaves, "is shutting down")] {
        let (code, output) = operator.cli(node, &["reload"]).await;
        assert!(code == Some(1) && output.contains(reason), "{code:?} {output}");
    }
    joins.program.signal("HUP");
    eventually("a signal reloads it", || async { joins.program.log().contains("reloaded").then_some(()) })
        .await;
}

#[tokio::test]
async fn an_open_port_advises_a_signal_only_for_a_reload() {
    let node = piko_test_support::program::Node::start(crate::piko(), &[], &[]);
    node.ready().await;
    let url = format!("--server.url=http://{}", node.admin);
    for (args, has_signal) in [(&["reload", &url][..], true), (&["token", "revoke", "--id=a", &url], false)] {
        let error = String::from_utf8(piko_test_support::program::run(crate::piko(), args).stderr).unwrap();
        assert!(error.contains("set admin.auth") && error.contains("SIGHUP") == has_signal, "{error}");
    }
}

#[tokio::test]
async fn a_kick_closes_a_suspended_tunnel() {
    let operator = Operator::new();
    let line = Line::new(1 << 20);
    let service = Service::start("one").await;
    let node =
        operator.cluster(1, &["--tunnel.ping-interval=200ms", "--tunnel.ping-timeout=2s"]).await.remove(0);
    let _agent = agent(
        piko(),
        line.to(node.upstream).await,
        &format!("app/{}", service.addr),
        &["--tunnel.ping-interval=200ms"],
    );
    node.routes("app", 200).await;
    line.interrupt();
    let first = || async { operator.status(&node, "/status/upstream/tunnels").await[0].clone() };
    let tunnel = eventually("the suspension", || async {
        Some(first().await).filter(|tunnel| tunnel["suspended"] == true)
    })
    .await;
    assert_eq!(operator.cli(&node, &["tunnels", "kick", &tunnel["id"].to_string()]).await.0, Some(0));
    eventually("the tunnel closes", || async { first().await.is_null().then_some(()) }).await;
}
