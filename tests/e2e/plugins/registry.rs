//! Plugins from OCI registries and web servers, against Debian's `docker-registry`.

use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, run};
use piko_test_support::{eventually, free_addr, installed, require, within};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use crate::certificates::tls::Files;
use crate::piko;
use crate::plugins::hooks::component;

const LOGIN: [(&str, &str); 2] = [("PIKO_REGISTRY_USERNAME", "anna"), ("PIKO_REGISTRY_PASSWORD", "hunter2")];
/// `LOGIN` in base64.
const BASIC: &str = "YW5uYTpodW50ZXIy";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

fn wasm() -> Vec<u8> {
    std::fs::read(component("maintenance")).unwrap()
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

struct Registry {
    addr: SocketAddr,
    program: Program,
    _dir: TempDir,
}

impl Registry {
    async fn start(configure: impl FnOnce(&mut Value)) -> Registry {
        let addr = free_addr();
        let dir = tempfile::tempdir().unwrap();
        let mut config = json!({
            "version": "0.1",
            "storage": { "filesystem": { "rootdirectory": dir.path().join("data") } },
            "http": { "addr": addr.to_string() },
        });
        configure(&mut config);
        let file = dir.path().join("config.yml");
        std::fs::write(&file, config.to_string()).unwrap();
        let args = ["serve".to_owned(), file.display().to_string()];
        let program = Program::start(&installed("docker-registry"), &args);
        eventually("the registry listens", || async move { TcpStream::connect(addr).await.ok() }).await;
        Registry { addr, program, _dir: dir }
    }

    fn reference(&self) -> String {
        format!("oci://{}/team/page:1", self.addr)
    }
}

/// A working directory with `plugin.wasm`, which is also the Docker configuration directory.
struct User(TempDir);

impl User {
    fn new() -> User {
        let user = User(tempfile::tempdir().unwrap());
        user.write("plugin.wasm", wasm());
        user
    }

    fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.0.path().join(file), content).unwrap();
    }

    fn read(&self, file: &str) -> Vec<u8> {
        std::fs::read(self.0.path().join(file)).unwrap()
    }

    /// Runs `piko plugin`. Returns stdout on success and stderr on failure.
    async fn plugin(&self, args: &[&str], variables: &[(&str, &str)]) -> Result<String, String> {
        let mut command = tokio::process::Command::new(piko());
        command.arg("plugin").args(args).current_dir(self.0.path()).kill_on_drop(true);
        command.env_remove(LOGIN[0].0).env_remove(LOGIN[1].0).envs(variables.iter().copied());
        command.env("DOCKER_CONFIG", self.0.path()).env("XDG_CACHE_HOME", self.0.path());
        let output = within("the command exits", command.output()).await.unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    async fn fails(&self, args: &[&str], variables: &[(&str, &str)], expected: &str) {
        let error = self.plugin(args, variables).await.unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter"), "{args:?}: {error}");
    }

    /// Starts a node with one plugin and a cache in this directory.
    fn node(&self, path: &str, sha256: Option<&str>, variables: &[(&str, String)]) -> Node {
        let mut plugin = json!({ "name": "page", "path": path, "config": "back at noon" });
        if let Some(sha256) = sha256 {
            plugin["sha256"] = json!(sha256);
        }
        let config = json!({ "plugins": [plugin], "plugin_cache_dir": self.0.path().join("cache") });
        self.write("piko.yaml", config.to_string());
        let flag = format!("--config.path={}", self.0.path().join("piko.yaml").display());
        Node::start_with(piko(), &[], &[flag.as_str()], variables)
    }
}

async fn runs_the_plugin(node: &Node) {
    node.ready().await;
    let response = get(node.proxy, "/", &[("x-piko-endpoint", "a")]).await.unwrap();
    assert_eq!((response.status, response.text().as_str()), (503, "back at noon"));
}

async fn refuses_to_start(mut node: Node, expected: &[&str]) {
    assert!(!node.program.ended("the node exits").await.success());
    let log = node.program.log();
    assert!(expected.iter().all(|part| log.contains(*part)), "{log}");
}

#[tokio::test]
async fn a_pushed_plugin_is_a_wasm_artifact_and_can_be_pulled() {
    require!("docker-registry");
    let registry = Registry::start(|_| {}).await;
    let user = User::new();
    let digest = sha256(&wasm());
    let reference = registry.reference();
    for _ in 0..2 {
        let printed = user.plugin(&["push", "plugin.wasm", &reference], &[]).await.unwrap();
        assert_eq!(printed, format!("path: {reference}\nsha256: {digest}\n"));
    }
    let stored = get(registry.addr, "/v2/team/page/manifests/1", &[("accept", MANIFEST)]).await.unwrap();
    let manifest: Value = serde_json::from_slice(&stored.body).unwrap();
    assert_eq!(manifest["config"]["mediaType"], "application/vnd.wasm.config.v0+json");
    assert_eq!(manifest["layers"][0]["mediaType"], "application/wasm");

    let config = format!("/v2/team/page/blobs/{}", manifest["config"]["digest"].as_str().unwrap());
    assert!(get(registry.addr, &config, &[]).await.unwrap().text().contains(r#""created":"1970-"#));

    let by_digest = format!("oci://{}/team/page@sha256:{}", registry.addr, sha256(&stored.body));
    for source in [reference.as_str(), by_digest.as_str()] {
        let printed = user.plugin(&["pull", source], &[]).await.unwrap();
        assert_eq!(printed, format!("file: page.wasm\nsha256: {digest}\n"));
        assert_eq!(user.read("page.wasm"), wasm());
    }
    user.write("page.wasm", "mine");
    user.fails(&["pull", &reference], &[], "exists with different content").await;
    assert_eq!(user.read("page.wasm"), b"mine");
    user.fails(&["push", "page.wasm", &reference], &[], "is not a WebAssembly component").await;
    user.plugin(&["pull", &reference, "-o", "page.wasm", "--sha256", &digest], &[]).await.unwrap();
    assert_eq!(user.read("page.wasm"), wasm());

    user.fails(&["pull", &format!("{reference}0")], &[], "is not in the registry").await;
    user.fails(&["pull", &reference, "--sha256", "../a"], &[], "64 hexadecimal digits").await;
    user.fails(&["push", "plugin.wasm", &by_digest], &[], "cannot be pushed to").await;
    let with_password = format!("oci://anna:hunter2@{}/a", registry.addr);
    user.fails(&["pull", &with_password], &[], "credentials belong in").await;
}

#[tokio::test]
async fn a_node_ignores_a_moved_tag_and_restarts_while_the_registry_is_down() {
    require!("docker-registry");
    let mut registry = Registry::start(|_| {}).await;
    let user = User::new();
    let digest = sha256(&wasm());
    let reference = registry.reference();
    // An empty custom section named `x` changes the digest.
    user.write("next.wasm", [wasm(), vec![0, 2, 1, b'x']].concat());
    for file in ["plugin.wasm", "next.wasm"] {
        user.plugin(&["push", file, &reference], &[]).await.unwrap();
    }
    let mut node = user.node(&reference, Some(&digest), &[]);
    runs_the_plugin(&node).await;
    let cached = format!("cache/downloads/{digest}.wasm");
    assert_eq!(user.read(&cached), wasm());

    node.program.kill();
    user.write(&cached, "corrupt");
    node.restart();
    runs_the_plugin(&node).await;
    assert_eq!(user.read(&cached), wasm());

    registry.program.kill();
    node.program.kill();
    node.restart();
    runs_the_plugin(&node).await;

    let without_cache = User::new();
    let mut node = without_cache.node(&reference, Some(&digest), &[]);
    assert_eq!(node.program.ended("the node exits").await.code(), Some(1));
    assert!(node.program.log().contains("Connection refused"));
}

#[tokio::test]
async fn a_node_refuses_a_wrong_or_missing_digest() {
    require!("docker-registry");
    let registry = Registry::start(|_| {}).await;
    let user = User::new();
    let reference = registry.reference();
    let wrong = sha256(b"other");
    user.plugin(&["push", "plugin.wasm", &reference], &[]).await.unwrap();
    let mismatch = format!("has sha256 {}, but {wrong} is expected", sha256(&wasm()));
    refuses_to_start(user.node(&reference, Some(&wrong), &[]), &[mismatch.as_str()]).await;
    let required = ["plugins[0].sha256", "is required for https:// and oci:// sources"];
    refuses_to_start(user.node(&reference, None, &[]), &required).await;
}

#[tokio::test]
async fn a_private_registry_needs_credentials() {
    require!("docker-registry", "htpasswd");
    let user = User::new();
    user.write("htpasswd", run(&installed("htpasswd"), &["-Bbn", "anna", "hunter2"]).stdout);
    let auth = json!({ "htpasswd": { "realm": "test", "path": user.0.path().join("htpasswd") } });
    let registry = Registry::start(|config| config["auth"] = auth).await;
    let reference = registry.reference();
    let push = ["push", "plugin.wasm", reference.as_str()];
    let pull = ["pull", reference.as_str()];
    user.fails(&push, &[], "needs credentials").await;
    user.fails(&push, &[LOGIN[1]], "only one is set").await;
    user.fails(&push, &[LOGIN[0], (LOGIN[1].0, "hunter3")], "is denied with the credentials from PIKO_")
        .await;
    user.plugin(&push, &LOGIN).await.unwrap();

    user.fails(&pull, &[], "needs credentials").await;
    user.write("config.json", "hunter2");
    user.fails(&pull, &[], "config.json, which cannot be read").await;
    let host = registry.addr.to_string();
    user.write("config.json", json!({ "auths": { host: { "auth": BASIC } } }).to_string());
    user.plugin(&pull, &[]).await.unwrap();
    assert_eq!(user.read("page.wasm"), wasm());

    let login = r#"{"Username":"anna","Secret":"hunter2"}"#;
    let script = format!("#!/bin/sh\n[ \"$1 $(cat)\" = 'get {}' ] && echo '{login}'", registry.addr);
    user.write("docker-credential-test", script);
    let helper = user.0.path().join("docker-credential-test");
    std::fs::set_permissions(helper, Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:/usr/bin:/bin", user.0.path().display());
    for config in [
        json!({ "credsStore": "test" }),
        json!({ "credsStore": "absent", "credHelpers": { registry.addr.to_string(): "test" } }),
        json!({ "credsStore": "absent", "auths": { registry.addr.to_string(): { "auth": BASIC } } }),
    ] {
        user.write("config.json", config.to_string());
        user.plugin(&pull, &[("PATH", &path)]).await.unwrap();
    }

    let variables = LOGIN.map(|(name, value)| (name, value.to_owned()));
    let node = user.node(&reference, Some(&sha256(&wasm())), &variables);
    runs_the_plugin(&node).await;
    assert!(!node.program.log().contains("hunter2"));
}

#[tokio::test]
async fn an_https_source_with_a_private_ca_needs_ssl_cert_file() {
    require!("docker-registry");
    let files = Files::make();
    let user = User::new();
    let digest = sha256(&wasm());
    let tls = json!({ "certificate": files.path("cert"), "key": files.path("key") });
    let registry = Registry::start(|config| config["http"]["tls"] = tls).await;
    let ca = files.path("ca").display().to_string();
    let trust = [("SSL_CERT_FILE", ca.as_str())];
    user.plugin(&["push", "plugin.wasm", &registry.reference()], &trust).await.unwrap();

    // The registry doubles as a web server.
    let url = format!("https://{}/v2/team/page/blobs/sha256:{digest}?signature=hunter2", registry.addr);
    user.fails(&["pull", &url], &[], "name its certificate in SSL_CERT_FILE").await;
    user.fails(&["pull", &url, "--sha256", &sha256(b"other")], &trust, &format!("has sha256 {digest}")).await;
    user.fails(&["pull", &url.replace("team", "none")], &trust, "404 Not Found").await;
    user.fails(&["pull", &format!("https://{}/v2/", registry.addr)], &trust, "is not a WebAssembly").await;
    let node = user.node(&url, Some(&digest), &[("SSL_CERT_FILE", ca.clone())]);
    runs_the_plugin(&node).await;
    assert!(!node.program.log().contains("hunter2"));
}

#[tokio::test]
async fn a_failed_background_download_is_retried() {
    let attempts = AtomicUsize::new(0);
    let source = Mock::start(move |_| match attempts.fetch_add(1, Relaxed) {
        0 => ("404 Not Found".into(), Vec::new()),
        _ => ("200 OK".into(), wasm()),
    })
    .await;
    let user = User::new();
    let path = format!("http://{}/page.wasm", source.addr);
    let plugin = json!({
        "name": "page", "path": path, "sha256": sha256(&wasm()), "config": "back at noon", "wait_until_loaded": false,
    });
    let config = json!({ "plugins": [plugin], "plugin_cache_dir": user.0.path().join("cache") });
    user.write("piko.yaml", config.to_string());
    let flag = format!("--config.path={}", user.0.path().join("piko.yaml").display());
    let node = Node::start(piko(), &[], &[&flag]);
    eventually("the plugin responds", || async {
        let response = get(node.proxy, "/", &[("x-piko-endpoint", "a")]).await.ok()?;
        (response.text() == "back at noon").then_some(())
    })
    .await;
    assert_eq!(source.heads.lock().len(), 2);
}

/// An HTTP server that records request heads. `respond` maps a head to the status with further headers, and the body.
struct Mock {
    addr: SocketAddr,
    heads: Arc<Mutex<Vec<String>>>,
    _task: AbortOnDropHandle<()>,
}

impl Mock {
    async fn start(respond: impl Fn(&str) -> (String, Vec<u8>) + Send + 'static) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let heads = Arc::<Mutex<Vec<String>>>::default();
        let recorded = heads.clone();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let mut head = String::new();
                while stream.read_line(&mut head).await.is_ok_and(|read| read > 2) {}
                let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
                let mut upload = vec![0_u8; length.map_or(0, |length| length.parse::<usize>().unwrap())];
                stream.read_exact(&mut upload).await.unwrap();
                let (status, body) = respond(&head);
                recorded.lock().push(head);
                let response = format!(
                    "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
                    body.len()
                );
                let _ = stream.write_all(&[response.into_bytes(), body].concat()).await;
            }
        });
        Mock { addr, heads, _task: AbortOnDropHandle::new(task) }
    }

    fn heads(&self) -> Vec<String> {
        self.heads.lock().clone()
    }
}

/// A registry that requires a token from `realm` and keeps its blobs at `store`.
async fn token_registry(realm: String, store: SocketAddr) -> Mock {
    Mock::start(move |head: &str| {
        let status = match head.split(' ').next().unwrap() {
            _ if !head.contains("authorization: Bearer t0ken\r\n") => {
                format!("401 Unauthorized\r\nwww-authenticate: Bearer realm=\"{realm}\",service=\"mock\"")
            }
            // As ECR Public does.
            "HEAD" => "403 Forbidden".to_owned(),
            "POST" => format!("202 Accepted\r\nlocation: http://{store}/upload?id=1"),
            "PUT" => "201 Created".to_owned(),
            _ => format!("307 Temporary Redirect\r\nlocation: http://{store}/blob"),
        };
        (status, Vec::new())
    })
    .await
}

#[tokio::test]
async fn a_bearer_token_is_sent_only_to_the_registry() {
    let user = User::new();
    let digest = sha256(&wasm());
    let issuer = Mock::start(|_: &str| ("200 OK".to_owned(), br#"{"token":"t0ken"}"#.to_vec())).await;
    let store = Mock::start(|_: &str| ("200 OK".to_owned(), wasm())).await;
    let registry = token_registry(format!("http://{}/token", issuer.addr), store.addr).await;
    let reference = format!("oci://{}/page", registry.addr);
    user.plugin(&["push", "plugin.wasm", &reference], &LOGIN).await.unwrap();
    user.plugin(&["pull", &reference, "--sha256", &digest], &[]).await.unwrap();
    assert_eq!(user.read("page.wasm"), wasm());

    let [push, pull] = <[String; 2]>::try_from(issuer.heads()).unwrap();
    assert!(push.starts_with("GET /token?service=mock&scope=repository%3Apage%3Apull%2Cpush "), "{push}");
    assert!(push.contains(&format!("authorization: Basic {BASIC}\r\n")), "{push}");
    assert!(pull.contains("%3Apull ") && !pull.contains("authorization"), "{pull}");
    let stored = store.heads();
    assert!(stored[0].starts_with(&format!("PUT /upload?id=1&digest=sha256%3A{digest} ")), "{stored:?}");
    assert!(stored.len() == 3 && !stored.concat().contains("authorization"), "{stored:?}");

    let other = sha256(b"other");
    user.fails(&["pull", &reference, "--sha256", &other], &[], "a blob that does not match its digest").await;
    let insecure = token_registry(format!("ftp://{}/token", issuer.addr), store.addr).await;
    user.fails(&["pull", &format!("oci://{}/page", insecure.addr)], &LOGIN, "not an https:// URL").await;
}

#[tokio::test]
async fn a_transient_status_is_retried() {
    let attempts = AtomicUsize::new(0);
    let source = Mock::start(move |_| match attempts.fetch_add(1, Relaxed) {
        0 => ("429 Too Many Requests\r\nretry-after: 0".into(), Vec::new()),
        1 => ("503 Service Unavailable\r\nretry-after: 0".into(), Vec::new()),
        2 => ("200 OK".into(), wasm()),
        _ => ("429 Too Many Requests\r\nretry-after: 3600".into(), Vec::new()),
    })
    .await;
    let user = User::new();
    let url = format!("http://{}/page.wasm", source.addr);
    user.plugin(&["pull", &url], &[]).await.unwrap();
    user.fails(&["pull", &url], &[], "429 Too Many Requests").await;
    assert_eq!(source.heads().len(), 4);
}

#[tokio::test]
async fn a_challenge_after_an_open_ping_counts_only_from_the_registry() {
    let user = User::new();
    let digest = sha256(&wasm());
    // The issuer does not know the user, but the repository is public.
    let issuer = Mock::start(|head: &str| match head.contains("authorization") {
        true => ("401 Unauthorized".to_owned(), Vec::new()),
        false => ("200 OK".to_owned(), br#"{"token":"t0ken"}"#.to_vec()),
    })
    .await;
    let challenge = format!("401 Unauthorized\r\nwww-authenticate: Bearer realm=\"http://{}\"", issuer.addr);
    let foreign = challenge.clone();
    let store = Mock::start(move |_| (foreign.clone(), Vec::new())).await;
    let redirect = format!("307 Temporary Redirect\r\nlocation: http://{}/", store.addr);
    let registry = Mock::start(move |head: &str| match head {
        _ if head.starts_with("GET /v2/ ") => ("200 OK".to_owned(), Vec::new()),
        _ if head.starts_with("GET /v2/moved/") => (redirect.clone(), Vec::new()),
        _ if head.contains("Bearer t0ken") => ("200 OK".to_owned(), wasm()),
        _ => (challenge.clone(), Vec::new()),
    })
    .await;
    let [moved, page] = ["moved", "page"].map(|name| format!("oci://{}/{name}", registry.addr));
    user.fails(&["pull", &moved, "--sha256", &digest], &LOGIN, "needs credentials").await;
    assert!(issuer.heads().is_empty());
    user.plugin(&["pull", &page, "--sha256", &digest], &LOGIN).await.unwrap();
    assert!(issuer.heads()[0].contains(BASIC));
}
