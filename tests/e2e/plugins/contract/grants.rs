//! Backends, secrets, files and the cache.

use piko_test_support::eventually;
use piko_test_support::program::{agent, cluster};
use piko_test_support::service::Service;
use serde_json::json;

use crate::piko;
use crate::plugins::probe::{Gate, Probe, configure, eval, spawn_evals};

#[tokio::test]
async fn fetch_reaches_a_url_and_an_endpoint_on_another_node() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start("api").await;
    let backends =
        json!({ "url": { "url": format!("http://{}/v1", service.addr) }, "tunnel": { "endpoint": "api" } });
    let nodes = cluster(piko(), 2, &[&configure(&dir, json!({ "backends": backends }), json!({}))]).await;
    let direct = eval(nodes[0].proxy, "fetch url /users?id=7").await;
    assert!(direct.starts_with("200 ") && direct.contains(r#""path":"/v1/users?id=7""#), "{direct}");

    assert_eq!(eval(nodes[0].proxy, "fetch tunnel /").await, "unreachable");
    let _agent = agent(piko(), nodes[1].upstream, &format!("api/{}", service.addr), &[]);
    for node in &nodes {
        let tunneled = eventually("the endpoint is reachable", || async {
            Some(eval(node.proxy, "fetch tunnel /users?id=8").await)
                .filter(|result| result.starts_with("200 "))
        })
        .await;
        assert!(tunneled.contains(r#""path":"/users?id=8""#), "{tunneled}");
        assert_eq!(eval(node.proxy, "fetch tunnel /bytes/1048577").await, "too-large");
    }
}

#[tokio::test]
async fn fetches_can_be_coalesced_or_detached() {
    let gate = Gate::start().await;
    let audit = Gate::start().await;
    let p = Probe::start(json!({ "backends": { "gate": gate.backend(), "audit": audit.backend() } })).await;
    let calls = spawn_evals(p.node.proxy, 10, "fetch-coalesced gate /same");
    let other = spawn_evals(p.node.proxy, 1, "fetch-coalesced gate /other");
    p.waiting(11).await;
    gate.open();
    assert_eq!(calls.join_all().await, ["200 open"; 10]);
    assert_eq!(other.join_all().await, ["200 open"]);
    assert_eq!(gate.received(), 2);
    assert_eq!(p.eval("fetch-coalesced gate /same").await, "200 open");
    assert_eq!(gate.received(), 3, "a finished response is not reused");

    assert_eq!(p.eval("fetch-detached audit /").await, "ok", "the call does not wait");
    eventually("the detached request arrives", || async { (audit.received() == 1).then_some(()) }).await;
}

#[tokio::test]
async fn plugin_reads_secrets_files_and_its_cache() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    let file = dir.path().join("table");
    std::fs::write(&secret, "from-a-file\n").unwrap();
    std::fs::write(&file, "first").unwrap();
    let secrets = json!({ "inline": { "value": "from-the-config" }, "mounted": { "file": secret } });
    let p = Probe::start(json!({ "secrets": secrets, "files": { "table": file } })).await;
    assert_eq!(p.eval("secret inline; secret mounted").await, "from-the-config; from-a-file");
    assert_eq!(p.eval("file-size table; file table 1 3").await, "5; irs");

    assert_eq!(p.eval("cache-get k; cache-set k v 600000; cache-set brief v 1").await, "none; ok; ok");
    assert_eq!(p.eval("cache-get k; cache-delete k; cache-get k").await, "v; ok; none");
    eventually("the entry expires", || async { (p.eval("cache-get brief").await == "none").then_some(()) })
        .await;

    std::fs::write(&file, "the second").unwrap();
    std::fs::write(&secret, "rotated\n").unwrap();
    eventually("the file and the secret are reloaded", || async {
        (p.eval("file table 0 100; secret mounted").await == "the second; rotated").then_some(())
    })
    .await;
}
