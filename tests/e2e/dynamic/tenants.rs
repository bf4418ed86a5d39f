//! Tenants that are added and removed at run time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use piko_test_support::require;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

const SHARED: &str = "the-shared-secret-of-32-bytes-0000";
const AGENTS: &str = "the-secret-of-acmes-agents-0000000";
const CLIENTS: &str = "the-secret-of-acmes-clients-000000";

#[tokio::test]
async fn the_first_tenant_locks_out_no_other_agent_and_a_deleted_one_stays_closed() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster =
        Cluster::with_store(2, &redis, json!({ "upstream": { "auth": { "hmac_secret_key": SHARED } } }))
            .await;
    let node = &cluster.nodes[1];
    let tenant = json!({
        "proxy": { "domains": ["acme.example"], "auth": { "hmac_secret_key": CLIENTS } },
        "upstream": { "auth": { "hmac_secret_key": AGENTS } },
    });
    let written = call(node, "PUT /config/tenants/acme", &tenant.to_string()).await;
    call(node, "PUT /config/endpoints/acme/shop", "{hosts: [www.example.org]}").await;

    let claims = json!({ "piko": { "endpoints": ["shop", "blog"] } });
    let _shared = cluster.agent(&["blog"], &["--connect.token", &sign_with(SHARED, claims.clone())]);
    let _own = cluster.agent(
        &["shop"],
        &["--connect.tenant-id=acme", "--connect.token", &sign_with(AGENTS, claims.clone())],
    );
    reaches(node, "blog", "200").await;
    let bearer = format!("Bearer {}", sign_with(CLIENTS, claims));
    let with_token =
        async || outcome_with(node, &[("host", "shop.acme.example"), ("authorization", &bearer)]).await;
    eventually("the tenant is served", || async { (with_token().await == "200").then_some(()) }).await;
    assert_eq!(outcome_with(node, &[("host", "www.example.org")]).await, "missing_authorization");

    let mut read = call(node, "GET /config/tenants/acme", "").await;
    let shown = [
        written.to_string(),
        read.to_string(),
        call(node, "GET /config", "").await.to_string(),
        node.program.log(),
    ]
    .concat();
    assert!(!shown.contains(AGENTS) && !shown.contains(CLIENTS), "{shown}");
    read["proxy"]["domains"] = json!(["acme.example", "acme.test"]);
    assert_eq!(
        call(node, "PUT /config/tenants/acme", &read.to_string()).await["changes"][0]["keys"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    assert_eq!(with_token().await, "200", "the redacted keys were kept");

    call(node, "DELETE /config/tenants/acme", "").await;
    assert_eq!(outcome_with(node, &[("host", "www.example.org")]).await, "policy_unavailable");
    assert_eq!(outcome(node, "blog").await, "200");
}

#[tokio::test]
async fn the_domain_of_a_deleted_tenant_reaches_no_anonymous_agent() {
    require!("redis-server");
    let redis = Redis::start().await;
    let mut cluster = Cluster::with_store(1, &redis, json!({})).await;
    let _agent = cluster.agent(&["shop"], &[]);
    let host = [("host", "shop.acme.example")];
    let node = &cluster.nodes[0];
    reaches(node, "shop", "200").await;
    assert_eq!(outcome_with(node, &host).await, "200", "without tenants, any host selects it");
    call(node, "PUT /config/tenants/acme", "{proxy: {domains: [acme.example]}}").await;
    call(node, "DELETE /config/tenants/acme", "").await;
    cluster.add().ready().await;
    for node in &cluster.nodes {
        reaches(node, "shop", "200").await;
        assert_eq!(outcome_with(node, &host).await, "missing_endpoint");
        assert_eq!(outcome_with(node, &[("host", "shop.other.example")]).await, "200");
    }
}

#[tokio::test]
async fn a_domain_that_a_tenant_loses_does_not_fall_to_the_domain_around_it() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(2, &redis, json!({ "proxy": { "domains": ["test"] } })).await;
    let _agent = cluster.agent(&["acme", "dropped", "shop"], &[]);
    let writer = &cluster.nodes[0];
    call(writer, "PUT /config/tenants/acme", "{proxy: {domains: [acme.test, Dropped.test]}}").await;
    call(writer, "PUT /config/tenants/acme", "{proxy: {domains: [acme.test]}}").await;
    call(writer, "DELETE /config/tenants/acme", "").await;
    for node in &cluster.nodes {
        for name in ["acme", "dropped", "shop"] {
            reaches(node, name, "200").await;
        }
        for host in ["acme.test", "dropped.test", "shop.acme.test"] {
            assert_eq!(outcome_with(node, &[("host", host)]).await, "missing_endpoint", "{host}");
            let by_name = [("host", host), ("x-piko-endpoint", "shop")];
            assert_eq!(outcome_with(node, &by_name).await, "missing_endpoint", "{host}");
        }
        assert_eq!(outcome_with(node, &[("host", "shop.test")]).await, "200");
    }

    call(writer, "PUT /config/endpoints/acme", "{hosts: [acme.test]}").await;
    for node in &cluster.nodes {
        assert_eq!(outcome_with(node, &[("host", "acme.test")]).await, "200", "an entry can take the host");
    }
}

#[tokio::test]
async fn neither_a_wider_wildcard_nor_an_agent_takes_a_former_domain() {
    require!("redis-server");
    let redis = Redis::start().await;
    let config = json!({
        "upstream": { "auth": { "hmac_secret_key": SHARED } },
        "proxy": { "endpoints": { "shop": { "hosts": ["*.pool.test"] } } },
    });
    let cluster = Cluster::with_store(2, &redis, config).await;
    let writer = &cluster.nodes[0];
    call(writer, "PUT /config/tenants/acme", "{proxy: {domains: [acme.pool.test, acme.example]}}").await;
    call(writer, "DELETE /config/tenants/acme", "").await;
    let _owner = cluster.claimant("other.example", SHARED);
    for node in &cluster.nodes {
        host_gives(node, "www.pool.test", "200").await;
        for host in ["acme.pool.test", "www.acme.pool.test"] {
            assert_eq!(outcome_with(node, &[("host", host)]).await, "missing_endpoint", "{host}");
        }
    }
    for host in ["www.acme.example", "*.acme.example"] {
        let agent = cluster.claimant(host, SHARED);
        eventually("the claim is refused", || async {
            agent.log().contains("a tenant once had").then_some(())
        })
        .await;
    }

    call(writer, "PUT /config/endpoints/blog", "{hosts: ['*.acme.example']}").await;
    assert_eq!(outcome_with(writer, &[("host", "www.acme.example")]).await, "endpoint_unknown");
}

#[tokio::test]
async fn a_router_does_not_serve_a_former_domain() {
    require!("redis-server");
    let redis = Redis::start().await;
    let routes = json!({ "routes": [{ "path": "/", "endpoint": "shop" }] });
    let router = json!({ "name": "all", "path": "builtin:path-router", "config": routes, "timeout": "5s" });
    let cluster = Cluster::with_store(1, &redis, json!({ "plugins": [router] })).await;
    let node = &cluster.nodes[0];
    let _agent = cluster.agent(&["shop"], &[]);
    call(node, "PUT /config/tenants/acme", "{proxy: {domains: [acme.example]}}").await;
    call(node, "DELETE /config/tenants/acme", "").await;
    host_gives(node, "localhost", "200").await;
    assert_eq!(outcome_with(node, &[("host", "shop.acme.example")]).await, "missing_endpoint");
}

#[tokio::test]
async fn a_domain_that_is_widened_past_proxy_domains_is_closed_to_its_namesake() {
    require!("redis-server");
    let redis = Redis::start().await;
    let config = json!({
        "upstream": { "auth": { "hmac_secret_key": SHARED } },
        "proxy": { "domains": ["app.saas.test"] },
    });
    let cluster = Cluster::with_store(1, &redis, config).await;
    let node = &cluster.nodes[0];
    call(node, "PUT /config/tenants/acme", "{proxy: {domains: [shop.app.saas.test]}}").await;
    call(node, "PUT /config/tenants/acme", "{proxy: {domains: [saas.test]}}").await;
    assert_eq!(outcome_with(node, &[("host", "shop.app.saas.test")]).await, "missing_endpoint");
    let agent = cluster.claimant("shop.app.saas.test", SHARED);
    eventually("the claim is refused", || async { agent.log().contains("a tenant once had").then_some(()) })
        .await;
}

#[tokio::test]
async fn a_tenant_keeps_a_domain_that_it_widens() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, json!({})).await;
    let node = &cluster.nodes[0];
    let auth = json!({ "hmac_secret_key": CLIENTS });
    for domain in ["eu.acme.test", "acme.test"] {
        let tenant = json!({ "proxy": { "domains": [domain], "auth": auth } });
        call(node, "PUT /config/tenants/acme", &tenant.to_string()).await;
    }
    assert_eq!(outcome_with(node, &[("host", "eu.acme.test")]).await, "missing_authorization");
}

#[tokio::test]
async fn a_write_that_contests_an_agents_claim_is_refused_until_an_entry_holds_it() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster =
        Cluster::with_store(2, &redis, json!({ "upstream": { "auth": { "hmac_secret_key": SHARED } } }))
            .await;
    let node = &cluster.nodes[1];
    let _agent = cluster.claimant("*.eu.org.test", SHARED);
    host_gives(node, "www.eu.org.test", "200").await;
    let tenant = format!("tenants: {{acme: {{domains: [org.test], auth: {{hmac_secret_key: {CLIENTS}}}}}}}");
    for entries in [tenant.as_str(), "endpoints: {acme/a: {hosts: ['*.eu.org.test']}}"] {
        let refused = call_with(node, "PUT /config", &[], &format!("proxy: {{{entries}}}")).await;
        assert!(
            refused.status == 422 && refused.text().contains("entry endpoints/shop"),
            "{}",
            refused.text()
        );
    }
    call(node, "PUT /config/endpoints/shop", "{hosts: ['*.eu.org.test']}").await;
    call(node, "PUT /config", &format!("proxy: {{{tenant}}}")).await;
    host_gives(node, "www.eu.org.test", "missing_authorization").await;
}

/// Responds to every request with `head`, and counts them.
async fn server(head: String) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let requests = Arc::<AtomicUsize>::default();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let counted = requests.clone();
    tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            let _ = connection.read(&mut [0; 4096]).await;
            counted.fetch_add(1, Relaxed);
            let _ = connection
                .write_all(
                    format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").as_bytes(),
                )
                .await;
        }
    });
    (url, requests)
}

#[tokio::test]
async fn an_entry_makes_a_node_call_only_allowed_urls() {
    require!("redis-server");
    let (other, calls_to_other) = server("200 OK".into()).await;
    let (allowed, calls) = server(format!("302 Found\r\nlocation: {other}")).await;
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, json!({ "dynamic": { "allowed_urls": [allowed] } })).await;
    let node = &cluster.nodes[0];
    let tenant = |url: &str| {
        json!({ "proxy": { "domains": ["acme.example"], "auth": { "jwks": { "endpoint": url } } } })
            .to_string()
    };
    let endpoint =
        |url: &str| json!({ "access": { "any_of": [{ "forward_auth": { "url": url } }] } }).to_string();
    assert_eq!(call_with(node, "PUT /config/tenants/acme", &[], &tenant(&other)).await.status, 422);
    assert_eq!(call_with(node, "PUT /config/endpoints/shop", &[], &endpoint(&other)).await.status, 422);

    call(node, "PUT /config/tenants/acme", &tenant(&allowed)).await;
    eventually("the key set fails", || async {
        node.program.log().contains("responded with 302").then_some(())
    })
    .await;
    call(node, "PUT /config/endpoints/shop", &endpoint(&allowed)).await;
    assert_eq!(outcome(node, "shop").await, "302");
    assert_eq!((calls.load(Relaxed) >= 2, calls_to_other.load(Relaxed)), (true, 0));

    assert_eq!(cluster.reload(0, |config| config["dynamic"]["allowed_urls"] = json!([])).await.status, 200);
    assert_eq!(outcome(node, "shop").await, "policy_unavailable");
    assert_eq!(outcome_with(node, &[("host", "blog.acme.example")]).await, "policy_unavailable");
    call(node, "PUT /config/endpoints/blog", "{}").await;
}

#[tokio::test]
async fn a_name_under_a_tenants_domain_needs_its_endpoint() {
    let mut config = vendor::config();
    config["proxy"]["tenants"] = json!({ "acme": { "domains": ["acme.test"] } });
    let cluster = Cluster::start(1, config).await;
    for (grant, label, is_granted) in [
        ("other", "shop", true),
        ("*", "prod", false),
        ("*", "*", false),
        ("*", "shop2", true),
        ("www", "www", true),
    ] {
        let token = vendor::token("acme", json!({ "hosts": [format!("{grant}.acme.test")] }));
        match vendor::listen(&cluster, "acme", &token, &format!("http shop --host={label}.acme.test")).await {
            Ok(_) => assert!(is_granted, "{label}"),
            Err(log) => assert!(!is_granted && log.contains("needs the endpoint"), "{log}"),
        }
    }
}

#[tokio::test]
async fn a_prefix_that_matches_a_tenant_is_reported_in_either_order() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, vendor::config()).await;
    let pattern = async || call(&cluster.nodes[0], "PUT /config/endpoints/dev-*", "{}").await;
    assert_eq!(pattern().await["warnings"], json!([]));
    for written in [vendor::create(&cluster.nodes[0], "dev-co").await, pattern().await] {
        assert!(written["warnings"].to_string().contains("of the tenant dev-co"), "{written}");
    }
}

#[tokio::test]
async fn a_block_and_its_lift_have_their_own_events() {
    let cluster = Cluster::start(1, vendor::config()).await;
    let node = &cluster.nodes[0];
    for action in ["block", "lift"] {
        call(node, &format!("POST /revocations?tenant=acme&{action}=true"), "").await;
    }
    let events = call(node, "GET /status/events", "").await.to_string();
    assert!(events.contains(r#""blocked":true"#) && events.contains("block.lifted"), "{events}");
}
