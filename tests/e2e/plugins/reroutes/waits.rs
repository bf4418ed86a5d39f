//! What a client does while a hook waits before its retry: it goes on with its upload, or it leaves.

use std::collections::HashMap;

use axum::Router;
use axum::extract::Request;
use piko_test_support::client::get;
use piko_test_support::within;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;

use super::fixture::{Fixture, logged};
use crate::plugins::probe::read_until;

/// More than the node keeps for a retry, and little enough for the buffers of a connection that it does not read.
const FIRST_PART: usize = 80_000;
/// More than a plugin's `max_body`, so that a transformed body is not read in advance.
const LENGTH: usize = 400_000;

/// A plugin's backend that holds each report of an error from a response hook, and with it that hook.
struct Witness {
    backends: Value,
    held: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
    _task: AbortOnDropHandle<()>,
}

impl Witness {
    async fn start() -> Witness {
        let (hold, held) = mpsc::unbounded_channel();
        let app = Router::new().fallback(async move |request: Request| {
            let query = request.uri().query().unwrap_or_default().to_owned();
            let report: HashMap<_, _> = url::form_urlencoded::parse(query.as_bytes()).into_owned().collect();
            let is_response_hook = report.get(":hook").is_some_and(|hook| hook.ends_with("response"));
            if is_response_hook && report[":status"] != "200" {
                let (release, released) = oneshot::channel();
                hold.send(release).unwrap();
                let _ = released.await;
            }
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let task = tokio::spawn(async { axum::serve(listener, app).await.unwrap() });
        let backends = json!({ "witness": { "url": url, "timeout": "60s" } });
        Witness { backends, held, _task: AbortOnDropHandle::new(task) }
    }

    /// Returns once a hook waits. It goes on when the result is dropped.
    async fn hook(&mut self) -> oneshot::Sender<()> {
        within("a hook waits", self.held.recv()).await.unwrap()
    }
}

/// Sends the head of a request that the plugin `first` retries at `up`. Each line of `headers` ends in CRLF.
async fn send_head(fixture: &Fixture, target: &str, headers: &str) -> TcpStream {
    let mut stream = TcpStream::connect(fixture.nodes[0].proxy).await.unwrap();
    let head = format!(
        "PUT {target} HTTP/1.1\r\nhost: localhost\r\nx-first-retry: with-body\r\nx-first-report: yes\r\n{headers}\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream
}

#[tokio::test]
async fn a_retry_sends_the_part_of_an_upload_that_arrived_while_the_plugin_waited() {
    let mut witness = Witness::start().await;
    let fixture = Fixture::start(witness.backends.clone()).await;
    let body = ["A".repeat(FIRST_PART), "B".repeat(LENGTH - FIRST_PART)].concat();
    let digest: String = Sha256::digest(&body).iter().map(|byte| format!("{byte:02x}")).collect();
    // The agent's error is relayed at once, or after a fallback is skipped. The node's own has another hook.
    for (endpoint, script) in [("down", "allow"), ("down", "set-fallbacks closed"), ("missing", "allow")] {
        for edit in ["transform", "allow"] {
            let headers = format!(
                "x-piko-endpoint: {endpoint}\r\ncontent-length: {LENGTH}\r\n\
                 x-first: {script} | set-endpoint up\r\nx-last: {edit}\r\n"
            );
            let mut stream = send_head(&fixture, "/upload", &headers).await;
            let hook = witness.hook().await;
            stream.write_all(&body.as_bytes()[..FIRST_PART]).await.unwrap();
            // A node that goes on reading has had its turn once it has served another request.
            get(fixture.nodes[0].proxy, "/", &[("x-piko-endpoint", "up")]).await.unwrap();
            drop(hook);
            stream.write_all(&body.as_bytes()[FIRST_PART..]).await.unwrap();

            let response = read_until(&mut stream, "}").await;
            assert!(response.contains(&digest), "{endpoint}, {script}, {edit}: {response}");
        }
    }
}

#[tokio::test]
async fn a_request_is_not_retried_for_a_client_that_left_while_the_plugin_waited() {
    let mut witness = Witness::start().await;
    let fixture = Fixture::start(witness.backends.clone()).await;
    fixture.service.respond_with(429);
    let served = fixture.service.served();
    for endpoint in ["up", "down"] {
        let target = format!("/left-{endpoint}");
        let headers = format!("x-piko-endpoint: {endpoint}\r\nx-first: allow | set-endpoint up\r\n");
        let stream = send_head(&fixture, &target, &headers).await;
        let _hook = witness.hook().await;
        stream.set_zero_linger().unwrap();
        drop(stream);

        let line = logged(&fixture.nodes[0], &target).await;
        assert_eq!(line["status"], 499, "{line}");
    }
    assert_eq!(fixture.service.served(), served + 1);
    assert_eq!(fixture.nodes[0].metric("piko_proxy_retries_total").await, 0.0);
}

#[tokio::test]
async fn the_nodes_own_error_is_not_retried_for_a_client_that_left() {
    let mut witness = Witness::start().await;
    let fixture = Fixture::start(witness.backends.clone()).await;
    let headers = "x-piko-endpoint: missing\r\nx-first: allow | set-endpoint up\r\n";
    let stream = send_head(&fixture, "/left", headers).await;
    let hook = witness.hook().await;
    stream.set_zero_linger().unwrap();
    drop(stream);
    // `on-local-response` runs to its end, so the reset must have arrived before it does.
    get(fixture.nodes[0].proxy, "/", &[("x-piko-endpoint", "up")]).await.unwrap();
    drop(hook);

    let line = logged(&fixture.nodes[0], "\"/left\"").await;
    assert_eq!(line["status"], 499, "{line}");
    assert_eq!(fixture.nodes[0].metric("piko_proxy_retries_total").await, 0.0);
}

#[tokio::test]
async fn a_request_whose_trailers_have_passed_a_later_transform_is_not_sent_again_without_them() {
    let fixture = Fixture::start(json!({})).await;
    let served = fixture.service.served();
    // The service responds with 200 once it has read the whole request.
    let headers =
        "x-piko-endpoint: up\r\ntransfer-encoding: chunked\r\nx-first-retry-on: 200\r\nx-last: transform\r\n";
    let mut stream = send_head(&fixture, "/upload", headers).await;
    stream.write_all(b"0\r\nx-checksum: 0\r\n\r\n").await.unwrap();

    let response = read_until(&mut stream, "\r\n\r\n").await;
    assert!(response.contains("x-retry: too-large"), "{response}");
    assert_eq!(fixture.service.served(), served + 1);
}
