//! Buffering, replacing and observing bodies.

use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt as _;

use crate::plugins::probe::{Gate, Probe, RESPONDED, echoed, read_until};

const READ_REQUEST: (&str, &str) = ("x-on-request", "read-body");
const READ_RESPONSE: (&str, &str) = ("x-on-response", "read-body");

#[tokio::test]
async fn request_body_is_buffered_up_to_max_body() {
    let p = Probe::start(json!({ "max_body": "128KiB" })).await;
    let body: Vec<u8> = (0..128u32 << 10).map(|n| (n % 251) as u8).collect();
    let response =
        p.send("POST", "/upload", &[READ_REQUEST, ("x-on-request-body", "body-checksum")], &body).await;
    let checksum = body.iter().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(*byte)));
    assert_eq!(response.header("x-probe"), checksum.to_string());
    let sha256: String = Sha256::digest(&body).iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(echoed(&response), json!({ "bytes": body.len(), "sha256": sha256 }));

    let replaced =
        p.send("POST", "/", &[READ_REQUEST, ("x-on-request-body", "set-body longer")], b"old").await;
    assert_eq!(echoed(&replaced)["body"], "longer");

    let scripts = "x-on-request: read-body\r\nx-on-request-body: body\r\n";
    for (framing, body) in [
        ("transfer-encoding: chunked\r\n", "3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n"),
        ("content-length: 5\r\nexpect: 100-continue\r\n", "abcde"),
    ] {
        let mut stream = p.open("POST /", &format!("{scripts}{framing}")).await;
        if framing.contains("expect") {
            let interim = read_until(&mut stream, "\r\n\r\n").await;
            assert!(interim.starts_with("HTTP/1.1 100"), "{interim}");
        }
        stream.write_all(body.as_bytes()).await.unwrap();
        let response = read_until(&mut stream, r#""body":"abcde""#).await.to_lowercase();
        assert!(response.starts_with("http/1.1 200") && response.contains("x-probe: abcde"), "{response}");
    }

    let served = p.one.served();
    let mut declared = p.open("POST /", &format!("{scripts}content-length: 131073\r\n")).await;
    let mut chunked = p.open("POST /", &format!("{scripts}transfer-encoding: chunked\r\n")).await;
    chunked.write_all(format!("20001\r\n{}", "x".repeat(0x20001)).as_bytes()).await.unwrap();
    for stream in [&mut declared, &mut chunked] {
        let head = read_until(stream, "\r\n\r\n").await;
        assert!(head.starts_with("HTTP/1.1 413") && head.contains("body_too_large"), "{head}");
    }
    assert_eq!(p.one.served(), served);
    let unread = p.send("POST", "/upload", &[], &vec![0; 200_000]).await;
    assert_eq!(echoed(&unread)["bytes"], 200_000, "max_body applies only if the plugin reads the body");
}

#[tokio::test]
async fn response_is_replaced_or_observed() {
    let gate = Gate::start().await;
    let p = Probe::start(json!({ "backends": { "gate": gate.backend() } })).await;
    let read = p.get("/slow/0", &[READ_RESPONSE, ("x-on-response-body", "body")]).await;
    assert_eq!((read.header("x-probe"), read.text().as_str()), ("one", "one"));
    let replaced =
        p.get("/bytes/5000", &[READ_RESPONSE, ("x-on-response-body", "set-response-body short")]).await;
    assert_eq!((replaced.status, replaced.text().as_str()), (200, "short"));
    let whole = p.get("/bytes/5000", &[("x-on-response", "responder; respond")]).await;
    assert_eq!((whole.status, whole.text().as_str()), (RESPONDED, "a"));
    let large = p.get("/bytes/100000", &[READ_RESPONSE]).await;
    assert_eq!((large.status, large.header("x-piko-error")), (503, "plugin_failed"));

    let observed = p.get("/slow/0", &[("x-on-response", "observe-body"), ("x-tag", "short")]).await;
    assert_eq!(observed.text(), "one");
    let line = p.logged("completed short:").await;
    assert!(line.contains("observed=one$"), "{line}");

    // The second event arrives while the plugin is still stuck on the first.
    let scripts = "x-on-response: observe-body\r\nx-on-response-chunk: fetch gate /\r\nx-tag: stream\r\n";
    let mut stream = p.open("GET /sse", scripts).await;
    p.waiting(1).await;
    read_until(&mut stream, "data: 1\n\n").await;
    gate.open();
    drop(stream);
    let line = p.logged("completed stream:").await;
    assert!(line.contains("observed=data: 0") && line.contains("data: 1"), "{line}");
}
