//! `dynamic.url`.

use std::net::SocketAddr;

use piko_test_support::nginx::NginxProcess;
use piko_test_support::{free_addr, require};

use super::*;

/// NGINX with one file, behind a bearer token.
pub(super) struct Origin {
    addr: SocketAddr,
    dir: TempDir,
    nginx: Option<NginxProcess>,
}

impl Origin {
    pub(super) fn new(document: &str) -> Origin {
        let origin = Origin { addr: free_addr(), dir: tempfile::tempdir().unwrap(), nginx: None };
        origin.write("token", "the-token-of-the-nodes\n");
        origin.write("piko.yaml", document);
        origin
    }

    pub(super) async fn start(&mut self) {
        let addr = self.addr;
        let root = self.dir.path().display();
        let config = format!(
            "events {{}} http {{ server {{ listen {addr}; root {root}; access_log {root}/access.log;
               if ($http_authorization != 'Bearer the-token-of-the-nodes') {{ return 401; }} }} }}"
        );
        self.nginx = Some(NginxProcess::start(config, addr).await);
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.path().join("next"), text).unwrap();
        std::fs::rename(self.dir.path().join("next"), self.dir.path().join(name)).unwrap();
    }

    fn serve(&self, endpoints: &str) {
        self.write("piko.yaml", &document(endpoints));
    }

    pub(super) fn config(&self) -> Value {
        let url = format!("http://{}/piko.yaml?key=a-secret-query", self.addr);
        let token_file = self.dir.path().join("token");
        json!({ "dynamic": { "url": url, "token_file": token_file, "interval": "50ms" } })
    }
}

fn document(endpoints: &str) -> String {
    format!("proxy: {{endpoints: {{{endpoints}}}}}")
}

#[tokio::test]
async fn a_guarded_domain_that_the_document_releases_is_reported() {
    require!("nginx");
    let with_domains = |domains: &[&str]| {
        let auth = json!({ "hmac_secret_key": "the-secret-of-the-clients-of-acme-0" });
        json!({ "proxy": { "tenants": { "acme": { "domains": domains, "auth": auth } } } }).to_string()
    };
    let mut origin = Origin::new(&with_domains(&["acme.test", "dropped.test"]));
    origin.start().await;
    let mut config = origin.config();
    config["proxy"] = json!({ "domains": ["test"] });
    let cluster = Cluster::start(1, config).await;
    let log = || cluster.nodes[0].program.log();
    origin.write("piko.yaml", &with_domains(&["acme.test"]));
    eventually("the node warns", || async { log().contains("at or under dropped.test").then_some(()) }).await;
    assert!(!log().contains("at or under acme.test"));
    origin.write("piko.yaml", "{}");
    eventually("it warns again", || async { log().contains("at or under acme.test").then_some(()) }).await;
}

#[tokio::test]
async fn nodes_follow_the_document_and_keep_the_last_good_one() {
    require!("nginx");
    let mut origin = Origin::new(&document(&format!("shop: {PRIVATE}")));
    origin.start().await;
    let cluster = Cluster::start(2, origin.config()).await;
    let _agent = cluster.agent(&["shop", "blog"], &[]);
    let node = &cluster.nodes[1];
    assert_eq!(outcome(node, "shop").await, "access_denied", "a ready node has the document");
    reaches(node, "blog", "200").await;
    eventually("a poll is conditional", || async {
        std::fs::read_to_string(origin.dir.path().join("access.log")).ok()?.contains(" 304 ").then_some(())
    })
    .await;
    assert_eq!(
        call_with(node, "PUT /config/endpoints/shop", &[], "{}").await.header("x-piko-error"),
        "config_read_only"
    );

    // Of the same size, and often within one second, so NGINX gives them the same ETag.
    for (closed, open) in [("blog", "shop"), ("shop", "blog"), ("blog", "shop"), ("shop", "blog")] {
        origin.serve(&format!("{closed}: {PRIVATE}"));
        reaches(node, closed, "access_denied").await;
        assert_eq!(outcome(node, open).await, "200");
    }
    for (text, error) in [
        (String::new(), "the document: expected keys"),
        ("proxy:\n  endpoints:\n".into(), "proxy.endpoints: expected keys"),
        ("<html>Sign in</html>".into(), "the document: expected keys"),
        ("proxy: {endpoints: {shop: {".into(), "line "),
        ("proxy: {endpionts: {}}".into(), "proxy.endpionts: unknown key"),
        ("#".repeat((16 << 20) + 1), "larger than"),
    ] {
        origin.write("piko.yaml", &text);
        source_error(node, error).await;
        assert_eq!(outcome(node, "shop").await, "access_denied", "{error}");
    }
    origin.write("token", "expired");
    source_error(node, "401").await;
    origin.nginx = None;
    source_error(node, "refused").await;
    assert_eq!(outcome(node, "shop").await, "access_denied");

    origin.write("token", "the-token-of-the-nodes");
    origin.write("piko.yaml", "{}");
    origin.start().await;
    reaches(node, "shop", "200").await;
    eventually("the change is logged", || async {
        node.program.log().contains("weakened a guard: proxy.endpoints.shop.access").then_some(())
    })
    .await;
    let log = node.program.log();
    assert!(!log.contains("a-secret-query") && !log.contains("the-token-of-the-nodes"), "{log}");
}

#[tokio::test]
async fn an_invalid_entry_closes_only_its_own_endpoint() {
    require!("nginx");
    let mut origin = Origin::new(&document(&format!("shop: {{acess: {{}}}}, wiki: {PRIVATE}, fixed: {{}}")));
    origin.start().await;
    let mut config = origin.config();
    config["proxy"] = json!({ "endpoints": { "fixed": { "access": { "deny_ips": ["127.0.0.1"] } } } });
    let cluster = Cluster::start(1, config).await;
    let _agent = cluster.agent(&["shop", "blog", "wiki", "fixed"], &[]);
    let node = &cluster.nodes[0];
    reaches(node, "blog", "200").await;
    assert_eq!(outcome(node, "shop").await, "policy_unavailable");
    assert_eq!(outcome_with(node, &[("host", "SHOP.example.com")]).await, "policy_unavailable");
    assert_eq!([outcome(node, "wiki").await, outcome(node, "fixed").await], ["access_denied"; 2]);
    let errors = status(node).await["errors"].clone();
    assert_eq!(errors[0]["closed"], false, "{errors}");
    assert_eq!(errors[1]["error"], "proxy.endpoints.shop.acess: unknown key; did you mean `access`?");
    assert!(call_with(node, "GET /metrics", &[], "").await.text().contains("\npiko_config_errors 2\n"));
    origin.serve("shop: {}");
    reaches(node, "shop", "200").await;
}

#[tokio::test]
async fn a_node_is_ready_only_with_the_source_or_a_saved_copy() {
    require!("nginx");
    let mut origin = Origin::new(&document(&format!("shop: {PRIVATE}")));
    let mut cluster = Cluster::new(origin.config()).await;
    listening(cluster.add()).await;
    let _agent = cluster.agent(&["shop", "blog"], &[]);
    let node = &mut cluster.nodes[0];
    source_error(node, "refused").await;
    assert_eq!(get(node.admin, "/ready", &[]).await.unwrap().status, 503);
    assert_eq!(outcome(node, "blog").await, "policy_unavailable");
    origin.start().await;
    node.ready().await;
    reaches(node, "blog", "200").await;

    let revision = status(node).await["revision"].clone();
    origin.nginx = None;
    // The next poll starts after the copy was saved.
    source_error(node, "refused").await;
    node.program.kill();
    node.restart();
    node.ready().await;
    assert_eq!(outcome(node, "shop").await, "access_denied");
    assert_eq!(status(node).await["revision"], revision);
    let refused = cluster.reload(0, |config| config["dynamic"] = json!({})).await;
    assert!(refused.text().contains("needs a restart"), "{}", refused.text());
}

#[tokio::test]
async fn a_deleted_tenant_is_closed_on_a_node_that_never_knew_it() {
    require!("nginx");
    const KEY: &str = "the-secret-of-the-tenant-acme-0000";
    let auth = json!({ "hmac_secret_key": KEY });
    let endpoints = json!({ "acme/shop": { "hosts": ["www.example.org"] } });
    let with_tenant = json!({
        "proxy": { "endpoints": endpoints, "tenants": { "acme": { "auth": auth } } },
        "upstream": { "tenants": [{ "id": "acme", "auth": auth }] },
    });
    let mut origin = Origin::new(&with_tenant.to_string());
    origin.start().await;
    let mut cluster = Cluster::start(1, origin.config()).await;
    let token = sign_with(KEY, json!({ "piko": { "endpoints": ["shop"] } }));
    let _agent = cluster.agent(&["shop"], &["--connect.tenant-id=acme", "--connect.token", &token]);
    let host = ("host", "www.example.org");
    let bearer = format!("Bearer {token}");
    eventually("the tenant is served", || async {
        (outcome_with(&cluster.nodes[0], &[host, ("authorization", &bearer)]).await == "200").then_some(())
    })
    .await;

    origin.write("piko.yaml", &json!({ "proxy": { "endpoints": endpoints } }).to_string());
    cluster.add().ready().await;
    assert_eq!(outcome_with(&cluster.nodes[1], &[host]).await, "policy_unavailable");
}

#[tokio::test]
async fn a_new_tenants_agent_and_a_reload_do_not_wait_for_the_interval() {
    require!("nginx");
    const KEY: &str = "the-secret-of-acmes-agents-0000000";
    let mut origin = Origin::new("{}");
    origin.start().await;
    let mut config = origin.config();
    config["dynamic"]["interval"] = "1h".into();
    let cluster = Cluster::start(2, config).await;
    let document = json!({
        "proxy": { "tenants": { "acme": { "domains": ["acme.example"] } } },
        "upstream": { "tenants": [{ "id": "acme", "auth": { "hmac_secret_key": KEY } }] },
    });
    origin.write("piko.yaml", &document.to_string());
    let token = sign_with(KEY, json!({ "piko": { "endpoints": ["shop"] } }));
    let _agent = cluster.agent(&["shop"], &["--connect.tenant-id=acme", "--connect.token", &token]);
    eventually("the other node serves the tenant", || async {
        (outcome_with(&cluster.nodes[1], &[("host", "shop.acme.example")]).await == "200").then_some(())
    })
    .await;

    origin.write("piko.yaml", &document.to_string().replace("domains", "domians"));
    assert_eq!(cluster.reload(0, |_| {}).await.status, 200);
    eventually("the entry is invalid", || async {
        status(&cluster.nodes[0]).await["errors"].get(0).map(drop)
    })
    .await;
    assert!(!cluster.nodes[0].program.log().contains("tenant deleted"));

    origin.write("piko.yaml", "{}");
    assert_eq!(cluster.reload(1, |_| {}).await.status, 200);
    eventually("the tunnel closes", || async {
        cluster.nodes[0].program.log().contains("tenant deleted").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_host_that_an_entry_and_another_tenants_agent_claim_is_closed() {
    require!("nginx");
    const KEY: &str = "the-shared-secret-of-32-bytes-0000";
    let mut origin = Origin::new("{}");
    origin.start().await;
    let mut config = origin.config();
    config["upstream"] = json!({ "auth": { "hmac_secret_key": KEY } });
    let cluster = Cluster::start(2, config).await;
    let _agent = cluster.claimant("www.org.test", KEY);
    let contest = "proxy: {tenants: {acme: {}}, endpoints: {acme/a: {hosts: [www.org.test]}}}";
    for (document, expected) in [("{}", "200"), (contest, "policy_unavailable"), ("{}", "200")] {
        origin.write("piko.yaml", document);
        for node in &cluster.nodes {
            host_gives(node, "www.org.test", expected).await;
            assert_eq!(outcome(node, "shop").await, "200");
        }
    }
}

#[tokio::test]
async fn an_entry_wins_over_the_wildcard_of_another_tenants_agent() {
    require!("nginx");
    const KEY: &str = "the-shared-secret-of-32-bytes-0000";
    let host = "proxy: {tenants: {acme: {}}, endpoints: {acme/a: {hosts: [a.b.org.test, a.net.test]}}}";
    let domain = "proxy: {tenants: {acme: {domains: [b.org.test]}}}";
    let mut origin = Origin::new("{}");
    origin.start().await;
    let mut config = origin.config();
    config["upstream"] = json!({ "auth": { "hmac_secret_key": KEY } });
    let cluster = Cluster::start(1, config).await;
    let node = &cluster.nodes[0];
    let _agent = cluster.claimant("*.org.test", KEY);
    host_gives(node, "a.b.org.test", "200").await;
    for entry in [domain, host] {
        origin.write("piko.yaml", entry);
        host_gives(node, "a.b.org.test", "endpoint_unknown").await;
        host_gives(node, "www.org.test", "200").await;
    }

    let _late = cluster.claimant("*.net.test", KEY);
    host_gives(node, "www.net.test", "200").await;
    host_gives(node, "a.net.test", "endpoint_unknown").await;
}
