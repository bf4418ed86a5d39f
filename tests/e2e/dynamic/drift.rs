//! `/status/config`.

use super::*;

#[tokio::test]
async fn nodes_with_different_files_are_reported() {
    let cluster =
        Cluster::start(2, json!({ "proxy": { "endpoints": { "shop": { "internal": true } } } })).await;
    let node = &cluster.nodes[0];
    let digests = async || {
        let (status, overview) =
            (call(node, "GET /status/config", "").await, call(node, "GET /status/overview", "").await);
        assert_eq!(status["nodes"][0]["source"], "file");
        (status["consistent"] == true, overview["nodes"][0]["digest"] == overview["nodes"][1]["digest"])
    };
    assert_eq!(digests().await, (true, true));
    cluster.reload(1, |config| config["proxy"]["endpoints"]["shop"] = json!({})).await;
    assert_eq!(digests().await, (false, false));
    cluster.reload(1, |config| config["log"] = json!({ "level": "warn" })).await;
    assert_eq!(digests().await, (true, true));

    let digest = u64::from_str_radix(status(node).await["digest"].as_str().unwrap(), 16).unwrap();
    let metrics = call_with(node, "GET /metrics", &[], "").await.text();
    assert!(metrics.contains(&format!("\npiko_config_digest {digest}\n")), "{metrics}");
}
