//! Token revocation, the data directory, and in-place token renewal.

use std::path::Path;
use std::process::Output;
use std::time::{Duration, UNIX_EPOCH};

use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, agent, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use crate::piko;
use crate::tokens::{KEY, sign};
use crate::tunnels::tcp::forward;

pub(super) const SECRET: &str = "--cluster.secret=fedcba9876543210fedcba9876543210";
/// A file as the first release with `data_dir` wrote it. Never edit it.
const FORMAT_1: &str = include_str!("../fixtures/revocations-format-1.json");

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Token files and data directories. One key signs for all ports.
struct Setup(TempDir);

impl Setup {
    fn new() -> Setup {
        let setup = Setup(tempfile::tempdir().unwrap());
        setup.write("key", KEY);
        setup.write("admin", &sign(json!({})));
        setup
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path("new"), text).unwrap();
        std::fs::rename(self.path("new"), self.path(name)).unwrap();
    }

    /// Issues a token for the endpoint `web` into the file `name`.
    fn issue(&self, name: &str, subject: &str) -> String {
        let key = self.path("key");
        let out = self.path(name);
        let args = ["token", "new", "-k", &key, "-e", "web", "--subject", subject, "--out", &out];
        assert!(run(piko(), &args).status.success());
        std::fs::read_to_string(out).unwrap().trim().to_owned()
    }

    fn node(&self, join: Option<&Node>, more: &[&str]) -> Node {
        let keys = ["proxy", "upstream", "admin"].map(|port| format!("--{port}.auth.hmac-secret-key={KEY}"));
        let args: Vec<&str> = keys.iter().map(String::as_str).chain(more.iter().copied()).collect();
        let join: Vec<_> = join.iter().map(|node| node.gossip).collect();
        Node::start(piko(), &join, &args)
    }

    fn data_dir(&self, name: &str) -> String {
        format!("--data-dir={}", self.path(name))
    }

    /// Runs `piko token` against a node's admin port.
    fn token(&self, node: &Node, args: &[&str]) -> Output {
        let url = format!("--server.url=http://{}", node.admin);
        let admin = self.path("admin");
        let args: Vec<&str> = ["token"].iter().chain(args).copied().collect();
        run(piko(), &[&args[..], &[url.as_str(), "--token-file", admin.as_str()]].concat())
    }
}

async fn admin_get(node: &Node, path: &str) -> Option<String> {
    let bearer = format!("Bearer {}", sign(json!({})));
    let response = get(node.admin, path, &[("authorization", &bearer)]).await.ok()?;
    (response.status == 200).then(|| response.text())
}

pub(super) async fn ready(node: &Node) {
    eventually("the node is ready", || admin_get(node, "/ready")).await;
}

/// The status and error code of a request for `web`.
async fn request(node: &Node, token: &str) -> (u16, String) {
    let bearer = format!("Bearer {token}");
    let headers = [("x-piko-endpoint", "web"), ("authorization", bearer.as_str())];
    let response = get(node.proxy, "/", &headers).await.unwrap();
    (response.status, response.header("x-piko-error").to_owned())
}

async fn is_revoked(node: &Node, token: &str) -> bool {
    request(node, token).await == (401, "revoked_token".to_owned())
}

async fn logs(program: &Program, text: &str) {
    eventually(&format!("{text:?} is logged"), || async { program.log().contains(text).then_some(()) }).await;
}

#[tokio::test]
async fn commands_and_status_name_an_unreachable_node() {
    let setup = Setup::new();
    let first = setup.node(None, &[SECRET]);
    ready(&first).await;
    let mut second = setup.node(Some(&first), &[SECRET, "--cluster.node-id=second"]);
    ready(&second).await;
    second.program.kill();
    logs(&first.program, "node is unreachable").await;

    let output = setup.token(&first, &["revoke", "--id=stolen"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stdout).contains("on 1 of 2 nodes"), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("second did not confirm"), "{output:?}");
    let url = format!("--server.url=http://{}", first.admin);
    let token = setup.path("admin");
    for (command, code) in [(&["status", "config"][..], 1), (&["agents"], 0), (&["events"], 0)] {
        let output = run(piko(), &[command, &[&url, "--token-file", &token]].concat());
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("second"), "{command:?}: {output:?}");
    }
    assert!(admin_get(&first, "/status/endpoint?name=web").await.unwrap().contains(r#""second""#));
}

/// Nobody can dial the oldest node, so there is no detour either.
#[tokio::test]
async fn any_synchronized_node_provides_the_revocations() {
    let setup = Setup::new();
    let peer = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let advertise = format!("--cluster.peer.advertise-addr={}", peer.local_addr().unwrap());
    let first = setup.node(None, &[SECRET, &advertise]);
    ready(&first).await;
    let client = setup.issue("client", "client-1");
    assert!(setup.token(&first, &["revoke", &setup.path("client")]).status.success());
    let second = setup.node(Some(&first), &[SECRET]);
    let relay = async {
        loop {
            let (mut near, _) = peer.accept().await.unwrap();
            let mut far = TcpStream::connect(first.peer).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
        }
    };
    tokio::select! {
        () = relay => {}
        () = ready(&second) => {}
    }
    drop(peer);
    let third = setup.node(Some(&second), &[SECRET]);
    ready(&third).await;
    assert!(is_revoked(&third, &client).await);
}

#[tokio::test]
async fn revocation_reaches_every_node_and_survives_restarts() {
    let setup = Setup::new();
    let mut first = setup.node(None, &[SECRET, &setup.data_dir("first")]);
    ready(&first).await;
    let mut second = setup.node(Some(&first), &[SECRET, &setup.data_dir("second")]);
    ready(&second).await;
    let device = setup.issue("device", "device-1");
    let client = setup.issue("client", "client-1");
    let service = Service::start("one").await;
    let token_file = format!("--connect.token-file={}", setup.path("device"));
    let agent = agent(piko(), second.upstream, &format!("web/{}", service.addr), &[&token_file]);
    eventually("the first node routes", || async { (request(&first, &client).await.0 == 200).then_some(()) })
        .await;

    let output = setup.token(&first, &["revoke", &setup.path("device")]);
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("on 2 of 2 nodes"), "{output:?}");
    assert!(is_revoked(&first, &device).await && is_revoked(&second, &device).await);
    let bearer = format!("Bearer {device}");
    let response = get(second.admin, "/ready", &[("authorization", &bearer)]).await.unwrap();
    assert_eq!(response.header("x-piko-error"), "revoked_token");
    logs(&agent, "revoked token").await;
    logs(&second.program, r#""reason":"token revoked""#).await;
    assert_eq!(request(&second, &client).await.0, 502, "the tunnel is closed");

    // The second node misses this one, and learns it before it is ready.
    second.program.kill();
    setup.token(&first, &["revoke", "--subject", "client-1"]);
    second.restart();
    ready(&second).await;
    assert!(is_revoked(&second, &client).await);
    assert!(!is_revoked(&second, &setup.issue("later", "client-1")).await, "issued after the revocation");

    first.program.kill();
    second.program.kill();
    first.restart();
    ready(&first).await;
    assert!(is_revoked(&first, &device).await && is_revoked(&first, &client).await);
    let listed = setup.token(&first, &["revocations"]);
    assert!(String::from_utf8_lossy(&listed.stdout).contains("client-1"), "{listed:?}");
}

#[tokio::test]
async fn token_without_an_id_is_revoked_in_memory_with_a_warning() {
    let setup = Setup::new();
    let node = setup.node(None, &[]);
    ready(&node).await;
    let token = |n: u8| sign(json!({ "piko": { "endpoints": ["web"] }, "n": n }));
    setup.write("old", &token(1));
    let service = Service::start("one").await;
    let token_file = format!("--connect.token-file={}", setup.path("old"));
    let agent = agent(piko(), node.upstream, &format!("web/{}", service.addr), &[&token_file]);
    logs(&agent, "\"connected\"").await;

    let output = setup.token(&node, &["revoke", &setup.path("old")]);
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("has no data_dir"), "{output:?}");
    logs(&agent, "revoked token").await;
    assert!(is_revoked(&node, &token(1)).await && !is_revoked(&node, &token(2)).await);
    assert!(!setup.token(&node, &["revoke", "--id", "a", "--subject", "b"]).status.success());

    setup.write("old", &token(2));
    eventually("the agent is back", || async { (request(&node, &token(2)).await.0 == 200).then_some(()) })
        .await;
}

#[tokio::test]
async fn stored_revocations_are_read_or_the_node_does_not_start() {
    let setup = Setup::new();
    std::fs::create_dir(setup.path("data")).unwrap();
    let file = Path::new(&setup.path("data")).join("revocations.json");
    for (contents, message) in
        [(&FORMAT_1[..40], "is corrupt"), (r#"{"format":2,"data":[]}"#, "has format 2")]
    {
        std::fs::write(&file, contents).unwrap();
        let mut node = setup.node(None, &[&setup.data_dir("data")]);
        assert_eq!(node.program.ended("the node exits").await.code(), Some(78));
        assert!(node.program.log().contains(message), "{}", node.program.log());
        assert_eq!(std::fs::read_to_string(&file).unwrap(), contents);
    }
    std::fs::write(&file, FORMAT_1).unwrap();
    let node = setup.node(None, &[&setup.data_dir("data")]);
    ready(&node).await;
    assert!(is_revoked(&node, &sign(json!({ "jti": "stored-id" }))).await);
    assert!(is_revoked(&node, &sign(json!({ "sub": "stored-subject", "piko": { "tenant": "acme" } }))).await);
    assert!(!is_revoked(&node, &sign(json!({ "sub": "stored-subject" }))).await, "another tenant");
}

async fn echoes(stream: &mut TcpStream) -> bool {
    stream.write_all(b"?").await.is_ok() && stream.read_u8().await.is_ok_and(|byte| byte == b'?')
}

#[tokio::test]
async fn revocation_closes_the_connections_of_a_client_on_every_node() {
    let setup = Setup::new();
    let service = Service::start("one").await;
    let near = setup.node(None, &[SECRET]);
    let far = setup.node(Some(&near), &[SECRET]);
    ready(&near).await;
    ready(&far).await;
    setup.issue("agent", "device");
    let token_file = format!("--connect.token-file={}", setup.path("agent"));
    let _agent = agent(piko(), near.upstream, &format!("web/{}", service.addr), &[&token_file]);
    let token = |n: u8| sign(json!({ "piko": { "endpoints": ["web"] }, "n": n }));
    eventually("the agent is reachable", || async {
        (request(&far, &token(1)).await.0 == 200).then_some(())
    })
    .await;
    let hold = async |node: &Node, token: String| {
        let mut stream = TcpStream::connect(node.proxy).await.unwrap();
        let head = format!("GET /hold HTTP/1.1\r\nhost: web.test\r\nauthorization: Bearer {token}\r\n\r\n");
        let served = service.served();
        stream.write_all(head.as_bytes()).await.unwrap();
        eventually("the request arrives", || async { (service.served() > served).then_some(()) }).await;
        stream
    };
    let revoked = [hold(&near, token(1)).await, hold(&far, token(1)).await];
    let other = hold(&far, token(2)).await;
    setup.write("client", &token(1));
    let output = setup.token(&near, &["revoke", &setup.path("client")]);
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("0 tunnels and 2 client"), "{output:?}");
    for mut stream in revoked {
        assert!(
            crate::plugins::probe::read_until(&mut stream, "\r\n\r\n").await.starts_with("HTTP/1.1 401 ")
        );
    }
    assert_eq!(other.try_read(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn a_token_file_that_stays_missing_or_empty_causes_a_warning() {
    let setup = Setup::new();
    let node = Node::start(piko(), &[], &[&format!("--upstream.auth.hmac-secret-key={KEY}")]);
    ready(&node).await;
    let url = format!("http://{}", node.upstream);
    let token_file = setup.path("agent");
    let args = ["agent", "tcp", "db", "1", "--connect.url", &url, "--connect.token-file", &token_file];
    let token = || sign(json!({ "exp": now() + 3600, "piko": { "endpoints": ["db"] } }));
    for is_removed in [true, false] {
        setup.write("agent", &token());
        let agent = Program::start(piko(), &args.map(str::to_owned));
        // A renewal shows that the tunnel has read the file.
        eventually("the token is renewed", || async {
            setup.write("agent", &token());
            agent.log().contains("token renewed").then_some(())
        })
        .await;
        if is_removed {
            std::fs::remove_file(&token_file).unwrap();
        } else {
            setup.write("agent", "");
        }
        logs(&agent, "cannot renew the token").await;
    }
}

#[tokio::test]
async fn tcp_connection_outlives_a_renewed_token() {
    let setup = Setup::new();
    let keys = ["upstream", "admin"].map(|port| format!("--{port}.auth.hmac-secret-key={KEY}"));
    let node = Node::start(piko(), &[], &[&keys[0], &keys[1]]);
    ready(&node).await;
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = service.local_addr().unwrap().to_string();
    let _echo = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Ok((mut stream, _)) = service.accept().await {
            tokio::spawn(async move {
                let (mut reader, mut writer) = stream.split();
                let _ = tokio::io::copy(&mut reader, &mut writer).await;
            });
        }
    }));
    let (port, _forward) = forward(node.proxy, "db", &[]).await;
    let write_token = |id: &str, endpoint: &str, expires: u64| {
        setup
            .write("agent", &sign(json!({ "jti": id, "exp": expires, "piko": { "endpoints": [endpoint] } })));
    };
    let first_expiry = now() + 8;
    write_token("first", "db", first_expiry);
    let url = format!("http://{}", node.upstream);
    let token_file = setup.path("agent");
    let args = ["agent", "tcp", "db", &addr, "--connect.url", &url, "--connect.token-file", &token_file];
    let agent = Program::start(piko(), &args.map(str::to_owned));
    let mut stream = eventually("the endpoint accepts connections", || async {
        let mut stream = TcpStream::connect(port).await.ok()?;
        echoes(&mut stream).await.then_some(stream)
    })
    .await;

    write_token("second", "db", now() + 3600);
    logs(&agent, "token renewed").await;
    write_token("third", "other", now() + 3600);
    logs(&agent, "endpoint_not_permitted").await;
    setup.write("agent", "not a token\nbut two lines");
    logs(&agent, "cannot renew the token").await;
    assert!(setup.token(&node, &["revoke", "--id", "first"]).status.success());
    tokio::time::sleep(Duration::from_secs((first_expiry + 1).saturating_sub(now()))).await;
    assert!(within("the echo", echoes(&mut stream)).await, "the first token no longer matters");

    assert!(setup.token(&node, &["revoke", "--id", "second"]).status.success());
    let end = within("the connection closes", stream.read_u8()).await;
    assert!(end.is_err(), "{end:?}");
}

#[tokio::test]
async fn token_as_an_argument_is_rejected_and_not_printed() {
    let setup = Setup::new();
    let node = setup.node(None, &[]);
    ready(&node).await;
    let token = sign(json!({ "sub": "device-1" }));
    let token = token.as_str();
    for args in [&["revoke", token][..], &["revoke", "--id", token], &["revoke", "--subject", token]] {
        let output = setup.token(&node, args);
        assert!(!output.status.success() && !format!("{output:?}").contains(token), "{output:?}");
    }
    assert!(!node.program.log().contains(token));
}

#[tokio::test]
async fn a_tenant_is_blocked_until_lifted_and_the_command_reports_what_it_closed() {
    let setup = Setup::new();
    let service = Service::start("one").await;
    let mut near = setup.node(None, &[SECRET, &setup.data_dir("near")]);
    let mut far = setup.node(Some(&near), &[SECRET]);
    ready(&near).await;
    ready(&far).await;
    let issue = |tenant: &str| {
        sign(json!({ "sub": "hq", "iat": now(), "piko": { "endpoints": ["web"], "tenant": tenant } }))
    };
    let revoke = |node: &Node, args: &[&str]| {
        String::from_utf8(setup.token(node, &[&["revoke"], args].concat()).stdout).unwrap()
    };
    let old = issue("acme");
    let other = issue("globex");
    let _agent = agent(piko(), far.upstream, &format!("web/{}", service.addr), &["--connect.token", &old]);
    eventually("the agent is reachable", || async { (request(&near, &old).await.0 == 200).then_some(()) })
        .await;

    let output = revoke(&near, &["--subject=hq"]);
    for part in ["of the default tenant", "closed nothing", "--tenant", "new tokens are still accepted"] {
        assert!(output.contains(part), "{output}");
    }
    assert!(!setup.token(&near, &["revoke", "--subject=hq", "--lift"]).status.success());
    let output = revoke(&near, &["--tenant=acme", "--block"]);
    assert!(output.contains("revoked tenant acme on 2 of 2 nodes\nclosed 1 tunnel "), "{output}");
    assert!(is_revoked(&far, &issue("acme")).await && !is_revoked(&far, &other).await);

    far.program.kill();
    near.program.kill();
    near.restart();
    ready(&near).await;
    assert!(is_revoked(&near, &issue("acme")).await);
    revoke(&near, &["--tenant=acme", "--lift"]);
    assert!(is_revoked(&near, &old).await && !is_revoked(&near, &issue("acme")).await);
    revoke(&near, &["--tenant=acme", "--subject=hq", "--block"]);
    assert!(is_revoked(&near, &issue("acme")).await);
}
