//! Fixtures for the `streams` plugin (see `plugins/tests/streams`), with a service that the test plays by hand.

use std::path::Path;

use piko_test_support::client::{HttpResponse, send};
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

use crate::piko;
use crate::plugins::probe::read_until;

pub(super) const CHUNKED: &str = "transfer-encoding: chunked\r\n";

/// A node whose endpoint `echo` has a [`Service`], and whose endpoint `manual` has a bare listener.
pub(super) struct Streams {
    pub(super) node: Node,
    pub(super) service: Service,
    manual: TcpListener,
    _agent: Program,
    dir: TempDir,
}

/// `plugins` holds the further keys of each copy of the plugin, by name.
fn configure(dir: &TempDir, plugins: &[(&str, Value)], mut top: Value) -> String {
    let entry = |(name, more): &(&str, Value)| {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/streams.wasm");
        // The host functions of an unoptimized node are slow.
        let mut plugin = json!({"name": name, "config": name, "path": path, "timeout": "1s"});
        plugin.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        plugin
    };
    top["plugins"] = plugins.iter().map(entry).collect();
    let file = dir.path().join("piko.yaml");
    std::fs::write(&file, top.to_string()).unwrap();
    format!("--config.path={}", file.display())
}

pub(super) async fn write_chunk(stream: &mut TcpStream, data: &str) {
    stream.write_all(format!("{:x}\r\n{data}\r\n", data.len()).as_bytes()).await.unwrap();
}

impl Streams {
    pub(super) async fn start(plugins: &[(&str, Value)], top: Value) -> Streams {
        let dir = tempfile::tempdir().unwrap();
        let node = cluster(piko(), 1, &[&configure(&dir, plugins, top)]).await.remove(0);
        let service = Service::start("echo").await;
        let manual = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = format!("echo/{},manual/{}", service.addr, manual.local_addr().unwrap());
        let agent = agent(piko(), node.upstream, &endpoints, &[]);
        node.upstreams(2).await;
        Streams { node, service, manual, _agent: agent, dir }
    }

    /// With one plugin named `a`.
    pub(super) async fn one(plugin: Value) -> Streams {
        Streams::start(&[("a", plugin)], json!({})).await
    }

    pub(super) fn reload(&self, plugins: &[(&str, Value)]) {
        configure(&self.dir, plugins, json!({}));
        self.node.program.signal("HUP");
    }

    /// Sends a request to `echo`: a POST if it has a body.
    pub(super) async fn send(&self, path: &str, headers: &[(&str, &str)], body: &[u8]) -> HttpResponse {
        let method = if body.is_empty() { "GET" } else { "POST" };
        let headers = [headers, &[("host", "echo.test")]].concat();
        send(self.node.proxy, method, path, &headers, body.to_vec().into()).await.unwrap()
    }

    /// Sends a request head. Each line of `headers` ends in CRLF.
    pub(super) async fn open(&self, line: &str, endpoint: &str, headers: &str) -> TcpStream {
        let mut client = TcpStream::connect(self.node.proxy).await.unwrap();
        client
            .write_all(format!("{line} HTTP/1.1\r\nhost: {endpoint}.test\r\n{headers}\r\n").as_bytes())
            .await
            .unwrap();
        client
    }

    /// Accepts a request for `manual`, and returns its head.
    pub(super) async fn accept(&self) -> (TcpStream, String) {
        loop {
            let (mut service, _) = within("a request", self.manual.accept()).await.unwrap();
            // The agent also connects to check that the service is up.
            if service.peek(&mut [0]).await.is_ok_and(|read| read > 0) {
                let head = read_until(&mut service, "\r\n\r\n").await;
                return (service, head);
            }
        }
    }

    /// Starts a GET for `manual` and its response. Returns the client's and the service's connection.
    pub(super) async fn exchange(
        &self,
        request: &str,
        status: u16,
        response: &str,
    ) -> (TcpStream, TcpStream) {
        let client = self.open("GET /", "manual", request).await;
        let (mut service, _) = self.accept().await;
        let head = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n{response}\r\n");
        service.write_all(head.as_bytes()).await.unwrap();
        (client, service)
    }

    pub(super) async fn logged(&self, text: &str) {
        eventually(&format!("the log has {text:?}"), || async {
            self.node.program.log().replace('\\', "").contains(text).then_some(())
        })
        .await;
    }

    /// Waits until a gauge or counter of the first plugin's status has this value.
    pub(super) async fn shows(&self, pointer: &str, value: u64) {
        eventually(&format!("{pointer} is {value}"), || async {
            (self.node.status("/status/plugins").await[0].pointer(pointer)? == value).then_some(())
        })
        .await;
    }
}
