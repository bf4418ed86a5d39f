//! Automatic certificates from Pebble, and `piko init`.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use piko_test_support::balancer::Balancer;
use piko_test_support::client::get;
use piko_test_support::pebble::Pebble;
use piko_test_support::program::{Node, Program, agent, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, require};
use serde_json::{Value, json};

use crate::certificates::sni::{https, serves};
use crate::piko;

/// The body of the test service's responses.
const BODY: &str = "the-service";
/// In any response, including the node's own.
const ANY: &str = "HTTP/1.1";

const TCP_BALANCER: &str = "defaults
    mode tcp
    balance roundrobin
    timeout connect 2s
    timeout client 1m
    timeout server 1m
    retries 3
    option redispatch 1
listen clients
    bind :8000
    server a piko-1:8000
    server b piko-2:8000
    server c piko-3:8000
listen agents
    bind :8001
    server a piko-1:8001
    server b piko-2:8001
    server c piko-3:8001
";

/// Starts a node that has its files in `dir`, and adds the account settings to `proxy.acme`.
pub(super) async fn start(pebble: &Pebble, dir: &Path, join: &[SocketAddr], mut proxy: Value) -> Node {
    proxy["acme"]["email"] = "ops@piko.test".into();
    proxy["acme"]["directory"] = pebble.directory().into();
    proxy["acme"]["tls"] = json!({"root_cas": pebble.api_ca()});
    let file = dir.join("server.yaml");
    let cluster = json!({"secret": "nodes share certificates only with a secret"});
    let config = json!({"data_dir": dir.join("data"), "cluster": cluster, "proxy": proxy});
    std::fs::write(&file, config.to_string()).unwrap();
    let node = Node::start(piko(), join, &[&format!("--config.path={}", file.display())]);
    node.ready().await;
    node
}

fn files_under(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_under(&path) } else { vec![path] }).collect()
}

/// Waits until the node with its files in `dir` has stored the certificate for `host`, and returns the file.
async fn stored(dir: &Path, host: &str) -> PathBuf {
    eventually("the certificate is stored", || async {
        files_under(dir).into_iter().find(|path| path.file_stem().is_some_and(|stem| stem == host))
    })
    .await
}

#[tokio::test]
async fn http_01_issues_a_certificate_and_a_corrupt_file_is_kept() {
    require!("curl", "pebble");
    let dir = tempfile::tempdir().unwrap();
    let mut pebble = Pebble::new(piko());
    let redirect = free_addr();
    pebble.start(redirect.port(), free_addr().port()).await;
    let proxy = |names: &[&str]| json!({"redirect_bind_addr": redirect.to_string(), "acme": {"challenges": ["http-01"], "names": names}});
    let node = start(&pebble, dir.path(), &[], proxy(&["one.test"])).await;
    serves(node.proxy, "one.test", &pebble.root(), ANY).await;

    let response = get(redirect, "/a?b", &[("host", "one.test")]).await.unwrap();
    assert_eq!(response.status, 308);
    assert_eq!(response.header("location"), format!("https://one.test:{}/a?b", node.proxy.port()));
    let url = format!("--server.url=http://{}", node.admin);
    let output = run(piko(), &["status", "certificates", "-o", "json", &url]);
    let list: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(list[0]["name"] == "one.test" && list[0]["state"] == "valid", "{list}");

    let file = stored(dir.path(), "one.test").await;
    drop(node);
    std::fs::write(&file, "corrupt").unwrap();
    let node = start(&pebble, dir.path(), &[], proxy(&["one.test", "two.test"])).await;
    serves(node.proxy, "two.test", &pebble.root(), ANY).await;
    let name = file.file_name().unwrap().to_str().unwrap();
    eventually("the file is reported", || async { node.program.log().contains(name).then_some(()) }).await;
    let kept =
        eventually("the file is kept", || async { std::fs::read(file.with_extension("0.old")).ok() }).await;
    assert_eq!(kept, b"corrupt");
}

#[tokio::test]
async fn dns_01_issues_one_wildcard_for_a_domain() {
    require!("curl", "pebble");
    let dir = tempfile::tempdir().unwrap();
    let mut pebble = Pebble::new(piko());
    pebble.start(free_addr().port(), free_addr().port()).await;
    let proxy = json!({"domains": ["piko.test"], "acme": {"dns_command": pebble.dns_command()}});
    let node = start(&pebble, dir.path(), &[], proxy).await;
    for host in ["one.piko.test", "two.piko.test"] {
        serves(node.proxy, host, &pebble.root(), ANY).await;
    }
    assert_eq!(pebble.orders(), 1);
}

#[tokio::test]
async fn login_callback_and_reloaded_agent_host_get_certificates() {
    require!("curl", "pebble");
    let dir = tempfile::tempdir().unwrap();
    let mut pebble = Pebble::new(piko());
    let redirect = free_addr();
    pebble.start(redirect.port(), free_addr().port()).await;
    let login = json!({
        "issuer": format!("http://{}", free_addr()),
        "client_id": "piko",
        "client_secret": "secret",
        "callback": "https://login.piko.test/.piko/login/callback",
    });
    let proxy = json!({
        "domains": ["piko.test"],
        "agent_host": "before.test",
        "logins": {"staff": login},
        "redirect_bind_addr": redirect.to_string(),
        "acme": {"challenges": ["http-01"]},
    });
    let node = start(&pebble, dir.path(), &[], proxy).await;
    stored(dir.path(), "login.piko.test").await;
    let file = dir.path().join("server.yaml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("before.test", "after.test"))
        .unwrap();
    node.program.signal("HUP");
    stored(dir.path(), "after.test").await;
}

async fn all_serve(nodes: &[Node], endpoint: &str, pebble: &Pebble, expected: &str) {
    for node in nodes {
        serves(node.proxy, &format!("{endpoint}.piko.test"), &pebble.root(), expected).await;
    }
}

async fn all_active(nodes: &[Node]) {
    for node in nodes {
        eventually("all nodes are active", || async {
            let active = node.statuses().await.iter().filter(|status| *status == "active").count();
            (active == nodes.len()).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_cluster_orders_each_certificate_once_with_tls_alpn_01() {
    require!("curl", "haproxy", "pebble");
    let dirs: [_; 3] = std::array::from_fn(|_| tempfile::tempdir().unwrap());
    let mut pebble = Pebble::new(piko());
    let mut nodes = Vec::<Node>::new();
    for dir in &dirs {
        let join: Vec<_> = nodes.iter().map(|node| node.gossip).collect();
        nodes.push(start(&pebble, dir.path(), &join, json!({"domains": ["piko.test"]})).await);
    }
    all_active(&nodes).await;
    let file = dirs[0].path().join("haproxy.cfg");
    std::fs::write(&file, TCP_BALANCER).unwrap();
    let balancer = Balancer::haproxy(&file, &nodes).await;
    pebble.start(free_addr().port(), balancer.proxy.port()).await;
    let service = Service::start(BODY).await;
    let listen =
        |endpoint: &str| agent(piko(), balancer.upstream, &format!("{endpoint}/{}", service.addr), &[]);

    let _first = listen("first");
    all_serve(&nodes, "first", &pebble, BODY).await;
    assert_eq!(pebble.orders(), 1);

    let ordering = eventually("a node counts the order", || async {
        for (i, node) in nodes.iter().enumerate() {
            if node.metric("piko_acme_orders_total").await > 0.0 {
                return Some(i);
            }
        }
        None
    })
    .await;
    let mut killed = nodes.remove(ordering);
    killed.program.kill();
    all_active(&nodes).await;
    let _second = listen("second");
    all_serve(&nodes, "second", &pebble, BODY).await;

    // The node receives the certificate that it missed.
    killed.join_next(&[nodes[0].gossip]);
    killed.restart();
    nodes.push(killed);
    all_serve(&nodes, "second", &pebble, BODY).await;
    for dir in &dirs {
        stored(dir.path(), "second.piko.test").await;
    }

    let before = pebble.orders();
    let gossip: Vec<_> = nodes.iter().map(|node| node.gossip).collect();
    for node in &mut nodes {
        node.program.kill();
    }
    for node in &mut nodes {
        node.join_next(&gossip);
        node.restart();
    }
    all_active(&nodes).await;
    all_serve(&nodes, "first", &pebble, BODY).await;
    all_serve(&nodes, "second", &pebble, BODY).await;
    for node in &nodes {
        assert!(https(node.proxy, "unknown.piko.test", &pebble.root()).await.is_err());
    }
    // Any order caused by the restart or the unknown name would precede this one.
    let _third = listen("third");
    all_serve(&nodes, "third", &pebble, BODY).await;
    assert_eq!(pebble.orders(), before + 1);
}

/// Follows docs/start/public-server.md.
#[tokio::test]
async fn three_commands_publish_a_service() {
    require!("curl", "pebble");
    let dir = tempfile::tempdir().unwrap();
    let mut pebble = Pebble::new(piko());
    let http = free_addr();
    let tls = free_addr();
    pebble.start(http.port(), tls.port()).await;
    let flags = [
        format!("--dir={}", dir.path().display()),
        format!("--acme-directory={}", pebble.directory()),
        format!("--acme-ca={}", pebble.api_ca()),
        format!("--http-port={}", http.port()),
        format!("--https-port={}", tls.port()),
    ];
    let mut args = vec!["init", "--domain=piko.test", "--email=ops@piko.test"];
    args.extend(flags.iter().map(String::as_str));
    let output = run(piko(), &args);
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(printed.contains("*.piko.test.  A "), "{printed}");
    for name in ["agents.key", "agent.token", "admin.key", "admin.token", "cluster.secret"] {
        let mode = std::fs::metadata(dir.path().join(name)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
    let key = std::fs::read(dir.path().join("agents.key")).unwrap();
    let again = run(piko(), &args);
    assert!(!again.status.success() && String::from_utf8_lossy(&again.stderr).contains("already exists"));
    assert_eq!(std::fs::read(dir.path().join("agents.key")).unwrap(), key);

    let command = |start: &str| printed.lines().find_map(|line| line.trim().strip_prefix(start)).unwrap();
    // Only the listen addresses differ from the printed command: loopback, and free ports.
    let binds = [format!("--proxy.bind-addr={tls}"), format!("--proxy.redirect-bind-addr={http}")];
    let mut args: Vec<_> = command("piko server ").split(' ').collect();
    args.extend(binds.iter().map(String::as_str));
    let node = Node::start(piko(), &[], &args);
    node.ready().await;
    serves(tls, "agents.piko.test", &pebble.root(), ANY).await;

    // The name does not resolve here, so the agent dials the address and verifies the name.
    let service = Service::start(BODY).await;
    let (token, args) = command("PIKO_CONNECT_TOKEN=").split_once(" piko ").unwrap();
    let mut save =
        Vec::from_iter(args.replace("agents.piko.test", "127.0.0.1").split(' ').map(str::to_owned));
    save.push("--connect.tls.server-name=agents.piko.test".to_owned());
    save.push(format!("--connect.tls.root-cas={}", pebble.root()));
    let status = Program::start(piko(), &save).ended("nothing is saved without the token").await;
    assert_eq!(status.code(), Some(77));
    let laptop = ("XDG_CONFIG_HOME", dir.path().join("laptop").display().to_string());
    let variables = [laptop, ("PIKO_CONNECT_TOKEN", token.to_owned())];
    assert!(Program::start_with(piko(), &save, &variables).ended("the connection is saved").await.success());
    let agent = format!("agent {}", command("piko agent ").replace("3000", &service.addr.to_string()));
    let _agent =
        Program::start_with(piko(), &Vec::from_iter(agent.split(' ').map(str::to_owned)), &variables[..1]);
    serves(tls, "app.piko.test", &pebble.root(), BODY).await;
}
