//! `on-local-response`, `on-unload`, sleep and the `crypto` interface.

use piko_test_support::client::get;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use super::streams::{CHUNKED, Streams};
use crate::plugins::probe::read_until;

#[tokio::test]
async fn a_denial_can_be_edited_but_not_lifted() {
    let auth = json!({"hmac_secret_key": "0123456789abcdef0123456789abcdef"});
    let policy = json!({"manual": {"access": {"deny_ips": ["127.0.0.0/8"]}}});
    for (top, endpoint, status, code) in [
        (json!({"proxy": {"auth": auth}}), "echo", 401, "invalid_token"),
        (json!({"proxy": {"endpoints": policy}}), "manual", 403, "access_denied"),
    ] {
        let s = Streams::start(&[("a", json!({"endpoints": [endpoint]}))], top).await;
        let host = format!("{endpoint}.test");
        for (action, expected, is_edited) in
            [("200", status, "false"), ("418", 418, "true"), ("panic", status, "")]
        {
            let headers = [
                ("host", &*host),
                ("authorization", "Bearer a.b.c"),
                ("x-a-local", action),
                ("x-tag", action),
            ];
            let response = get(s.node.proxy, "/", &headers).await.unwrap();
            assert_eq!((response.status, response.header("x-edit")), (expected, is_edited), "{action}");
            assert_eq!(response.header("x-piko-error"), if expected == status { code } else { "" });
            let body = format!("Some({code:?}) Some({endpoint:?}) None true");
            assert_eq!(response.text() == body, action != "panic", "{}", response.text());
            s.logged(&format!("completed {action}: {expected}")).await;
        }
        let other = get(s.node.proxy, "/", &[("host", "other.test"), ("x-a-local", "418")]).await.unwrap();
        assert_eq!((other.header("x-edit"), s.service.served()), ("", 0));
    }
}

#[tokio::test]
async fn responses_of_other_plugins_and_missing_upstreams_are_seen() {
    let s = Streams::start(&[("a", json!({})), ("b", json!({}))], json!({})).await;
    for (denier, editor, status) in [("a", "b", 451), ("b", "a", 451), ("a", "a", 403)] {
        let request = format!("x-{denier}-request");
        let local = format!("x-{editor}-local");
        assert_eq!(
            s.send("/", &[(&request, "deny"), (&local, "451")], b"").await.status,
            status,
            "{denier} {editor}"
        );
    }
    let stale = get(s.node.proxy, "/", &[("host", "gone.test"), ("x-a-local", "200")]).await.unwrap();
    assert_eq!((stale.status, stale.text().contains("endpoint_unknown")), (200, true), "{}", stale.text());
    assert_eq!(s.send("/", &[("x-a-local", "418")], b"").await.status, 200, "not for a service's response");
}

#[tokio::test]
async fn sleep_waits_without_a_permit_and_is_bounded() {
    let s =
        Streams::one(json!({"max_instances": 1, "max_waiting": 1, "max_sleep": "5m", "timeout": "100ms"}))
            .await;
    assert_eq!(s.send("/", &[("x-a-request", "sleep 300")], b"").await.status, 200);
    assert_eq!(s.send("/", &[("x-a-request", "sleep 300001")], b"").await.status, 503);
    s.shows("/errors/limit", 1).await;
    let _sleeper = s.open("GET /", "echo", "x-a-request: sleep 290000\r\n").await;
    s.shows("/waiting", 1).await;
    assert_eq!(s.send("/", &[("x-a-request", "sleep 1")], b"").await.status, 503);
    s.shows("/errors/busy", 1).await;
    assert_eq!(s.send("/", &[("x-a-request", "digest abc")], b"").await.text(), "[ba, 78] [9c, 19] true");
}

#[tokio::test]
async fn on_unload_follows_the_last_request_and_has_a_deadline() {
    let mut s = Streams::one(json!({})).await;
    let (mut client, mut service) = s.exchange("x-tag: last\r\n", 200, CHUNKED).await;
    read_until(&mut client, "\r\n\r\n").await;
    s.reload(&[("b", json!({})), ("stuck", json!({}))]);
    s.logged("reloaded").await;
    assert!(!s.node.program.log().contains("unloaded"));
    service.write_all(b"0\r\n\r\n").await.unwrap();
    s.logged(r#"unloaded a after Some("last")"#).await;

    s.node.program.signal("TERM");
    assert!(s.node.program.ended("the node stops").await.success());
    let log = s.node.program.log();
    assert_eq!(
        ["unloaded a", "unloaded b", "on-unload took longer"].map(|text| log.matches(text).count()),
        [1; 3]
    );
}
