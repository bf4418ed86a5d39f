//! No client, and no hook in the background, can fail another client's requests.

use futures_util::future::join_all;
use piko_test_support::within;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use super::streams::{CHUNKED, Streams};
use crate::plugins::probe::{Probe, read_until};

const OTHER: (&str, &str) = ("x-forwarded-for", "192.0.2.7");

#[tokio::test]
async fn large_bodies_that_time_out_leave_small_requests_alone() {
    let s = Streams::one(json!({"timeout": "50ms", "max_instances": 4})).await;
    let body = vec![b'x'; 20 << 10];
    let headers = format!("x-a-request: read loop\r\ncontent-length: {}\r\n", body.len());
    let mut large = Vec::new();
    for _ in 0..12 {
        let mut client = s.open("POST /", "echo", &headers).await;
        client.write_all(&body).await.unwrap();
        large.push(client);
    }
    // The hooks use up their CPU budgets one after another, so one timeout for all would be a check of throughput.
    for failed in 1..=12 {
        let small = async {
            while s.node.status("/status/plugins").await[0]["errors"]["deadline"].as_u64() < Some(failed) {
                assert_eq!(s.send("/", &[("x-a-request", "read")], b"small").await.status, 200);
            }
        };
        within("the next hook to time out", small).await;
    }
    for client in &mut large {
        let head = read_until(client, "\r\n\r\n").await;
        assert!(head.starts_with("HTTP/1.1 503"), "{head}");
    }
    let status = s.node.status("/status/plugins").await;
    assert_eq!(status[0]["errors"]["deadline"], 12);
    assert_eq!(status[0]["state"], "active");
}

#[tokio::test]
async fn a_client_that_holds_every_stream_leaves_some_for_others() {
    let s = Streams::one(json!({"max_waiting": 4})).await;
    let mut held = Vec::new();
    for _ in 0..4 {
        held.push(s.exchange("x-a-response: same\r\n", 200, CHUNKED).await);
    }
    s.shows("/waiting", 4).await;
    assert_eq!(s.send("/", &[("x-a-response", "same"), OTHER], b"").await.status, 200);
    s.shows("/waiting", 4).await;
    // Behind the same address, the stream that has been idle longest makes room.
    assert_eq!(s.send("/", &[("x-a-response", "same")], b"").await.status, 200);
    s.shows("/waiting", 3).await;
}

#[tokio::test]
async fn stalled_uploads_from_the_same_address_fail_no_other_request() {
    let limits =
        json!({"max_waiting": 2, "memory": "8MiB", "max_body": "1MiB", "max_waiting_memory": "8MiB"});
    let s = Streams::one(limits).await;
    let mut held = Vec::new();
    for _ in 0..8 {
        let mut client = s.open("POST /", "echo", "x-a-request: read\r\ncontent-length: 1000000\r\n").await;
        let _ = client.write_all(&vec![0; 900_000]).await;
        held.push(client);
        assert_eq!(s.send("/", &[("x-a-request", "read")], b"small").await.status, 200);
    }
    s.shows("/errors/busy", 6).await;
}

#[tokio::test]
async fn failing_ticks_and_other_requests_neither_reject_nor_skip_completion() {
    let p = Probe::start(json!({"config": "on-tick panic tick", "tick": "100ms"})).await;
    let mut client = p.open("GET /sse", "x-tag: healthy\r\n").await;
    read_until(&mut client, "\r\n\r\n").await;
    join_all((0..16).map(|_| p.get("/", &[("x-on-request", "panic request")]))).await;
    assert_eq!(p.node.status("/status/plugins").await[0]["state"], "failing");
    drop(client);
    p.logged("completed healthy").await;
    while p.failures("trap").await < 16 + 10 {
        assert_eq!(p.get("/", &[OTHER]).await.status, 200);
    }
}

#[tokio::test]
async fn a_slow_init_runs_ahead_of_demand() {
    let s = Streams::start(&[("slow", json!({"spare_instances": 2}))], json!({})).await;
    s.shows("/instances", 2).await;
    let _held = s.exchange("x-slow-response: same\r\n", 200, CHUNKED).await;
    s.shows("/instances", 3).await;
}

#[tokio::test]
async fn an_instance_near_its_memory_limit_is_not_reused() {
    let s =
        Streams::one(json!({"memory": "8MiB", "max_body": "8MiB", "spare_instances": 0, "max_instances": 1}))
            .await;
    for (length, is_kept) in [(2 << 20, true), (4676 << 10, false)] {
        assert_eq!(s.send("/upload", &[("x-a-request", "read")], &vec![b'x'; length]).await.status, 200);
        let memory = s.node.metric("piko_plugin_memory_bytes").await;
        assert_eq!(memory > f64::from(2 << 20), is_kept, "{memory}");
    }
}
