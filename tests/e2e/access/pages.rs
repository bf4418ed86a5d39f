//! A page of one endpoint must not spend its visitor's access on another.

use piko_test_support::client::{HttpResponse, get, raw};
use piko_test_support::program::{Node, agent};
use piko_test_support::service::Service;
use serde_json::{Value, json};

use super::methods::{ALICE, basic};
use crate::agent::destinations::config as config_flag;
use crate::piko;
use crate::policies::cluster::{PolicyCluster, received};
use crate::tokens::{KEY, sign, token_for};

const BLOG: &str = "blog.example.test";
const VISITOR: &str = "127.0.0.1";

fn config(auth_service: &Service) -> Value {
    let office = json!({"allow_ips": [VISITOR]});
    json!({"proxy": {"domains": ["example.test"], "trusted_proxies": [], "endpoints": {
        "listed": {"access": office},
        "db": {"access": office},
        "any-of": {"access": {"any_of": [{"ips": [VISITOR]}]}},
        "asks": {"access": {"any_of": [{"forward_auth": {"url": format!("http://{}", auth_service.addr)}}]}},
        "any-origin": {"access": office, "cors": {"origins": ["*"]}},
        "shared": {"access": office, "cors": {"origins": [format!("http://{BLOG}")]}},
        "shop": {"routes": [{"path": "/", "endpoint": "listed"}]},
    }}})
}

/// Sends what a browser does for `fetch("/", {headers: {"x-piko-endpoint": endpoint}})` on a page of `host`.
async fn fetch(node: &Node, host: &str, endpoint: &str) -> HttpResponse {
    let headers = [
        ("host", host),
        ("x-piko-endpoint", endpoint),
        ("sec-fetch-site", "same-origin"),
        ("cookie", "sso=1"),
    ];
    get(node.proxy, "/", &headers).await.unwrap()
}

#[tokio::test]
async fn a_page_cannot_use_its_visitors_address_at_another_endpoint() {
    let auth_service = Service::start("auth").await;
    let guarded = ["listed", "any-of", "asks", "any-origin", "own"];
    let cluster =
        PolicyCluster::start(2, &["blog", "listed", "any-of", "asks", "any-origin"], config(&auth_service))
            .await;
    let service = cluster.service("blog").addr;
    let _agent = cluster.listen(&format!("http own {service} --allow-ip {VISITOR}")).await;
    for node in &cluster.nodes {
        for endpoint in guarded {
            for page in [BLOG, "BLOG.example.test.:443", "shop.example.test"] {
                let response = fetch(node, page, endpoint).await;
                assert_eq!(response.status, 403, "{endpoint} from {page}");
                assert!(response.text().contains("cors.origins"), "{endpoint}: {}", response.text());
            }
            let own_host = format!("{endpoint}.example.test");
            assert_eq!(fetch(node, &own_host, endpoint).await.status, 200, "{endpoint} from its own page");
            assert_eq!(fetch(node, "gateway.example.test", endpoint).await.status, 200, "no endpoint's host");
            let tool = get(node.proxy, "/", &[("host", BLOG), ("x-piko-endpoint", endpoint)]).await.unwrap();
            assert_eq!(tool.status, 200, "{endpoint} from a client that is no browser");
        }
        let routed =
            get(node.proxy, "/", &[("host", "shop.example.test"), ("sec-fetch-site", "same-origin")]);
        assert_eq!(routed.await.unwrap().status, 200, "the operator's route");
    }
}

#[tokio::test]
async fn cookies_reach_another_endpoint_only_if_it_lists_the_origin() {
    let auth_service = Service::start("auth").await;
    let cluster = PolicyCluster::start(1, &["blog", "open", "shared"], config(&auth_service)).await;
    let node = &cluster.nodes[0];
    assert_eq!(received(&fetch(node, BLOG, "open").await)["headers"]["cookie"], Value::Null);
    assert_eq!(received(&fetch(node, BLOG, "shared").await)["headers"]["cookie"], json!(["sso=1"]));
    assert_eq!(fetch(node, "open.example.test", "shared").await.status, 403);
}

/// The page stays open in the browser after its agent has left.
#[tokio::test]
async fn a_page_whose_agent_has_left_cannot_open_a_tcp_connection() {
    let auth_service = Service::start("auth").await;
    let cluster = PolicyCluster::start(1, &["open"], config(&auth_service)).await;
    let node = &cluster.nodes[0];
    let service = cluster.service("open").addr;
    let _database = cluster.listen(&format!("tcp db {service}")).await;
    let mut blog = cluster.listen(&format!("http blog {service}")).await;
    blog.signal("TERM");
    blog.ended("the agent stops").await;
    node.upstreams(2).await;
    let handshake = format!(
        "GET /_piko/v1/tcp/db HTTP/1.1\r\nhost: {BLOG}\r\norigin: http://{BLOG}\r\nconnection: upgrade, close\r\n\
         upgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    let response = raw(node.proxy, handshake.as_bytes()).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 403") && response.contains("cors.origins"), "{response}");
}

#[tokio::test]
async fn a_host_that_a_plugin_routes_is_a_page() {
    let mut config = config(&Service::start("auth").await);
    config["plugins"] = json!([{"name": "routes", "path": "builtin:path-router", "endpoints": ["app"], "config": {"routes": [{"endpoint": "blog"}]}}]);
    let cluster = PolicyCluster::start(1, &["blog", "listed"], config).await;
    let node = &cluster.nodes[0];
    assert_eq!(fetch(node, "app.example.test", "listed").await.status, 403);
    assert_eq!(fetch(node, "app.example.test", "app").await.status, 200);
    assert_eq!(fetch(node, "gateway.example.test", "listed").await.status, 200);
}

#[tokio::test]
async fn a_page_cannot_use_its_visitors_address_in_another_tenant() {
    let config = json!({"proxy": {
        "trusted_proxies": [],
        "auth": {"hmac_secret_key": KEY},
        "endpoints": {"acme/wiki": {"access": {"allow_ips": [VISITOR]}}},
    }, "upstream": {"auth": {"hmac_secret_key": KEY}}});
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(piko(), &[], &[&config_flag(&dir, "server.yaml", &config)]);
    node.ready().await;
    let service = Service::start("wiki").await;
    let of_acme = sign(json!({"piko": {"tenant": "acme", "endpoints": ["wiki"]}}));
    let _agents = [token_for(&["wiki"]), of_acme.clone()].map(|token| {
        agent(
            piko(),
            node.upstream,
            &format!("wiki/{}", service.addr),
            &[&format!("--connect.token={token}")],
        )
    });
    node.upstreams(2).await;
    let bearer = format!("Bearer {of_acme}");
    let headers =
        [("host", "wiki.example.test"), ("authorization", &bearer), ("sec-fetch-site", "same-origin")];
    assert_eq!(get(node.proxy, "/", &headers[..2]).await.unwrap().status, 200, "a client that is no browser");
    assert_eq!(get(node.proxy, "/", &headers).await.unwrap().status, 403);
}

#[tokio::test]
async fn a_page_can_neither_use_nor_read_its_visitors_password() {
    let dir = tempfile::tempdir().unwrap();
    let users = dir.path().join("users");
    std::fs::write(&users, ALICE).unwrap();
    let guard = json!({"access": {"any_of": [{"basic_auth": {"file": users}}]}});
    let config = json!({"proxy": {"endpoints": {"blog": guard, "staff": guard}}});
    let cluster = PolicyCluster::start(1, &["blog", "staff", "open"], config).await;
    let credentials = basic("alice:wonderland");
    let fetch = async |host: &str, endpoint: &str| {
        let password = ("authorization", credentials.as_str());
        cluster.get(endpoint, "/", &[("host", host), ("sec-fetch-site", "same-origin"), password]).await
    };
    assert_eq!(fetch(BLOG, "staff").await.status, 401);
    assert_eq!(received(&fetch(BLOG, "open").await)["headers"]["authorization"], Value::Null);
    assert_eq!(fetch("open.example.test", "staff").await.status, 200, "only a script can have sent it");
}
