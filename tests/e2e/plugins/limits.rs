//! The limits of each import of contract 0.2: a plugin reaches only what the operator names, and harms only itself.

use piko_test_support::client::get;
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use crate::plugins::probe::{Gate, Probe, echoed, read_until, spawn_evals};

#[tokio::test]
async fn fetch_stays_within_its_backends_and_limits() {
    let service = Service::start("api").await;
    let gate = Gate::start().await;
    gate.open();
    let url = format!("http://{}", service.addr);
    let backends = json!({
        "api": { "url": url },
        "scoped": { "url": format!("{url}/v1") },
        "impatient": { "url": url, "timeout": "100ms" },
        "dead": { "url": format!("http://{}", free_addr()) },
        "gate": gate.backend(),
    });
    let p = Probe::start(json!({ "backends": backends, "max_fetches": 3 })).await;
    for how in ["fetch", "fetch-detached"] {
        assert_eq!(
            p.eval(&format!("{how} other /; {how} {url} /")).await,
            "unknown-backend; unknown-backend"
        );
        for path in ["/../admin", "/%2e%2e/admin", "/..%2fadmin", "/..;/admin", "-admin", "/a#b"] {
            assert_eq!(p.eval(&format!("{how} scoped {path}")).await, "invalid-request", "{how} {path}");
        }
    }
    assert_eq!(service.served(), 0);

    assert_eq!(p.eval("forever fetch api /").await, "503 plugin_failed");
    assert_eq!(service.served(), 3);
    assert_eq!(p.eval("forever fetch-detached api /").await, "503 plugin_failed");
    eventually("the detached requests arrive", || async { (service.served() == 6).then_some(()) }).await;
    assert_eq!(p.failures("limit").await, 2);

    assert_eq!(p.eval("fetch gate /redirect").await, "302 open");
    assert_eq!(gate.received(), 1, "the redirect is not followed");
    assert_eq!(p.eval("fetch api /bytes/1048577").await, "too-large");
    assert_eq!(p.eval("fetch dead /; fetch impatient /hold").await, "unreachable; timeout");
    assert_eq!(p.eval("fetch dead /; fail $").await, "503 plugin_backend_failed");
    assert_eq!(p.eval("fetch api /slow/0").await, "200 api");
}

#[tokio::test]
async fn hanging_backend_delays_only_the_calls_that_wait_for_it() {
    let gate = Gate::start().await;
    let backends = json!({ "gate": gate.backend() });
    let p = Probe::start(
        json!({ "endpoints": ["a"], "backends": backends, "max_instances": 2, "max_waiting": 8 }),
    )
    .await;
    let calls = spawn_evals(p.node.proxy, 8, "fetch gate /");
    p.waiting(8).await;
    for endpoint in ["a", "b"] {
        assert_eq!(echoed(&p.get("/", &[("x-piko-endpoint", endpoint)]).await)["name"], "one");
    }
    assert_eq!(p.eval("fetch gate /").await, "overloaded");
    assert_eq!(p.eval("fetch gate /; fail $").await, "503 plugin_backend_failed");
    // Detached requests have a separate limit of the same size.
    assert_eq!(p.eval(&["fetch-detached gate /"; 8].join("; ")).await, ["ok"; 8].join("; "));
    assert_eq!(p.eval("fetch-detached gate /").await, "overloaded");

    gate.open();
    assert_eq!(calls.join_all().await, ["200 open"; 8]);
    p.waiting(0).await;
    assert_eq!(p.eval("fetch gate /").await, "200 open");
}

/// After a timeout, calls start on the slow threads.
#[tokio::test]
async fn a_call_that_waits_on_the_slow_threads_releases_its_instance_permit() {
    let gate = Gate::start().await;
    let backends = json!({ "gate": gate.backend() });
    let p = Probe::start(json!({ "backends": backends, "max_instances": 1, "timeout": "1s" })).await;
    assert_eq!(p.eval("forever protocol").await, "503 plugin_failed");
    let calls = spawn_evals(p.node.proxy, 3, "fetch gate /");
    p.waiting(3).await;
    gate.open();
    assert_eq!(calls.join_all().await, ["200 open"; 3]);
}

#[tokio::test]
async fn slow_uploads_hold_no_instance() {
    let p = Probe::start(json!({ "max_instances": 1 })).await;
    let mut uploads = Vec::new();
    for _ in 0..6 {
        let mut stream =
            p.open("POST /", "x-on-request: count uploads; read-body\r\ncontent-length: 4\r\n").await;
        stream.write_all(b"ab").await.unwrap();
        uploads.push(stream);
    }
    eventually("all uploads are being buffered", || async {
        (p.node.metric("piko_plugin_counted_total").await == 6.0).then_some(())
    })
    .await;
    assert_eq!(p.eval("protocol").await, "http");
    let instances = p.node.metric("piko_plugin_instances").await;
    assert!((1.0..6.0).contains(&instances), "{instances} instances");
    for mut stream in uploads {
        stream.write_all(b"cd").await.unwrap();
        read_until(&mut stream, r#""body":"abcd""#).await;
    }
}

#[tokio::test]
async fn reads_and_edits_are_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let named = dir.path().join("named");
    let unnamed = dir.path().join("unnamed");
    std::fs::write(&named, vec![b'x'; 3 << 19]).unwrap();
    std::fs::write(&unnamed, "private").unwrap();
    let p = Probe::start(json!({ "files": { "big": named } })).await;
    for name in ["unnamed", "../unnamed", "PATH", unnamed.to_str().unwrap()] {
        let script = format!("secret {name}; file-size {name}; file {name} 0 10");
        assert_eq!(p.eval(&script).await, "none; none; none", "{name}");
    }
    for (offset, len) in [(0, "1048576"), (1 << 20, "524288"), (1 << 32, "0"), (u64::MAX, "0")] {
        assert_eq!(p.eval(&format!("file-read-len big {offset} {}", u32::MAX)).await, len, "{offset}");
    }

    for (script, results) in [
        ("set-state a *262145; state a", "too-large; none"),
        ("set-state a *200000; set-state b *200000", "ok; too-large"),
        ("set-log-field a *257; set-log-field a=b c", "too-large; invalid-name"),
        ("cache-set a *1048577 600000; cache-get a", "ok; none"),
        ("kv-set a *65537; kv-set *1025 a", "too-large; too-large"),
        ("set-body early", "forbidden"),
    ] {
        assert_eq!(p.eval(script).await, results, "{script}");
    }
    let keys: Vec<_> = (0..65).map(|n| format!("set-state {n} v")).collect();
    assert_eq!(p.eval(&keys.join("; ")).await, "ok; ".repeat(64) + "too-large");

    for edit in
        ["set-target /late", "set-method PUT", "set-header x-late 1", "set-endpoint spare", "set-body late"]
    {
        let response = p.get("/", &[("x-on-response", edit)]).await;
        assert_eq!((response.status, response.header("x-probe")), (200, "forbidden"), "{edit}");
    }
}

#[tokio::test]
async fn secrets_are_redacted() {
    const SECRET: &str = "correct-horse-battery-staple";
    let p = Probe::start(json!({ "secrets": { "key": { "value": SECRET } } })).await;
    let mut shown = String::new();
    for (leak, status, logged) in [
        ("log $", 200, "logged "),
        ("fail $", 503, "failed with "),
        ("set-log-field leak $", 200, "leak="),
        ("panic $", 503, "gave up with "),
    ] {
        let script = format!("secret key; {leak}; read-body");
        let response = p.get("/", &[("x-on-request", &script)]).await;
        assert_eq!(response.status, status, "{leak}");
        shown += &format!("{response:?}");
        p.logged(logged).await;
    }
    let upgrade =
        [("connection", "upgrade"), ("upgrade", "piko-tcp"), ("x-on-connect", "secret key; respond")];
    let refused = p.get("/_piko/v1/tcp/a", &upgrade).await;
    assert_eq!(refused.status, 403);
    shown += &refused.text();
    for route in ["/status/plugins", "/metrics"] {
        let text = get(p.node.admin, route, &[]).await.unwrap().text();
        assert!(text.contains("probe"), "{route}: {text}");
        shown += &text;
    }
    shown += &p.node.program.log();
    assert_eq!(shown.lines().find(|line| line.contains(SECRET)), None);
}
