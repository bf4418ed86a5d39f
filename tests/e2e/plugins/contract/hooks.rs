//! `on-complete`, `on-listen`, `on-connect` and `on-tick`.

use piko_test_support::eventually;
use piko_test_support::program::{Program, agent};
use piko_test_support::service::Service;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use crate::piko;
use crate::plugins::probe::{Probe, echoed, read_until};

#[tokio::test]
async fn on_complete_runs_once_however_a_request_ends() {
    let p = Probe::start(json!({})).await;
    let held = p.open("GET /hold", "x-tag: disconnected\r\n").await;
    eventually("the service has the request", || async { (p.one.served() == 1).then_some(()) }).await;
    drop(held);
    p.send("POST", "/upload", &[("x-tag", "served")], b"12345").await;
    p.get("/", &[("x-tag", "responded"), ("x-on-request", "protocol; respond")]).await;
    p.get("/", &[("x-tag", "unrouted"), ("x-piko-endpoint", "nobody")]).await;
    p.get("/", &[("x-tag", "failed"), ("x-on-request", "fail this")]).await;
    let endings = [
        ("served", "200 none in=5 "),
        ("responded", "203 none in=0 out=4 "),
        ("unrouted", "502 endpoint_unknown "),
        ("failed", "503 plugin_failed "),
        ("disconnected", "0 "),
    ];
    for (tag, ending) in endings {
        let line = p.logged(&format!("completed {tag}:")).await;
        assert!(line.contains(&format!("{tag}: {ending}")), "{line}");
    }
    assert!(!p.logged("completed disconnected:").await.contains(" none "), "a disconnect has an error code");
    // A repeated call would have started before this one.
    p.get("/", &[("x-tag", "last")]).await;
    p.logged("completed last:").await;
    let log = p.node.program.log();
    for (tag, _) in endings {
        assert_eq!(log.matches(&format!("completed {tag}:")).count(), 1, "{tag}");
    }
}

#[tokio::test]
async fn listeners_and_connections_need_admission() {
    let p = Probe::start(json!({ "config": "on-listen" })).await;
    let mut denied = agent(piko(), p.node.upstream, &format!("denied/{}", p.one.addr), &[]);
    assert!(!denied.ended("the denied agent exits").await.success());
    assert!(denied.log().contains("no http listeners from 127.0.0.1"), "{}", denied.log());
    p.node.routes("denied", 502).await;

    let _flaky = agent(piko(), p.node.upstream, &format!("flaky/{}", p.one.addr), &[]);
    eventually("on-listen fails", || async {
        (p.node.metric("piko_plugin_counted_total").await >= 1.0).then_some(())
    })
    .await;
    assert_eq!(p.get("/", &[("x-piko-endpoint", "flaky")]).await.status, 502);
    assert_eq!(p.eval("cache-set healthy yes 600000").await, "ok");
    p.node.routes("flaky", 200).await;

    let addr = p.two.addr.to_string();
    let url = format!("--connect.url=http://{}", p.node.upstream);
    let _tcp =
        Program::start(piko(), &["agent", "tcp", "db", addr.as_str(), url.as_str()].map(str::to_owned));
    p.node.upstreams(5).await;
    let headers =
        [("connection", "upgrade"), ("upgrade", "piko-tcp"), ("x-on-connect", "protocol; tenant; respond")];
    let refused = p.get("/_piko/v1/tcp/db", &headers).await;
    assert_eq!((refused.status, echoed(&refused)), (403, json!({ "error": "tcp; none" })));

    // `on-request` would fail, but `on-connect` runs in its place.
    let scripts = "x-on-connect: set-endpoint db\r\nx-on-request: fail this\r\n";
    let upgrade = format!("connection: upgrade\r\nupgrade: piko-tcp\r\n{scripts}");
    let mut stream = p.open("GET /_piko/v1/tcp/alias", &upgrade).await;
    let head = read_until(&mut stream, "\r\n\r\n").await;
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    stream.write_all(b"GET / HTTP/1.1\r\nhost: db\r\n\r\n").await.unwrap();
    read_until(&mut stream, r#""name":"two""#).await;
}

#[tokio::test]
async fn on_tick_refreshes_the_cache_from_a_backend() {
    let backend = Service::start("rules").await;
    let p = Probe::start(json!({
        "config": "on-tick fetch rules /slow/0; cache-set rules $ 600000",
        "tick": "100ms",
        "backends": { "rules": { "url": format!("http://{}", backend.addr) } },
    }))
    .await;
    for status in [200, 202] {
        backend.respond_with(status);
        eventually("a tick has cached the response", || async {
            (p.eval("cache-get rules").await == format!("{status} rules")).then_some(())
        })
        .await;
    }
}
