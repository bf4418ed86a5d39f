//! Writes that must not remove more than they name, and the recovery from those that did.

use piko_test_support::program::run;
use piko_test_support::require;

use super::failover::command;
use super::*;

const KEY: &str = "the-secret-of-a-tenant-of-32-bytes";

fn clients() -> String {
    format!(
        "proxy: {{endpoints: {{shop: {PRIVATE}}}, tenants: {{acme: {{auth: {{hmac_secret_key: {KEY}-c}}}}}}}}\n"
    )
}

fn agents(id: &str) -> String {
    format!("upstream: {{tenants: [{{id: {id}, auth: {{hmac_secret_key: {KEY}-{id}}}}}]}}\n")
}

pub(super) fn write_file(cluster: &Cluster, name: &str, contents: impl AsRef<[u8]>) -> String {
    let path = cluster.dir.path().join(name);
    std::fs::write(&path, contents).unwrap();
    path.display().to_string()
}

/// Runs a command against the first node. Returns its output, or its error.
pub(super) fn cli(cluster: &Cluster, args: &[&str]) -> Result<String, String> {
    let url = format!("--server.url=http://{}", cluster.nodes[0].admin);
    let token = write_file(cluster, "token", admin_token("write"));
    let output = run(piko(), &[args, &[url.as_str(), "--token-file", token.as_str()]].concat());
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

async fn filled(nodes: usize, redis: &Redis) -> Cluster {
    let cluster = Cluster::with_store(nodes, redis, json!({})).await;
    call(&cluster.nodes[0], "PUT /config", &[clients(), agents("acme")].concat()).await;
    cluster
}

#[tokio::test]
async fn apply_changes_only_what_its_files_name() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = filled(1, &redis).await;
    let utf16: Vec<_> = agents("acme").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let a = write_file(&cluster, "a", clients());
    let b = write_file(&cluster, "b", utf16);
    for file in [&a, &b] {
        assert!(cli(&cluster, &["apply", "-f", file]).unwrap().contains("no changes;"));
    }
    call(&cluster.nodes[0], "PATCH /config", r#"{"upstream": {"tenants": null}}"#).await;
    let prune = |text: &str| {
        cli(&cluster, &["apply", "-f", &a, "-f", &b, "-f", &write_file(&cluster, "c", text), "--prune"])
    };
    assert!(prune(&agents("beta")).unwrap().contains("1 change;"));
    assert!(prune(&clients()).unwrap_err().contains("proxy.endpoints.shop: is also in an earlier file"));
    assert!(prune(&agents("acme")).unwrap_err().contains("acme is a duplicate"));
    for truncated in ["", "proxy:", "upstream:\n  tenants:"] {
        assert!(prune(truncated).unwrap_err().contains("has no value"));
    }
}

#[test]
fn a_repeated_flag_drops_no_input_silently() {
    for (line, code, message) in [
        ("token revoke --id a --id=b --server.url=none", 2, "error: --id takes one value"),
        ("drain --forward a --node b --server.url=none", 2, "error: --node takes one value"),
        (
            "agent --config.path missing-a start --config.path missing-b",
            78,
            "warning: --config.path takes one",
        ),
        ("server --log.level info --log.level warn --config.path missing", 78, "error: "),
    ] {
        let output = run(piko(), &line.split(' ').collect::<Vec<_>>());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && stderr.starts_with(message), "{line}: {stderr}");
    }
}

#[tokio::test]
async fn an_export_undoes_a_prune_and_the_loss_of_every_copy() {
    require!("redis-server");
    let redis = Redis::start().await;
    let mut cluster = filled(2, &redis).await;
    let backup = cli(&cluster, &["export", "-"]).unwrap();
    assert_eq!(backup.matches(KEY).count(), 2);
    for is_lost in [false, true] {
        call(&cluster.nodes[0], "PUT /config", &agents("beta")).await;
        if is_lost {
            drop(cluster);
            command(redis.addr, "FLUSHALL").await;
            cluster = Cluster::with_store(2, &redis, json!({})).await;
        }
        cli(&cluster, &["apply", "-f", &write_file(&cluster, "backup", &backup), "--prune"]).unwrap();
        let mut restored = call(&cluster.nodes[0], "GET /config/export", "").await;
        // The restore has deleted that tenant.
        restored["revocations"].as_array_mut().unwrap().retain(|entry| entry["tenant"] != "beta");
        assert_eq!(format!("{restored}\n"), backup);
        assert_eq!(outcome(&cluster.nodes[1], "shop").await, "access_denied");
    }

    let open = Node::start(piko(), &[], &[]);
    let reader = format!("Bearer {}", admin_token("read"));
    open.ready().await;
    for (node, code) in [(&cluster.nodes[0], "insufficient_scope"), (&open, "open_port")] {
        let refused = get(node.admin, "/config/export", &[("authorization", reader.as_str())]).await.unwrap();
        assert_eq!(refused.header("x-piko-error"), code);
    }
}

#[tokio::test]
async fn a_restore_adds_revocations_and_lifts_none() {
    require!("redis-server");
    let secret = json!({ "cluster": { "secret": "the-secret-of-the-cluster-32-bytes" } });
    let redis = Redis::start().await;
    let other = Redis::start().await;
    let lost = filled(1, &redis).await;
    let new = Cluster::with_store(2, &other, secret).await;
    call(&new.nodes[0], "POST /revocations?subject=17&block=true", "").await;
    for query in ["tenant=acme&block=true", "subject=17&block=true", "subject=17&lift=true"] {
        call(&lost.nodes[0], &format!("POST /revocations?{query}"), "").await;
    }
    let backup = lost.dir.path().join("backup").display().to_string();
    assert!(
        cli(&lost, &["export", &backup])
            .unwrap()
            .contains("endpoints: 1, tenants: 1, revocations and blocks: 2")
    );
    let blocks = async || {
        call(&new.nodes[1], "GET /status/revocations", "").await.to_string().matches("blocked").count()
    };
    let invalid = write_file(&new, "invalid", "proxy: {endpoints: {blog: {typo: 1}}}");
    cli(&new, &["apply", "-f", &backup, "-f", &invalid]).unwrap_err();
    cli(&new, &["apply", "-f", &backup, "--dry-run"]).unwrap();
    assert_eq!(blocks().await, 1);
    cli(&new, &["apply", "-f", &backup, "--prune"]).unwrap();
    assert_eq!(blocks().await, 2);
    let bearer = format!("Bearer {}", sign_with(&format!("{KEY}-c"), json!({})));
    let headers =
        [("x-piko-endpoint", "blog"), ("x-piko-tenant-id", "acme"), ("authorization", bearer.as_str())];
    assert!(outcome_with(&new.nodes[1], &headers).await.contains("revoked"));
}

fn data(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.file(0).with_extension("data").join(name)
}

/// Removes and returns the one copy that the first node has discarded.
async fn take_discarded(cluster: &Cluster) -> String {
    // Waits for the node to read the store and save the result.
    call(&cluster.nodes[0], "PATCH /config", "{}").await;
    let files: Vec<_> =
        data(cluster, "discarded").read_dir().unwrap().map(|file| file.unwrap().path()).collect();
    assert_eq!(files.len(), 1);
    let text = std::fs::read_to_string(&files[0]).unwrap();
    std::fs::remove_file(&files[0]).unwrap();
    text
}

async fn restart_with(cluster: &mut Cluster, copy: &str) {
    cluster.nodes[0].program.kill();
    std::fs::write(data(cluster, "dynamic.json"), copy).unwrap();
    cluster.nodes[0].restart();
    cluster.nodes[0].ready().await;
}

#[tokio::test]
async fn a_restored_copy_that_loses_to_a_prune_is_kept() {
    require!("redis-server");
    let redis = Redis::start().await;
    let mut cluster = filled(1, &redis).await;
    let export = cli(&cluster, &["export", "-"]).unwrap();
    let copy = std::fs::read_to_string(data(&cluster, "dynamic.json")).unwrap();
    assert_eq!(command(redis.addr, "COPY piko:config backup").await, ":1");
    call(&cluster.nodes[0], "PUT /config", "{}").await;
    assert!(!data(&cluster, "discarded").exists());

    restart_with(&mut cluster, &copy).await;
    assert_eq!(take_discarded(&cluster).await, export.trim());
    call(&cluster.nodes[0], "PUT /config/endpoints/blog", "{}").await;
    command(redis.addr, "RENAME backup piko:config").await;
    assert_eq!(take_discarded(&cluster).await, export.trim());
    std::fs::write(data(&cluster, "dynamic.json"), copy).unwrap();
    call(&cluster.nodes[0], "PUT /config/endpoints/wiki", "{}").await;
    assert_eq!(take_discarded(&cluster).await, export.trim());
}

#[tokio::test]
async fn a_copy_of_another_document_is_not_merged() {
    require!("redis-server");
    let redis = Redis::start().await;
    let other = Redis::start().await;
    let mut production = filled(1, &redis).await;
    let staging = filled(1, &other).await;
    let export = cli(&production, &["export", "-"]).unwrap();
    call(&staging.nodes[0], "PUT /config", &agents("tester")).await;
    let copy = std::fs::read_to_string(data(&staging, "dynamic.json")).unwrap();
    // Version 0.4.0 saves no ID.
    for copy in [copy.replace("\"id\"", "\"unknown\""), copy] {
        restart_with(&mut production, &copy).await;
        assert!(take_discarded(&production).await.contains("tester"));
        assert_eq!(cli(&production, &["export", "-"]).unwrap(), export);
    }
}
