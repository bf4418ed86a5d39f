//! Metrics of the faults that last until an operator acts.

use piko_test_support::client::send;
use piko_test_support::eventually;
use piko_test_support::program::Node;
use serde_json::json;

use crate::piko;
use crate::tokens::{KEY, bearer};

#[tokio::test]
async fn each_fault_has_a_gauge_until_it_ends() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.yaml");
    let data = dir.path().join("data");
    let config = json!({"data_dir": data, "admin": {"auth": {"hmac_secret_key": KEY}, "open_probes": true}});
    std::fs::write(&file, config.to_string()).unwrap();
    let node = Node::start(piko(), &[], &[&format!("--config.path={}", file.display())]);
    node.ready().await;
    let token = bearer(json!({"piko": {"admin": "write"}}));
    let call = async |method: &str, path: &str| {
        send(node.admin, method, path, &[("authorization", &token)], "".into()).await.unwrap().text()
    };
    let reaches = async |series: &str, value: u8| {
        let line = format!("\n{series} {value}\n");
        eventually(&line, || async { call("GET", "/metrics").await.contains(&line).then_some(()) }).await;
    };
    for (text, failed) in [("{".to_owned(), 1), (config.to_string(), 0)] {
        std::fs::write(&file, text).unwrap();
        call("POST", "/reload").await;
        reaches("piko_config_reload_failed", failed).await;
    }

    let obstacle = data.join("revocations.tmp");
    std::fs::create_dir(&obstacle).unwrap();
    call("POST", "/revocations?id=a").await;
    reaches("piko_node_revocations_unsaved", 1).await;
    std::fs::remove_dir(&obstacle).unwrap();
    call("POST", "/revocations?id=b").await;
    reaches("piko_node_revocations_unsaved", 0).await;

    reaches("piko_node_phase{phase=\"drained\"}", 0).await;
    let _other = Node::start(piko(), &[node.gossip], &[]);
    eventually("the other node takes over", || async {
        call("POST", "/drain").await.contains("drained").then_some(())
    })
    .await;
    reaches("piko_node_phase{phase=\"drained\"}", 1).await;
}
