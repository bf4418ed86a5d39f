//! Bodies that plugins transform as they stream.

use piko_test_support::{eventually, within};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::streams::{CHUNKED, Streams, write_chunk};
use crate::plugins::probe::{echoed, read_until};

const END: &str = "0\r\n\r\n";

async fn rest_of(mut stream: TcpStream) -> String {
    let mut rest = Vec::new();
    let _ = within("the connection closes", stream.read_to_end(&mut rest)).await;
    String::from_utf8(rest).unwrap()
}

#[tokio::test]
async fn a_response_streams_with_a_tail_held_back_and_without_stale_headers() {
    let s = Streams::one(json!({})).await;
    let stale = "content-length: 10\r\netag: \"v1\"\r\naccept-ranges: bytes\r\nx-kept: 1\r\n";
    let (mut client, mut service) = s.exchange("x-a-response: lines\r\n", 200, stale).await;
    let head = read_until(&mut client, "\r\n\r\n").await.to_lowercase();
    assert!(
        head.contains("x-kept")
            && !["content-length", "etag", "ranges"].iter().any(|name| head.contains(name)),
        "{head}"
    );
    service.write_all(b"one\ntw").await.unwrap();
    assert_eq!(read_until(&mut client, "\n\r\n").await, "4\r\none\n\r\n");
    service.write_all(b"o, 3").await.unwrap();
    assert_eq!(read_until(&mut client, END).await, format!("6\r\ntwo, 3\r\n{END}"));
    s.shows("/waiting", 0).await;
    s.shows("/instances", 1).await;
}

#[tokio::test]
async fn plugins_see_the_output_of_those_before_them() {
    let s = Streams::start(&[("a", json!({})), ("b", json!({}))], json!({})).await;
    let both = s.send("/", &[("x-a-request", "upper"), ("x-b-request", "double")], b"abc").await;
    assert_eq!(echoed(&both)["body"], "AABBCC");
    let read = s.send("/", &[("x-a-request", "double"), ("x-b-request", "read")], b"abc").await;
    assert_eq!(
        (read.header("x-body"), &echoed(&read)["headers"]["content-length"][0]),
        ("6 false aabbcc", &json!("6"))
    );
    let replaced = s.send("/", &[("x-a-request", "read new"), ("x-b-request", "upper")], b"abc").await;
    assert_eq!(echoed(&replaced)["body"], "NEW");
    let bodiless = s.send("/", &[("x-a-request", "double")], b"").await;
    assert!(echoed(&bodiless)["headers"]["transfer-encoding"].is_null(), "{}", bodiless.text());

    let large = vec![b'x'; 3 << 20];
    let uploaded = s.send("/upload", &[("x-a-request", "double"), ("x-b-request", "same")], &large).await;
    assert_eq!(echoed(&uploaded)["bytes"], 6 << 20);
    let plain = s.send("/bytes/3000000", &[], b"").await.body;
    let doubled =
        s.send("/bytes/3000000", &[("x-a-response", "same"), ("x-b-response", "double")], b"").await.body;
    assert!(doubled.iter().eq(plain.iter().flat_map(|byte| [byte; 2])));
    let read = s.send("/bytes/10", &[("x-a-response", "read"), ("x-b-response", "double")], b"").await;
    assert_eq!((read.header("x-body"), read.body.len()), ("20 false", 20));
}

#[tokio::test]
async fn a_transform_sees_and_edits_trailers_and_leaves_state() {
    let s = Streams::one(json!({})).await;
    let request = "x-a-response: count\r\nx-tag: counted\r\nte: trailers\r\n";
    let (mut client, mut service) = s.exchange(request, 200, &format!("{CHUNKED}trailer: x-sum\r\n")).await;
    service.write_all(b"3\r\nabc\r\n0\r\nx-sum: 7\r\n\r\n").await.unwrap();
    let response = read_until(&mut client, r#"3 [("x-sum", "7")]"#).await;
    assert!(response.contains("abc"), "{response}");
    s.logged(r#"completed counted: 200 Some("3")"#).await;
}

#[tokio::test]
async fn a_transform_can_end_a_body_early() {
    let s = Streams::one(json!({})).await;
    let (mut client, mut service) = s.exchange("x-a-response: finish\r\n", 200, CHUNKED).await;
    write_chunk(&mut service, "stop!").await;
    assert!(read_until(&mut client, END).await.contains("stop!"));
    assert_eq!(rest_of(service).await, "", "the service's response is canceled");

    let mut client = s.open("POST /", "echo", &format!("x-a-request: finish\r\n{CHUNKED}")).await;
    write_chunk(&mut client, "stop!").await;
    read_until(&mut client, r#""body":"stop!""#).await;
}

#[tokio::test]
async fn a_failure_aborts_only_its_message_even_with_on_error_allow() {
    let s = Streams::one(json!({"on_error": "allow", "timeout": "200ms"})).await;
    let (mut healthy, mut healthy_service) = s.exchange("x-a-response: upper\r\n", 200, CHUNKED).await;
    for (action, cause) in [("fail", "error"), ("panic", "trap"), ("loop", "deadline"), ("huge", "invalid")] {
        let (mut client, mut service) =
            s.exchange(&format!("x-a-response: {action}\r\n"), 200, CHUNKED).await;
        write_chunk(&mut service, "fine").await;
        read_until(&mut client, "fine\r\n").await;
        service.write_all(format!("1\r\n!\r\n{END}").as_bytes()).await.unwrap();
        assert_eq!(rest_of(client).await, "", "{action}");
        s.shows(&format!("/errors/{cause}"), 1).await;
    }
    let mut client = s.open("POST /", "manual", &format!("x-a-request: fail\r\n{CHUNKED}")).await;
    write_chunk(&mut client, "fine").await;
    let (mut service, _) = s.accept().await;
    read_until(&mut service, "fine\r\n").await;
    client.write_all(format!("1\r\n!\r\n{END}").as_bytes()).await.unwrap();
    assert!(read_until(&mut client, "\r\n\r\n").await.contains("plugin_failed"));
    assert_eq!(rest_of(service).await, "", "the request does not look complete");

    write_chunk(&mut healthy_service, "still here").await;
    read_until(&mut healthy, "STILL HERE").await;
}

#[tokio::test]
async fn max_body_counts_what_the_client_sends() {
    let s = Streams::start(&[("a", json!({}))], json!({"proxy": {"endpoints": {"echo": {"max_body": 10}}}}))
        .await;
    let mut client = s.open("POST /", "echo", &format!("x-a-request: swallow\r\n{CHUNKED}")).await;
    write_chunk(&mut client, "eleven long").await;
    assert!(read_until(&mut client, "\r\n").await.contains("413"));
}

#[tokio::test]
async fn a_stalled_client_stops_the_service_and_a_disconnect_frees_the_instance() {
    let s = Streams::one(json!({"max_instances": 1})).await;
    let mut stalled = s.open("GET /bytes/100000000000", "echo", "x-a-response: same\r\n").await;
    read_until(&mut stalled, "\r\n\r\n").await;
    let sent = eventually("the service is blocked", || async {
        let before = s.service.sent();
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        (s.service.sent() == before).then_some(before)
    })
    .await;
    assert!(sent < 100 << 20, "{sent}");
    let mut silent = s.open("GET /sse", "echo", "x-a-response: swallow\r\n").await;
    read_until(&mut silent, "\r\n\r\n").await;
    s.shows("/waiting", 2).await;
    assert_eq!(echoed(&s.send("/", &[("x-a-request", "slow")], b"abc").await)["body"], "abc");
    drop((stalled, silent));
    s.shows("/waiting", 0).await;
}
