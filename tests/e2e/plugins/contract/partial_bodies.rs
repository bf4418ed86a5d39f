//! Reading the start of a body, and replacing large ones.

use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use super::streams::Streams;
use crate::plugins::probe::{echoed, read_until};

#[tokio::test]
async fn a_plugin_reads_and_replaces_the_start_of_a_request() {
    let s = Streams::start(&[("a", json!({"max_body": 4})), ("b", json!({}))], json!({})).await;
    for (action, body, seen, forwarded) in [
        ("start", "abcd", "4 false abcd", "abcd"),
        ("start", "abcdefg", "4 true abcd", "abcdefg"),
        ("start X", "abcdefg", "4 true abcd", "Xefg"),
    ] {
        let response = s.send("/", &[("x-a-request", action)], body.as_bytes()).await;
        let request = echoed(&response);
        assert_eq!((response.header("x-body"), request["body"].as_str().unwrap()), (seen, forwarded));
        assert_eq!(request["headers"]["content-length"][0], forwarded.len().to_string());
    }
    let next = s.send("/", &[("x-a-request", "start X"), ("x-b-request", "read")], b"abcdefg").await;
    assert_eq!(next.header("x-body"), "4 false Xefg");
    let large = s.send("/upload", &[("x-a-request", "start longer")], &vec![b'x'; 3 << 20]).await;
    assert_eq!(echoed(&large)["bytes"], (3 << 20) + 2);
    assert_eq!(s.send("/", &[("x-a-request", "read")], b"abcde").await.status, 413);
}

#[tokio::test]
async fn the_rest_of_a_response_streams_on() {
    let s = Streams::one(json!({"max_body": 4})).await;
    let (mut client, mut service) =
        s.exchange("x-a-response: start\r\n", 200, "content-length: 9\r\netag: \"1\"\r\n").await;
    service.write_all(b"abcde").await.unwrap();
    let start = read_until(&mut client, "abcde").await.to_lowercase();
    assert!(
        ["x-body: 4 true", "content-length: 9", "etag"].iter().all(|line| start.contains(line)),
        "{start}"
    );
    service.write_all(b"fghi").await.unwrap();
    read_until(&mut client, "fghi").await;

    let plain = s.send("/bytes/500000", &[], b"").await.body;
    let edited = s.send("/bytes/500000", &[("x-a-response", "start X")], b"").await.body;
    assert!(edited[..1] == *b"X" && edited[1..] == plain[4..]);
}

#[tokio::test]
async fn a_body_is_replaced_up_to_max_body_and_loses_its_validators() {
    let s = Streams::one(json!({"max_body": "4MiB"})).await;
    let response = s.send("/upload", &[("x-a-request", "read same")], &vec![b'x'; 3 << 20]).await;
    assert_eq!(echoed(&response)["bytes"], 3 << 20);

    let stale = "content-length: 2\r\netag: \"1\"\r\ncontent-range: bytes 0-1/9\r\n";
    let (mut client, mut service) = s.exchange("x-a-response: read longer\r\n", 206, stale).await;
    service.write_all(b"ab").await.unwrap();
    let response = read_until(&mut client, "longer").await.to_lowercase();
    assert!(
        response.contains("content-length: 6") && !response.contains("etag") && !response.contains("range"),
        "{response}"
    );
}
