//! Restores of an export in which a tenant's ID has another owner than in the cluster.

use piko_test_support::require;

use super::failover::command;
use super::undo::{cli, write_file};
use super::vendor::{accepts, create, token};
use super::*;

/// Restores without pruning. The result must be the export, and `left`, a closed entry of the other owner.
async fn replace_owner(node: &Node, wanted: &Value, left: &str) {
    let mut entry = call(node, &format!("GET /config/endpoints/{left}"), "").await;
    let warnings = call(node, "PATCH /config", &wanted.to_string()).await["warnings"].to_string();
    assert!(warnings.contains(&format!("endpoints/{left} is now closed")), "{warnings}");
    host_gives(node, entry["hosts"][0].as_str().unwrap(), "policy_unavailable").await;
    let now = call(node, "GET /config/export", "").await;
    let mut wanted = wanted.clone();
    entry["inherited"] = true.into();
    wanted["proxy"]["endpoints"][left] = entry;
    assert_eq!([&now["proxy"], &now["upstream"]], [&wanted["proxy"], &wanted["upstream"]]);
}

#[tokio::test]
async fn exports_of_two_owners_of_one_id_never_mix_them() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, vendor::config()).await;
    let node = &cluster.nodes[0];
    let export = async || call(node, "GET /config/export", "").await;
    create(node, "acme").await;
    let first = export().await;
    call(node, "DELETE /config/tenants/acme", "").await;
    let between = export().await;
    let key = json!({ "auth": { "hmac_secret_key": vendor::VENDOR_SECRET } });
    call(node, "PUT /config/tenants/acme", &json!({ "upstream": key }).to_string()).await;
    call(node, "PUT /config/endpoints/acme/wiki", "{hosts: [wiki.second.test]}").await;
    let second = export().await;
    let of_second = token("acme", json!({}));

    replace_owner(node, &first, "acme/wiki").await;
    call(node, "PUT /config/endpoints/acme/blog", "{hosts: [blog.first.test]}").await;
    let of_first = token("acme", json!({}));
    call(node, "PATCH /config", &between.to_string()).await;
    assert!(accepts(node, "acme", &of_first).await && !accepts(node, "acme", &of_second).await);

    // The store refuses the write, after the node has stored the revocations.
    command(redis.addr, "CONFIG SET min-replicas-to-write 1").await;
    let failed = call_with(node, "PATCH /config", &[], &second.to_string()).await;
    assert!(
        failed.status == 503 && failed.text().contains("tokens of acme are refused"),
        "{}",
        failed.text()
    );
    assert_eq!(call_with(node, "POST /revocations?tenant=acme&lift=true", &[], "").await.status, 400);
    assert!(!accepts(node, "acme", &of_second).await, "it would serve the hosts of the first");
    command(redis.addr, "CONFIG SET min-replicas-to-write 0").await;
    eventually("the store is back", || async {
        (call_with(node, "PATCH /config", &[], "{}").await.status == 200).then_some(())
    })
    .await;
    replace_owner(node, &second, "acme/blog").await;
    assert!(!accepts(node, "acme", &of_first).await && accepts(node, "acme", &of_second).await);
}

#[tokio::test]
async fn a_standby_cluster_follows_the_owner_of_an_id_through_exports() {
    require!("redis-server");
    let stores = [Redis::start().await, Redis::start().await];
    let primary = Cluster::with_store(1, &stores[0], vendor::config()).await;
    let standby = Cluster::with_store(1, &stores[1], vendor::config()).await;
    let node = &primary.nodes[0];
    let standby = &standby.nodes[0];
    let export = async || call(node, "GET /config/export", "").await;
    create(node, "acme").await;
    call(node, "PUT /config/endpoints/acme/blog", "{hosts: [blog.first.test]}").await;
    let first = export().await;
    let of_first = token("acme", json!({}));
    call(standby, "PATCH /config", &first.to_string()).await;

    call(node, "PUT /config", "{}").await;
    create(node, "acme").await;
    call(node, "PUT /config/endpoints/acme/wiki", "{hosts: [wiki.second.test]}").await;
    let of_either = token("acme", json!({}));
    replace_owner(standby, &export().await, "acme/blog").await;
    assert!(!accepts(standby, "acme", &of_first).await && !accepts(standby, "acme", &of_either).await);
    let of_second = token("acme", json!({}));
    assert!(accepts(standby, "acme", &of_second).await);
    assert_eq!(call_with(standby, "POST /revocations?tenant=acme&lift=true", &[], "").await.status, 400);

    call(node, "PUT /config", &first.to_string()).await;
    replace_owner(standby, &export().await, "acme/wiki").await;
    assert!(accepts(standby, "acme", &of_first).await && !accepts(standby, "acme", &of_second).await);
}

#[tokio::test]
async fn a_rebuilt_cluster_keeps_the_owners_apart_whatever_it_has_seen() {
    require!("redis-server");
    let redis = Redis::start().await;
    let lost = Cluster::with_store(1, &redis, vendor::config()).await;
    let node = &lost.nodes[0];
    let export = async || call(node, "GET /config/export", "").await;
    create(node, "acme").await;
    call(node, "PUT /config/endpoints/acme/blog", "{hosts: [blog.first.test]}").await;
    let first = ("PATCH /config", export().await.to_string());
    call(node, "DELETE /config/tenants/acme", "").await;
    let between = ("PATCH /config", export().await.to_string());
    let pruned = ("PUT /config", between.1.clone());
    call(node, "PUT /config", "{}").await;
    create(node, "acme").await;
    let second = export().await;
    let delete = ("DELETE /config/tenants/acme", String::new());

    for history in [[&first, &delete], [&first, &between], [&first, &pruned], [&between, &first]] {
        let redis = Redis::start().await;
        let rebuilt = Cluster::with_store(1, &redis, vendor::config()).await;
        let node = &rebuilt.nodes[0];
        let of_first = token("acme", json!({}));
        for (request, body) in history {
            call(node, request, body).await;
        }
        replace_owner(node, &second, "acme/blog").await;
        assert!(!accepts(node, "acme", &of_first).await, "{history:?}");
        assert!(accepts(node, "acme", &token("acme", json!({}))).await, "{history:?}");
    }
}

#[tokio::test]
async fn a_block_returns_with_its_tenant() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, vendor::config()).await;
    let node = &cluster.nodes[0];
    create(node, "acme").await;
    call(node, "POST /revocations?tenant=acme&block=true", "").await;
    let export = call(node, "GET /config/export", "").await.to_string();
    call(node, "DELETE /config/tenants/acme", "").await;
    create(node, "acme").await;
    call(node, "POST /revocations?tenant=acme&lift=true", "").await;
    assert!(call(node, "PUT /config", &export).await["warnings"].to_string().contains("repeats the block"));
    assert!(!accepts(node, "acme", &token("acme", json!({}))).await);
}

#[tokio::test]
async fn the_exported_entries_of_a_deleted_tenant_reach_no_successor() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, vendor::config()).await;
    let node = &cluster.nodes[0];
    create(node, "acme").await;
    call(node, "PUT /config/endpoints/acme/blog", "{hosts: [blog.first.test]}").await;
    call(node, "PUT /config/endpoints/acme/wiki", "{hosts: [wiki.first.test]}").await;
    call(node, "DELETE /config/tenants/acme", "").await;
    let export = call(node, "GET /config/export", "").await.to_string();

    call(node, "PUT /config", "{}").await;
    call(node, "PATCH /config", &export).await;
    let refused = call_with(node, "PUT /config/tenants/acme", &[], "{}").await;
    assert!(refused.text().contains("acme/blog is left"), "{}", refused.text());

    call(node, "PUT /config", "{}").await;
    create(node, "acme").await;
    call(node, "PUT /config/endpoints/acme/wiki", "{hosts: [wiki.second.test]}").await;
    let warnings = call(node, "PATCH /config", &export).await["warnings"].to_string();
    assert!(
        warnings.contains("blog is now closed") && warnings.contains("wiki is not restored"),
        "{warnings}"
    );
    host_gives(node, "blog.first.test", "policy_unavailable").await;
    host_gives(node, "wiki.second.test", "endpoint_unknown").await;
    assert!(!call(node, "PATCH /config", &export).await.to_string().contains("blog is not restored"));

    call(node, "DELETE /config/endpoints/acme/blog", "").await;
    let second = call(node, "GET /config/export", "").await;
    call(node, "PUT /config", &export).await;
    replace_owner(node, &second, "acme/blog").await;

    call(node, "PUT /config", "{}").await;
    assert_eq!(cluster.reload(0, |file| file["proxy"]["tenants"] = json!({ "acme": {} })).await.status, 200);
    call(node, "PATCH /config", &export).await;
    host_gives(node, "blog.first.test", "policy_unavailable").await;
}

#[tokio::test]
async fn a_file_beside_an_export_undoes_no_deletion() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, vendor::config()).await;
    let export = write_file(&cluster, "export", cli(&cluster, &["export", "-"]).unwrap());
    let tenant = write_file(&cluster, "tenant", "proxy: {tenants: {acme: {}}}");
    let apply = || cli(&cluster, &["apply", "-f", &export, "-f", &tenant]);
    apply().unwrap();
    call(&cluster.nodes[0], "DELETE /config/tenants/acme", "").await;
    assert!(apply().unwrap_err().contains("apply the export first"));

    let other = Redis::start().await;
    let rebuilt = Cluster::with_store(1, &other, vendor::config()).await;
    let later = write_file(&cluster, "later", cli(&cluster, &["export", "-"]).unwrap());
    assert!(
        cli(&rebuilt, &["apply", "-f", &later, "-f", &tenant])
            .unwrap_err()
            .contains("apply the export first")
    );
}
