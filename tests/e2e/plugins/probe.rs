//! Fixtures for the `probe` plugin, which runs the scripts in a request's headers. See `plugins/tests/probe`.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use piko_test_support::client::{HttpResponse, get, send};
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::piko;

/// The status of responses that the probe generates.
pub(crate) const RESPONDED: u16 = 203;

/// Writes a configuration with the probe and returns its flag. `plugin` and `top` hold additional keys.
pub(crate) fn configure(dir: &TempDir, mut plugin: Value, mut top: Value) -> String {
    plugin["name"] = json!("probe");
    plugin["path"] = json!(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/probe.wasm"));
    // The host functions of an unoptimized node are slow.
    if plugin["timeout"].is_null() {
        plugin["timeout"] = json!("5s");
    }
    top["plugins"] = json!([plugin]);
    let file = dir.path().join("piko.yaml");
    std::fs::write(&file, top.to_string()).unwrap();
    format!("--config.path={}", file.display())
}

/// A node with the probe. Service `one` is behind endpoints `a` and `b`, and service `two` behind `spare`.
pub(crate) struct Probe {
    pub(crate) node: Node,
    pub(crate) one: Service,
    pub(crate) two: Service,
    _agent: Program,
    _dir: TempDir,
}

impl Probe {
    pub(crate) async fn start(plugin: Value) -> Probe {
        Probe::start_with(plugin, json!({})).await
    }

    pub(crate) async fn start_with(plugin: Value, top: Value) -> Probe {
        let dir = tempfile::tempdir().unwrap();
        let node = cluster(piko(), 1, &[&configure(&dir, plugin, top)]).await.remove(0);
        let one = Service::start("one").await;
        let two = Service::start("two").await;
        let endpoints = format!("a/{0},b/{0},spare/{1}", one.addr, two.addr);
        let agent = agent(piko(), node.upstream, &endpoints, &[]);
        node.upstreams(3).await;
        Probe { node, one, two, _agent: agent, _dir: dir }
    }

    /// Sends a request to endpoint `a`, unless `headers` name another.
    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> HttpResponse {
        let mut headers = headers.to_vec();
        if !headers.iter().any(|(name, _)| *name == "x-piko-endpoint") {
            headers.push(("x-piko-endpoint", "a"));
        }
        send(self.node.proxy, method, path, &headers, body.to_vec().into()).await.unwrap()
    }

    pub(crate) async fn get(&self, path: &str, headers: &[(&str, &str)]) -> HttpResponse {
        self.send("GET", path, headers, b"").await
    }

    pub(crate) async fn eval(&self, script: &str) -> String {
        eval(self.node.proxy, script).await
    }

    /// Sends a request head for endpoint `a`. Each line of `headers` ends in CRLF.
    pub(crate) async fn open(&self, method_and_path: &str, headers: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.node.proxy).await.unwrap();
        let head =
            format!("{method_and_path} HTTP/1.1\r\nhost: localhost\r\nx-piko-endpoint: a\r\n{headers}\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        stream
    }

    /// Waits for a log line that contains `text`, and returns it.
    pub(crate) async fn logged(&self, text: &str) -> String {
        eventually(&format!("the log has {text:?}"), || async {
            self.node.program.log().lines().find(|line| line.contains(text)).map(str::to_owned)
        })
        .await
    }

    /// Waits until `count` calls are waiting for a backend.
    pub(crate) async fn waiting(&self, count: u32) {
        eventually(&format!("{count} calls are waiting"), || async {
            (self.node.metric("piko_plugin_waiting_calls").await == f64::from(count)).then_some(())
        })
        .await;
    }

    /// Returns the number of failed calls with this cause.
    pub(crate) async fn failures(&self, cause: &str) -> u64 {
        self.node.status("/status/plugins").await[0]["errors"][cause].as_u64().unwrap_or(0)
    }
}

/// Runs a script in `on-request`. Returns its results, or the status and error code if the call fails.
pub(crate) async fn eval(proxy: SocketAddr, script: &str) -> String {
    let script = format!("{script}; respond");
    let response = get(proxy, "/", &[("x-piko-endpoint", "a"), ("x-on-request", &script)]).await.unwrap();
    match response.status {
        RESPONDED => response.text(),
        status => format!("{status} {}", response.header("x-piko-error")),
    }
}

/// Starts `count` concurrent runs of a script.
pub(crate) fn spawn_evals(proxy: SocketAddr, count: usize, script: &'static str) -> JoinSet<String> {
    (0..count).map(|_| eval(proxy, script)).collect()
}

/// Parses the request that a service echoed.
pub(crate) fn echoed(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body)
        .unwrap_or_else(|_| panic!("{}: {}", response.status, response.text()))
}

/// Reads up to and including `end`.
pub(crate) async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut read = Vec::new();
    while !read.ends_with(end.as_bytes()) {
        match within(end, stream.read_u8()).await {
            Ok(byte) => read.push(byte),
            Err(error) => panic!("{error} before {end:?}: {}", String::from_utf8_lossy(&read)),
        }
    }
    String::from_utf8_lossy(&read).into_owned()
}

/// A backend that holds all requests until it is opened. It redirects `/redirect`, and answers `open` otherwise.
pub(crate) struct Gate {
    addr: SocketAddr,
    received: Arc<AtomicUsize>,
    is_open: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Gate {
    pub(crate) async fn start() -> Gate {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let received = Arc::new(AtomicUsize::new(0));
        let (is_open, opened) = watch::channel(false);
        let count = received.clone();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                let count = count.clone();
                let mut opened = opened.clone();
                connections.spawn(async move {
                    let head = read_until(&mut stream, "\r\n\r\n").await;
                    count.fetch_add(1, SeqCst);
                    let _ = opened.wait_for(|is_open| *is_open).await.is_ok();
                    let status =
                        if head.contains("/redirect") { "302 Found\r\nlocation: /moved" } else { "200 OK" };
                    let response =
                        format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 4\r\n\r\nopen");
                    let _ = stream.write_all(response.as_bytes()).await;
                });
            }
        });
        Gate { addr, received, is_open, task }
    }

    /// Returns an entry of `backends` whose timeout outlasts the test.
    pub(crate) fn backend(&self) -> Value {
        json!({ "url": format!("http://{}", self.addr), "timeout": "60s" })
    }

    pub(crate) fn open(&self) {
        self.is_open.send_replace(true);
    }

    pub(crate) fn received(&self) -> usize {
        self.received.load(SeqCst)
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.task.abort();
    }
}
