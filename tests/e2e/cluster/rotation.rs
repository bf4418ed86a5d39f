//! Rolling changes of how nodes authenticate each other.

use std::path::Path;

use piko_test_support::eventually;
use piko_test_support::program::{Node, cluster};
use serde_json::{Value, json};

use crate::access::login::{Browser, SHOP, setup};
use crate::certificates::tls::Files;
use crate::piko;

/// That of [`setup`].
const OLD: &str = "the-cluster-secret-of-32-bytes-0";
const NEW: &str = "the-cluster-secret-of-32-bytes-1";

/// Restarts one of two nodes with other `cluster` settings, and waits for links in both directions.
async fn restart(nodes: &mut [Node], index: usize, file: &Path, cluster: &Value) {
    let mut config: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    config["cluster"] = cluster.clone();
    std::fs::write(file, config.to_string()).unwrap();
    let other = nodes[1 - index].gossip;
    let node = &mut nodes[index];
    node.program.signal("TERM");
    node.program.ended("the node stops").await;
    node.join_next(&[other]);
    node.restart();
    node.ready().await;
    for node in &*nodes {
        eventually("both nodes respond", || async {
            (node.status("/status/config").await["nodes"].as_array()?.len() == 2).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn the_secret_rotates_node_by_node_and_logins_survive() {
    let mut setup = setup(2).await;
    let mut browser = Browser::new(&setup);
    browser.follow(SHOP, 4).await;
    let unused = browser.cookies.clone();
    let mut cookies = browser.cookies;
    let steps = [
        json!({"secret": OLD, "accepted_secret": NEW}),
        json!({"secret": NEW, "accepted_secret": OLD}),
        json!({"secret": NEW}),
    ];
    for step in steps {
        for index in [1, 0] {
            restart(&mut setup.nodes, index, &setup.file, &step).await;
            let status = setup.nodes[0].status("/status/config").await;
            assert_eq!(status["secrets_consistent"], index == 0, "{step}: {status}");
            let mut browser = Browser::new(&setup);
            browser.cookies = cookies;
            for node in &setup.nodes {
                node.routes("open", 200).await;
                assert_eq!(node.metric(r#"piko_gossip_dropped_total{reason="unproved"}"#).await, 0.0);
            }
            for _ in &setup.nodes {
                assert_eq!(browser.get(SHOP, &[]).await.status, 200, "{step}");
            }
            cookies = browser.cookies;
        }
    }
    let mut browser = Browser::new(&setup);
    browser.cookies = unused;
    assert_eq!(browser.error(SHOP, &[]).await, "401 unauthenticated");
}

#[tokio::test]
async fn a_node_that_skips_the_first_step_cannot_join() {
    let nodes = cluster(piko(), 1, &["--cluster.secret", OLD]).await;
    let flags = ["--cluster.secret", NEW, "--cluster.accepted-secret", OLD, "--cluster.join-timeout=1s"];
    let mut early = Node::start(piko(), &[nodes[0].gossip], &flags);
    assert_eq!(early.program.ended("the node gives up").await.code(), Some(1));
}

/// The order of docs/guides/tls.md.
#[tokio::test]
async fn peer_tls_is_turned_on_in_two_rolling_restarts() {
    let files = Files::make();
    let [file, ca, cert, key] = ["piko.yaml", "ca", "cert", "key"].map(|name| files.path(name));
    std::fs::write(&file, json!({"cluster": {"secret": OLD}}).to_string()).unwrap();
    let mut nodes = cluster(piko(), 2, &["--config.path", file.to_str().unwrap()]).await;
    let present =
        json!({"cert": cert, "key": key, "client": {"cert": cert, "key": key, "insecure_skip_verify": true}});
    let verify = json!({"cert": cert, "key": key, "client_cas": ca, "client": {"cert": cert, "key": key, "root_cas": ca}});
    for tls in [present, verify] {
        for index in 0..2 {
            restart(&mut nodes, index, &file, &json!({"secret": OLD, "peer": {"tls": tls}})).await;
        }
    }
}

#[tokio::test]
async fn a_reload_reports_a_new_secret_in_the_same_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, OLD).unwrap();
    let node = Node::start(piko(), &[], &["--cluster.secret-file", file.path().to_str().unwrap()]);
    node.ready().await;
    std::fs::write(&file, NEW).unwrap();
    node.program.signal("HUP");
    let is_report = |line: &str| line.contains("need a restart") && line.contains("cluster.secret_file");
    eventually("the log names the key", || async { node.program.log().lines().any(is_report).then_some(()) })
        .await;
}
