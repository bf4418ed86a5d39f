//! `/status/endpoint`: one endpoint's policy, agents and rates across the cluster.

use piko_test_support::client::get;
use piko_test_support::eventually;
use piko_test_support::program::{agent, cluster};
use piko_test_support::service::Service;
use serde_json::json;

use crate::piko;

#[tokio::test]
async fn an_endpoint_is_reported_across_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("server.yaml");
    std::fs::write(&config, "proxy: {endpoints: {shop: {access: {deny_ips: [203.0.113.0/24]}}}}").unwrap();
    let nodes = cluster(piko(), 2, &[&format!("--config.path={}", config.display())]).await;
    let service = Service::start("one").await;
    let _agents = [(0, "shop"), (1, "shop"), (1, "shop-api")]
        .map(|(node, name)| agent(piko(), nodes[node].upstream, &format!("{name}/{}", service.addr), &[]));
    nodes[0].routes("shop-api", 200).await;

    let view = eventually("both agents, and the other node's requests", || async {
        nodes[1].routes("shop", 200).await;
        let view = nodes[0].status("/status/endpoint?name=shop").await;
        let is_complete = view["upstreams"] == 2 && view["agents"].as_array()?.len() == 2;
        (is_complete && view["per_s"].as_f64()? > 0.0).then_some(view)
    })
    .await;
    assert_ne!(view["agents"][0]["node"], view["agents"][1]["node"], "{view}");
    assert_eq!((&view["agents"][0]["protocols"], &view["more_upstreams"]), (&json!(["http"]), &json!(0)));
    assert_eq!(view["policy"][0]["pattern"], "shop", "{view}");
    assert!(view["policy"][0]["rules"].to_string().contains("deny_ips"), "{view}");
    assert!(view["nodes"].as_array().unwrap().iter().all(|node| node["responded"] == true), "{view}");

    let unknown = nodes[0].status("/status/endpoint?name=acme%2Fnobody").await;
    assert_eq!((&unknown["endpoint"], &unknown["agents"]), (&json!("acme/nobody"), &json!([])));
    for query in ["", "?name=", "?name=a%20b"] {
        let response = get(nodes[0].admin, &format!("/status/endpoint{query}"), &[]).await.unwrap();
        assert!(response.status == 400 && response.header("x-piko-error") == "bad_query", "{query}");
    }
    for script in ["/ui/endpoint.js", "/ui/chart.js"] {
        let response = get(nodes[0].admin, script, &[]).await.unwrap();
        assert!(response.header("content-type").starts_with("text/javascript"), "{script}");
    }
}

#[tokio::test]
async fn an_endpoint_has_its_url_its_protection_and_the_names_of_its_agents() {
    let nodes = cluster(piko(), 1, &["--proxy.public-url=https://*.example.com"]).await;
    let _agent = agent(piko(), nodes[0].upstream, "shop/localhost:1", &["--connect.name=till"]);
    let view = eventually("the agent is listed", || async {
        let view = nodes[0].status("/status/endpoint?name=shop").await;
        (view["upstreams"] == 1 && view["agents"][0].is_object()).then_some(view)
    })
    .await;
    assert_eq!(view["url"], "https://shop.example.com", "{view}");
    assert_eq!(view["protection"], "open", "{view}");
    assert_eq!(view["agents"][0]["name"], "till", "{view}");

    let unknown = nodes[0].status("/status/endpoint?name=nobody").await;
    assert!(unknown["url"].is_null() && unknown["protection"].is_null(), "{unknown}");
}
