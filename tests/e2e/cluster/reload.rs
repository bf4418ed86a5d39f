//! Configuration reload: the keys that apply at runtime, and the reporting of those that need a restart.

use std::path::Path;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper_util::rt::TokioIo;
use piko_test_support::client::get;
use piko_test_support::program::{Node, agent, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

#[tokio::test]
async fn reload_applies_the_log_level_and_lists_restart_keys() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.yaml");
    let write = |text: &str| std::fs::write(&file, text).unwrap();
    write("log: {level: info}\ngrace_period: 10s\n");
    let node = Node::start(piko(), &[], &["--config.path", file.to_str().unwrap()]);
    node.ready().await;
    let wait_for_log = |message: &'static str| {
        let log = || node.program.log();
        eventually(message, move || {
            let found = log().contains(message).then_some(());
            async move { found }
        })
    };
    write("log: {level: debug}\ngrace_period: 11s\ncluster: {secret: 0123456789abcdef0123456789abcdef}\n");
    node.program.signal("HUP");
    wait_for_log("these keys have changed since the start and need a restart").await;
    assert!(
        node.program.log().contains("\"keys\":\"cluster.secret, grace_period\""),
        "{}",
        node.program.log()
    );
    assert!(!node.program.log().contains("0123456789abcdef"));
    // A malformed agent handshake is only logged at debug level.
    let nonsense = piko_test_support::client::raw(node.upstream, b"nonsense\r\n\r\n").await;
    drop(nonsense);
    wait_for_log("\"level\":\"DEBUG\"").await;
    write("log: {level: loud}\n");
    node.program.signal("HUP");
    wait_for_log("configuration refused, nothing changed").await;
    // A full disk can leave an empty file. Applying the defaults would disable authentication on every port.
    write("");
    node.program.signal("HUP");
    wait_for_log("the configuration file is now empty").await;
}

/// A JavaScript plugin takes half a minute to compile, which must not delay SIGTERM. A FIFO without a writer simulates
/// it.
#[tokio::test]
async fn node_shuts_down_while_a_reload_compiles() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.yaml");
    let slow = dir.path().join("slow.wasm");
    assert!(run(Path::new("mkfifo"), &[slow.to_str().unwrap()]).status.success());
    std::fs::write(&file, "").unwrap();
    let mut node = Node::start(piko(), &[], &["--config.path", file.to_str().unwrap()]);
    node.ready().await;
    std::fs::write(&file, format!("plugins: [{{name: slow, path: {}}}]\n", slow.display())).unwrap();
    node.program.signal("HUP");
    eventually("the reload waits for the plugin", || async {
        node.program.log().contains("compiling plugin").then_some(())
    })
    .await;
    node.program.signal("TERM");
    assert!(node.program.ended("the node").await.success());
}

/// Changes apply from the next request, even on open connections, and no tunnel is closed.
#[tokio::test]
async fn reload_applies_keys_domains_and_timeouts_atomically() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.yaml");
    let write = |text: &str| std::fs::write(&file, text).unwrap();
    write("proxy: {domains: [one.example]}\n");
    let node = Node::start(piko(), &[], &["--config.path", file.to_str().unwrap()]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("shop/{}", service.addr), &[]);
    node.routes("shop", 200).await;

    let stream = tokio::net::TcpStream::connect(node.proxy).await.unwrap();
    let (mut kept, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let mut status_of = async |host: &str, path: &str| {
        let request = http::Request::get(path).header("host", host).body(Empty::<Bytes>::new()).unwrap();
        let exchange = async {
            let response = kept.send_request(request).await.unwrap();
            let status = response.status().as_u16();
            response.into_body().collect().await.unwrap();
            kept.ready().await.unwrap();
            status
        };
        within("a response on the open connection", exchange).await
    };
    let reloaded = async |times: usize| {
        let count = || node.program.log().matches("\"message\":\"reloaded\"").count();
        eventually("the reload is applied", || async { (count() == times).then_some(()) }).await;
    };
    assert_eq!(
        (status_of("shop.one.example", "/").await, status_of("shop.two.example", "/").await),
        (200, 400)
    );

    write("proxy: {domains: [two.example], timeout: 300ms}\n");
    node.program.signal("HUP");
    reloaded(1).await;
    assert_eq!(
        (status_of("shop.one.example", "/").await, status_of("shop.two.example", "/").await),
        (400, 200)
    );
    assert_eq!(status_of("shop.two.example", "/hold").await, 504);

    write("proxy: {domains: [two.example], auth: {hmac_secret_key: 0123456789abcdef0123456789abcdef}}\n");
    node.program.signal("HUP");
    reloaded(2).await;
    assert_eq!(status_of("shop.two.example", "/").await, 401);

    write("proxy: {domains: [two.example]}\nplugins: [{name: none, path: none.wasm}]\n");
    node.program.signal("HUP");
    eventually("the reload is refused", || async {
        node.program.log().contains("configuration refused, nothing changed").then_some(())
    })
    .await;
    assert_eq!(status_of("shop.two.example", "/").await, 401, "the previous keys still apply");
    assert!(!node.program.log().contains("need a restart"), "{}", node.program.log());

    // A file truncated halfway, as by a full disk.
    write("proxy: {domains: [two.example]}\n");
    node.program.signal("HUP");
    eventually("the truncated file is refused", || async {
        node.program.log().contains("proxy.auth no longer has a key").then_some(())
    })
    .await;
    assert_eq!(status_of("shop.two.example", "/").await, 401);
    assert_eq!(node.program.log().matches("agent connected").count(), 1);
}

/// An admin port without authentication accepts no commands.
#[tokio::test]
async fn reload_via_the_admin_port_needs_a_token() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.yaml");
    let write = |text: &str| std::fs::write(&file, text).unwrap();
    let config = file.to_str().unwrap();
    write("proxy: {domains: [one.example]}\n");
    let open = Node::start(piko(), &[], &["--config.path", config]);
    open.ready().await;
    let reload = |node: &Node, token: Option<&str>| {
        let url = format!("http://{}", node.admin);
        let mut args = vec!["reload", "--server.url", &url];
        args.extend(token.iter().flat_map(|token| ["--token-file", token]));
        let output = run(piko(), &args);
        let printed = [&output.stdout[..], &output.stderr[..]].concat();
        (output.status.code(), String::from_utf8_lossy(&printed).into_owned())
    };
    let (code, printed) = reload(&open, None);
    assert!(code == Some(77) && printed.contains("set admin.auth"), "{code:?} {printed}");

    let key = "0123456789abcdef0123456789abcdef";
    let flag = format!("--admin.auth.hmac-secret-key={key}");
    let node = Node::start(piko(), &[], &["--config.path", config, &flag]);
    let key_file = dir.path().join("key");
    let token = dir.path().join("token");
    std::fs::write(&key_file, key).unwrap();
    let key_file = key_file.to_str().unwrap();
    let token = token.to_str().unwrap();
    let made = run(piko(), &["token", "new", "--admin", "--key-file", key_file, "--out", token]);
    assert!(made.status.success(), "{made:?}");
    eventually("the node responds", || async { get(node.proxy, "/", &[]).await.ok() }).await;
    assert_eq!(reload(&node, None).0, Some(77));
    let proxy = node.proxy;
    let shop = [("host", "shop.two.example")];
    let code_of = async || get(proxy, "/", &shop).await.unwrap().header("x-piko-error").to_owned();
    assert_eq!(code_of().await, "missing_endpoint");
    write("proxy: {domains: [two.example]}\ngrace_period: 9s\n");
    let (code, printed) = reload(&node, Some(token));
    assert!(
        code == Some(0) && printed == "reloaded; these keys need a restart: grace_period\n",
        "{code:?} {printed}"
    );
    assert_eq!(code_of().await, "endpoint_unknown");
    write("proxy: {timeout: soon}\n");
    let (code, printed) = reload(&node, Some(token));
    assert!(
        code == Some(1) && printed.contains("422") && printed.contains("server.yaml:1:18: proxy.timeout"),
        "{code:?} {printed}"
    );
    assert_eq!(code_of().await, "endpoint_unknown", "nothing has changed");
}

/// A node that is still waiting for its keys must accept a reload.
#[tokio::test]
async fn reload_fixes_a_wrong_jwks_endpoint() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.yaml");
    let key = "0123456789abcdef0123456789abcdef";
    let key_file = dir.path().join("key");
    let token = dir.path().join("token");
    std::fs::write(&key_file, key).unwrap();
    let key_file = key_file.to_str().unwrap();
    let token = token.to_str().unwrap();
    let made = run(piko(), &["token", "new", "--admin", "--key-file", key_file, "--out", token]);
    assert!(made.status.success(), "{made:?}");
    let write = |auth: &str| {
        let all = format!("proxy: {{auth: {auth}}}\nadmin: {{auth: {{hmac_secret_key: {key}}}}}\n");
        std::fs::write(&file, all).unwrap();
    };
    write("{jwks: {endpoint: 'file:///no/such/keys.json'}}");
    let node = Node::start(piko(), &[], &["--config.path", file.to_str().unwrap()]);
    eventually("the node has started", || async {
        node.program.log().contains("running alone").then_some(())
    })
    .await;
    let bearer = format!("Bearer {}", std::fs::read_to_string(token).unwrap().trim());
    let ready = async || Some(get(node.admin, "/ready", &[("authorization", &bearer)]).await.ok()?.status);
    assert_eq!(ready().await, Some(503));
    write(&format!("{{hmac_secret_key: {key}}}"));
    let url = format!("http://{}", node.admin);
    let done = run(piko(), &["reload", "--server.url", &url, "--token-file", token]);
    assert!(done.status.success(), "{done:?}");
    eventually("the node is ready", || async { (ready().await == Some(200)).then_some(()) }).await;
}

/// A leaked key must not stay valid until the cache expires, up to an hour later.
#[tokio::test]
async fn reload_revokes_a_withdrawn_key() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name).display().to_string();
    for key in ["old", "new"] {
        assert!(run(piko(), &["token", "key", &at(key), "-a", "ES256"]).status.success());
    }
    let made = run(piko(), &["token", "new", "--key-file", &at("old"), "--endpoints", "a"]);
    let bearer = format!("Bearer {}", String::from_utf8(made.stdout).unwrap().trim());
    std::fs::copy(at("old.jwks.json"), at("set.json")).unwrap();
    let source = format!("--proxy.auth.jwks.endpoint=file://{}", at("set.json"));
    let node = Node::start(piko(), &[], &[&source]);
    node.ready().await;
    let status = async || {
        get(node.proxy, "/", &[("x-piko-endpoint", "a"), ("authorization", &bearer)]).await.unwrap().status
    };
    assert_eq!(status().await, 502, "the token is valid, and there is no upstream");
    std::fs::copy(at("new.jwks.json"), at("set.json")).unwrap();
    node.program.signal("HUP");
    eventually("the key is refused", || async { (status().await == 401).then_some(()) }).await;
}

/// SIGHUP must not kill the process while it is still parsing its arguments and configuration.
#[tokio::test]
async fn sighup_during_startup_does_not_kill_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("server.yaml");
    let made = std::process::Command::new("mkfifo").arg(&pipe).status().unwrap();
    assert!(made.success());
    let node = Node::start(piko(), &[], &["--config.path", pipe.to_str().unwrap()]);
    // Blocks until the node opens the FIFO. The node then keeps reading until it is closed.
    let reading = std::fs::File::options().write(true).open(&pipe).unwrap();
    node.program.signal("HUP");
    drop(reading);
    // The node reads the file more than once. This thread ends with the test process.
    std::thread::spawn(move || while std::fs::write(&pipe, "").is_ok() {});
    node.ready().await;
}
