//! `/status/config`.

use piko_test_support::program::run;

use super::*;

#[tokio::test]
async fn nodes_with_different_files_are_reported() {
    let cluster =
        Cluster::start(2, json!({ "proxy": { "endpoints": { "shop": { "internal": true } } } })).await;
    let node = &cluster.nodes[0];
    let digests = async || {
        let status = call(node, "GET /status/config", "").await;
        let overview = call(node, "GET /status/overview", "").await;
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

#[tokio::test]
async fn nodes_with_different_keys_from_one_source_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| {
        let path = dir.path().join(name).display().to_string();
        assert!(run(piko(), &["token", "key", &path, "-a", "ES256"]).status.success());
        serde_json::from_slice::<Value>(&std::fs::read(path + ".jwks.json").unwrap()).unwrap()["keys"][0]
            .take()
    });
    let file = dir.path().join("keys.json");
    let publish = |keys: &[&Value]| std::fs::write(&file, json!({ "keys": keys }).to_string()).unwrap();
    publish(&[&old, &new]);
    let auth = json!({ "jwks": { "endpoint": format!("file://{}", file.display()) } });
    let cluster = Cluster::start(2, json!({ "proxy": { "auth": auth } })).await;
    // The order of the keys does not count.
    for (keys, is_consistent) in [(&[&new][..], false), (&[&new, &old], true)] {
        publish(keys);
        cluster.reload(1, |_| {}).await;
        let status = eventually("the status follows the keys", || async {
            Some(call(&cluster.nodes[0], "GET /status/config", "").await)
                .filter(|status| status["consistent"] == is_consistent && status["nodes"][1].is_object())
        })
        .await;
        assert_eq!(
            status["nodes"][0]["digest"], status["nodes"][1]["digest"],
            "as a node of 0.5.0 computes it"
        );
    }
}
