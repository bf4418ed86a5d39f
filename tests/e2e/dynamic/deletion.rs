//! The tokens, limits and entries of a deleted tenant, and the ways to bring it back.

use piko_test_support::{free_addr, require};

use super::undo::{cli, write_file};
use super::url::Origin;
use super::vendor::{accepts, create, listen, token};
use super::*;

async fn all_accept(cluster: &Cluster, token: &str, expected: bool) {
    for node in &cluster.nodes {
        assert_eq!(accepts(node, "acme", token).await, expected);
    }
}

fn without_iat() -> String {
    sign_with(vendor::VENDOR_SECRET, json!({ "piko": { "tenant": "acme", "endpoints": ["shop"] } }))
}

#[tokio::test]
async fn an_export_of_0_5_or_a_lift_undoes_a_deletion_and_a_plain_write_does_not() {
    require!("redis-server");
    let redis = Redis::start().await;
    let mut cluster = Cluster::with_store(1, &redis, vendor::config()).await;
    create(&cluster.nodes[0], "acme").await;
    let token = token("acme", json!({}));
    let export = cli(&cluster, &["export", "-"]).unwrap();
    let export = write_file(&cluster, "export", export.replace(r#","revocations":[]"#, ""));

    call(&cluster.nodes[0], "PUT /config", "{}").await;
    assert!(create(&cluster.nodes[0], "acme").await["warnings"].to_string().contains("--lift"));
    cluster.add().ready().await;
    all_accept(&cluster, &token, false).await;
    assert!(cli(&cluster, &["apply", "-f", &export, "--dry-run"]).unwrap().contains("undoes the deletion"));
    all_accept(&cluster, &token, false).await;
    let later = write_file(&cluster, "later", cli(&cluster, &["export", "-"]).unwrap());
    for (file, expected) in [(&later, false), (&export, true), (&later, false)] {
        cli(&cluster, &["apply", "-f", file]).unwrap();
        all_accept(&cluster, &token, expected).await;
    }
    assert!(cli(&cluster, &["token", "revoke", "--tenant=acme", "--lift"]).unwrap().contains("undid"));
    all_accept(&cluster, &token, true).await;
}

#[tokio::test]
async fn leaving_the_file_or_a_polled_document_ends_the_tokens_of_the_shared_key() {
    require!("nginx");
    let mut origin = Origin::new("proxy: {tenants: {zenith: {}}}");
    origin.start().await;
    let mut config = vendor::config();
    config["dynamic"] = origin.config()["dynamic"].take();
    config["proxy"]["tenants"] = json!({ "acme": {} });
    let cluster = Cluster::start(1, config).await;
    let node = &cluster.nodes[0];
    let [acme, zenith] = ["acme", "zenith"].map(|id| token(id, json!({})));
    assert!(accepts(node, "acme", &acme).await);
    assert_eq!(cluster.reload(0, |file| file["proxy"]["tenants"] = json!({})).await.status, 200);
    assert!(!accepts(node, "acme", &acme).await && accepts(node, "zenith", &zenith).await);
    origin.write("piko.yaml", "{}");
    eventually("the token is refused", || async { (!accepts(node, "zenith", &zenith).await).then_some(()) })
        .await;
}

#[tokio::test]
async fn a_restart_without_a_tenant_ends_its_tokens() {
    let mut config = vendor::config();
    config["proxy"]["tenants"] = json!({ "acme": {}, "zenith": {} });
    let mut cluster = Cluster::start(1, config).await;
    let [acme, zenith] = ["acme", "zenith"].map(|id| token(id, json!({})));
    cluster.config["proxy"]["tenants"] = json!({ "zenith": {} });
    std::fs::write(cluster.file(0), cluster.config.to_string()).unwrap();
    let node = &mut cluster.nodes[0];
    for _ in 0..2 {
        node.program.kill();
        node.restart();
        node.ready().await;
        assert!(!accepts(node, "acme", &acme).await && accepts(node, "zenith", &zenith).await);
    }
}

#[tokio::test]
async fn a_successor_inherits_no_rate_limit_and_no_restored_entry() {
    require!("redis-server");
    let redis = Redis::start().await;
    let other = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, vendor::config()).await;
    let node = &cluster.nodes[0];
    call(node, "PUT /config/endpoints/*/shop", "{rate_limit: {requests: 1, per: 1h, by: endpoint}}").await;
    for _ in 0..2 {
        create(node, "acme").await;
        for expected in ["endpoint_unknown", "rate_limited"] {
            assert_eq!(outcome_with(node, &[("host", "shop.acme.example.com")]).await, expected);
        }
        call(node, "DELETE /config/tenants/acme", "").await;
    }
    call(node, "PUT /config/endpoints/acme/blog", PRIVATE).await;
    let new = Cluster::with_store(1, &other, vendor::config()).await;
    call(&new.nodes[0], "PUT /config", &cli(&cluster, &["export", "-"]).unwrap()).await;
    let refused = call_with(&new.nodes[0], "PUT /config/tenants/acme", &[], "{}").await;
    assert!(refused.text().contains("acme/blog is left"), "{}", refused.text());
}

#[tokio::test]
async fn a_restore_closes_and_names_what_an_agent_has_taken_since() {
    require!("redis-server");
    let redis = Redis::start().await;
    let port = free_addr();
    let mut config = vendor::config();
    config["proxy"]["ports"] = json!({ "bind_ip": port.ip(), "range": format!("{0}-{0}", port.port()) });
    let cluster = Cluster::with_store(1, &redis, config).await;
    let node = &cluster.nodes[0];
    create(node, "zenith").await;
    call(node, "PUT /config/endpoints/db", &format!("{{port: {}}}", port.port())).await;
    let export = cli(&cluster, &["export", "-"]).unwrap();
    call(node, "DELETE /config/endpoints/db", "").await;
    let token = token("zenith", json!({ "ports": ["auto"] }));
    let _agent = listen(&cluster, "zenith", &token, "tcp shop --remote-port=auto").await.unwrap();

    let warnings = call(node, "PUT /config", &export).await["warnings"].to_string();
    assert!(warnings.contains("is now closed: endpoints/db and an agent of zenith/shop"), "{warnings}");
    let owner = async || call(node, "GET /status/claims", "").await[0]["endpoint"].take();
    assert_eq!(owner().await, "~closed/address");
    call(node, "PUT /config/endpoints/other", "{}").await;
    call(node, "POST /revocations?tenant=zenith&block=true", "").await;
    eventually("the block frees the port", || async { (owner().await == "db").then_some(()) }).await;
}

#[tokio::test]
async fn a_lift_admits_no_deleted_tenant_and_a_repeated_one_no_predecessor() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, vendor::config()).await;
    let node = &cluster.nodes[0];
    let lift = "POST /revocations?tenant=acme&lift=true";
    create(node, "acme").await;
    call(node, "DELETE /config/tenants/acme", "").await;
    assert!(call_with(node, lift, &[], "").await.text().contains("put it back first"));
    create(node, "acme").await;
    for request in ["POST /revocations?tenant=acme&block=true", lift, lift] {
        call(node, request, "").await;
        all_accept(&cluster, &without_iat(), false).await;
    }
}

#[tokio::test]
async fn a_restore_admits_tokens_without_iat_only_if_there_was_no_successor() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, vendor::config()).await;
    let node = &cluster.nodes[0];
    create(node, "acme").await;
    let export = call(node, "GET /config/export", "").await.to_string();
    for has_successor in [false, true] {
        call(node, "DELETE /config/tenants/acme", "").await;
        if has_successor {
            create(node, "acme").await;
        }
        call(node, "PATCH /config", &export).await;
        all_accept(&cluster, &without_iat(), !has_successor).await;
    }
}

#[tokio::test]
async fn a_restart_keeps_a_tenants_hosts_unless_it_has_other_keys() {
    let tenant = |key: &str| json!({ "upstream": { "tenants": [{ "id": "acme", "auth": { "hmac_secret_key": key } }] } });
    let mut cluster = Cluster::start(1, tenant(vendor::VENDOR_SECRET)).await;
    let token = token("acme", json!({ "hosts": ["first.test"] }));
    drop(listen(&cluster, "acme", &token, "http shop --host=first.test").await.unwrap());
    for (key, owner) in [(vendor::VENDOR_SECRET, json!("acme/shop")), (ADMIN_KEY, json!(null))] {
        cluster.config["upstream"] = tenant(key)["upstream"].take();
        std::fs::write(cluster.file(0), cluster.config.to_string()).unwrap();
        let node = &mut cluster.nodes[0];
        node.program.signal("TERM");
        node.program.ended("the node stops").await;
        node.restart();
        node.ready().await;
        assert_eq!(call(node, "GET /status/claims", "").await[0]["endpoint"], owner);
    }
}
