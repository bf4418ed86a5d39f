//! Requests and nodes that lag behind while a tenant's ID changes hands.

use piko_test_support::{free_addr, require};

use super::failover::command;
use super::vendor::{OWN_KEY, accepts, create, listen, token};
use super::*;
use crate::plugins::probe::{Gate, eval, spawn_evals};

const SUCCESSOR: &str = "{proxy: {domains: [second.example.com]}}";

async fn shop(cluster: &Cluster, tenant: &str) -> Program {
    listen(cluster, tenant, &token(tenant, json!({})), "http shop").await.unwrap()
}

/// Leaves `acme` with its second owner, and returns the export of the first.
async fn change_owner(node: &Node) -> String {
    let export = call(node, "GET /config/export", "").await.to_string();
    call(node, "DELETE /config/tenants/acme", "").await;
    call(node, "PUT /config/tenants/acme", SUCCESSOR).await;
    export
}

/// Fails a restore after the node has stored its revocations.
async fn fail_restore(node: &Node, redis: &Redis, export: &str) {
    command(redis.addr, "CONFIG SET min-replicas-to-write 1").await;
    assert_eq!(call_with(node, "PUT /config", &[], export).await.status, 503);
    command(redis.addr, "CONFIG SET min-replicas-to-write 0").await;
    eventually("the store is back", || async {
        (call_with(node, "PATCH /config", &[], "{}").await.status == 200).then_some(())
    })
    .await;
}

/// Runs `change` while a request for `host` waits for its agent, and then connects the next owner's.
async fn with_waiting_request<T>(
    cluster: &Cluster,
    (host, error): (&str, &str),
    change: impl Future<Output = T>,
) -> T {
    let node = &cluster.nodes[0];
    let agent = shop(cluster, "acme").await;
    let shows = async |key: &str, count: u64| {
        eventually(key, || async { (call(node, "GET /status/node", "").await[key] == count).then_some(()) })
            .await;
    };
    host_gives(node, host, "200").await;
    agent.signal("TERM");
    shows("tunnels", 0).await;
    let headers = [("host", host)];
    let served = cluster.service.served();
    let (outcome, (result, agent)) = tokio::join!(outcome_with(node, &headers), async {
        shows("requests", 1).await;
        (change.await, shop(cluster, "acme").await)
    });
    assert_eq!((outcome.as_str(), cluster.service.served()), (error, served));
    agent.signal("TERM");
    shows("tunnels", 0).await;
    result
}

#[tokio::test]
async fn a_waiting_request_does_not_reach_the_next_owner() {
    require!("redis-server");
    let redis = Redis::start().await;
    let mut config = vendor::config();
    config["proxy"]["endpoint_grace"] = "25s".into();
    let cluster = Cluster::with_store(1, &redis, config).await;
    let node = &cluster.nodes[0];
    create(node, "acme").await;
    let export =
        with_waiting_request(&cluster, ("shop.acme.example.com", "no_upstream"), change_owner(node)).await;
    with_waiting_request(
        &cluster,
        ("shop.second.example.com", "no_upstream"),
        call(node, "PUT /config", &export),
    )
    .await;
}

#[tokio::test]
async fn a_node_without_the_store_closes_the_tenants_that_have_changed_hands() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(2, &redis, vendor::config()).await;
    let [stale, node] = &cluster.nodes[..] else { unreachable!() };
    let set_store = async |url: String| {
        assert_eq!(cluster.reload(0, |file| file["store"]["url"] = url.into()).await.status, 200);
        call(node, "PATCH /config", "{}").await;
    };
    for tenant in ["acme", OWN_KEY, "quiet"] {
        create(node, tenant).await;
    }
    let _quiet = shop(&cluster, "quiet").await;

    set_store(format!("redis://{}", free_addr())).await;
    call(node, &format!("DELETE /config/tenants/{OWN_KEY}"), "").await;
    let export = change_owner(node).await;
    for tenant in ["acme", OWN_KEY] {
        host_gives(stale, &format!("shop.{tenant}.example.com"), "policy_unavailable").await;
        assert!(!accepts(stale, tenant, &token(tenant, json!({}))).await, "{tenant}");
    }
    host_gives(stale, "shop.quiet.example.com", "200").await;
    assert!(status(stale).await["errors"].to_string().contains("was deleted or replaced"));
    assert_eq!(call_with(stale, "GET /config/export", &[], "").await.status, 503);

    set_store(redis.url()).await;
    let _second = shop(&cluster, "acme").await;
    host_gives(stale, "shop.second.example.com", "200").await;

    set_store(format!("redis://{}", free_addr())).await;
    call(node, "PATCH /config", &export).await;
    host_gives(stale, "shop.second.example.com", "policy_unavailable").await;
}

#[tokio::test]
async fn a_later_export_or_a_deletion_ends_the_block_of_a_failed_restore() {
    require!("redis-server");
    for deletes in [false, true] {
        let redis = Redis::start().await;
        let cluster = Cluster::with_store(1, &redis, vendor::config()).await;
        let node = &cluster.nodes[0];
        create(node, "acme").await;
        let export = change_owner(node).await;
        fail_restore(node, &redis, &export).await;
        // `iat` has whole seconds.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert!(!accepts(node, "acme", &token("acme", json!({}))).await);
        let written = call(node, "PUT /config/tenants/acme", SUCCESSOR).await;
        assert!(written["warnings"].to_string().contains("a restore did not complete"), "{written}");
        if deletes {
            change_owner(node).await;
        } else {
            call(node, "PUT /config", &call(node, "GET /config/export", "").await.to_string()).await;
        }
        assert!(accepts(node, "acme", &token("acme", json!({}))).await, "deletes: {deletes}");
    }
}

#[tokio::test]
async fn a_failed_restore_of_a_missing_tenant_locks_out_no_later_one() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, vendor::config()).await;
    let node = &cluster.nodes[0];
    create(node, "acme").await;
    let export = change_owner(node).await;
    call(node, "DELETE /config/tenants/acme", "").await;
    fail_restore(node, &redis, &export).await;
    create(node, "acme").await;
    assert!(accepts(node, "acme", &token("acme", json!({}))).await);
}

#[tokio::test]
async fn a_restart_without_the_store_closes_a_tenant_only_until_its_restore_is_complete() {
    require!("redis-server");
    for (completes, expected) in [(true, "endpoint_unknown"), (false, "policy_unavailable")] {
        let mut redis = Redis::start().await;
        let mut cluster = Cluster::with_store(1, &redis, vendor::config()).await;
        let node = &mut cluster.nodes[0];
        // Both owners have the same entry.
        call(node, "PUT /config/tenants/acme", SUCCESSOR).await;
        let export = change_owner(node).await;
        if completes {
            call(node, "PUT /config", &export).await;
        } else {
            fail_restore(node, &redis, &export).await;
            create(node, "unrelated").await;
        }
        redis.stop();
        node.program.kill();
        node.restart();
        node.ready().await;
        assert_eq!(outcome_with(node, &[("host", "shop.second.example.com")]).await, expected);
    }
}

#[tokio::test]
async fn a_waiting_auth_request_does_not_reach_the_next_owner() {
    require!("redis-server");
    let redis = Redis::start().await;
    let mut config = vendor::config();
    config["proxy"]["endpoint_grace"] = "25s".into();
    let method = json!({ "forward_auth": { "endpoint": "acme/shop", "timeout": "25s" } });
    config["proxy"]["endpoints"]["*/shop"] = json!({ "access": { "any_of": [method] } });
    let cluster = Cluster::with_store(1, &redis, config).await;
    let node = &cluster.nodes[0];
    create(node, "acme").await;
    with_waiting_request(&cluster, ("shop.acme.example.com", "auth_service_unavailable"), change_owner(node))
        .await;
}

/// Gives `acme` its second owner while `gate` holds a request of the first.
async fn change_owner_behind(gate: &Gate, cluster: &Cluster) -> Program {
    eventually("the request waits", || async { (gate.received() == 1).then_some(()) }).await;
    change_owner(&cluster.nodes[0]).await;
    let agent = shop(cluster, "acme").await;
    gate.open();
    agent
}

#[tokio::test]
async fn a_late_fetch_does_not_reach_the_next_owner() {
    require!("redis-server");
    let redis = Redis::start().await;
    let gate = Gate::start().await;
    let mut config = vendor::config();
    config["plugins"] = json!([{
        "name": "probe",
        "path": concat!(env!("CARGO_MANIFEST_DIR"), "/tests/plugins/probe.wasm"),
        "timeout": "5s",
        "backends": { "gate": gate.backend(), "shop": { "endpoint": "acme/shop", "timeout": "25s" } },
    }]);
    let cluster = Cluster::with_store(1, &redis, config).await;
    let node = &cluster.nodes[0];
    create(node, "acme").await;
    let late = spawn_evals(node.proxy, 1, "fetch gate /; fetch shop /");
    let _agent = change_owner_behind(&gate, &cluster).await;
    assert_eq!(late.join_all().await, ["200 open; unreachable"]);
    assert!(eval(node.proxy, "fetch shop /").await.starts_with("200 "));
}

#[tokio::test]
async fn a_late_auth_request_does_not_reach_the_next_owner() {
    require!("redis-server");
    let redis = Redis::start().await;
    let gate = Gate::start().await;
    let mut config = vendor::config();
    let denies = format!("{}/redirect", gate.backend()["url"].as_str().unwrap());
    config["proxy"]["endpoints"]["*/shop"]["access"]["any_of"] = json!([
        { "forward_auth": { "url": denies, "timeout": "25s" } },
        { "forward_auth": { "endpoint": "acme/shop", "timeout": "25s" } },
    ]);
    let cluster = Cluster::with_store(1, &redis, config).await;
    let node = &cluster.nodes[0];
    create(node, "acme").await;
    let late = outcome_with(node, &[("host", "shop.acme.example.com")]);
    let (_, _agent) = tokio::join!(late, change_owner_behind(&gate, &cluster));
    assert_eq!(cluster.service.served(), 0);
    host_gives(node, "shop.second.example.com", "200").await;
}

/// A file in which `acme` has this domain and its own key.
fn owned_by(owner: &str, domain: &str) -> Value {
    json!({
        "proxy": { "tenants": { "acme": { "domains": [domain] } }, "endpoint_grace": "0s" },
        "upstream": { "tenants": [
            { "id": "acme", "auth": { "hmac_secret_key": owner.repeat(8) } },
            { "id": "quiet", "auth": { "hmac_secret_key": "quiet".repeat(8) } },
        ] },
    })
}

fn without_owner() -> Value {
    let mut file = owned_by("first", "first.test");
    file["proxy"]["tenants"] = json!({});
    file["upstream"]["tenants"].as_array_mut().unwrap().remove(0);
    file
}

async fn load(cluster: &Cluster, node: usize, next: Value) {
    let edit = |file: &mut Value| {
        file["proxy"] = next["proxy"].clone();
        file["upstream"] = next["upstream"].clone();
    };
    let response = cluster.reload(node, edit).await;
    assert_eq!(response.status, 200, "{}", response.text());
}

#[tokio::test]
async fn a_tenant_stays_closed_after_a_restart_without_its_successors_node() {
    let mut cluster = Cluster::start(2, owned_by("first", "first.test")).await;
    load(&cluster, 1, without_owner()).await;
    load(&cluster, 1, owned_by("second", "second.test")).await;
    host_gives(&cluster.nodes[0], "shop.first.test", "policy_unavailable").await;
    // A reload waits until the closure is saved.
    load(&cluster, 0, owned_by("first", "first.test")).await;
    for node in &mut cluster.nodes {
        node.program.kill();
    }
    let node = &mut cluster.nodes[0];
    node.restart();
    node.ready().await;
    assert_eq!(outcome_with(node, &[("host", "shop.first.test")]).await, "policy_unavailable");
}

#[tokio::test]
async fn a_node_with_an_outdated_file_closes_the_tenant() {
    let mut cluster = Cluster::start(2, owned_by("first", "first.test")).await;
    let connect = |cluster: &Cluster, node: usize, owner: &str| {
        let token = sign_with(&owner.repeat(8), json!({ "piko": { "endpoints": [owner] } }));
        let flags = ["--connect.tenant-id=acme", &format!("--connect.token={token}")];
        agent(piko(), cluster.nodes[node].upstream, &format!("{owner}/{}", cluster.service.addr), &flags)
    };
    let first = connect(&cluster, 0, "first");

    // Neither an entry that is put back nor an update is another owner.
    load(&cluster, 1, without_owner()).await;
    for domain in ["renamed.test", "first.test"] {
        load(&cluster, 1, owned_by("first", domain)).await;
        host_gives(&cluster.nodes[1], &format!("first.{domain}"), "200").await;
    }

    load(&cluster, 1, without_owner()).await;
    load(&cluster, 1, owned_by("second", "second.test")).await;
    let _second = connect(&cluster, 1, "second");
    host_gives(&cluster.nodes[1], "second.second.test", "200").await;
    for restarts in [false, true] {
        if restarts {
            cluster.nodes[0].program.kill();
            cluster.nodes[0].restart();
            cluster.nodes[0].ready().await;
        }
        host_gives(&cluster.nodes[0], "second.first.test", "policy_unavailable").await;
        host_gives(&cluster.nodes[1], "first.second.test", "no_upstream").await;
        assert_eq!(status(&cluster.nodes[0]).await["errors"][0]["entry"], "tenants/acme");
        eventually("its agent is refused", || async { first.log().contains("out of date").then_some(()) })
            .await;
    }

    load(&cluster, 0, owned_by("second", "second.test")).await;
    host_gives(&cluster.nodes[0], "second.second.test", "200").await;

    // A stale file closes the tenant, until all nodes have it.
    load(&cluster, 0, owned_by("first", "first.test")).await;
    host_gives(&cluster.nodes[0], "second.first.test", "policy_unavailable").await;
    load(&cluster, 1, owned_by("first", "first.test")).await;
    let _first = connect(&cluster, 0, "first");
    host_gives(&cluster.nodes[1], "first.first.test", "200").await;
}
