//! The configuration API and `piko apply`.

use futures_util::future::join_all;
use piko_test_support::client::raw;
use piko_test_support::program::run;
use piko_test_support::{free_addr, require};

use super::*;

#[tokio::test]
async fn a_write_is_in_effect_on_every_node_when_it_returns() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(2, &redis, json!({})).await;
    let _agent = cluster.agent(&["shop"], &[]);
    let [first, second] = [0, 1].map(|n| &cluster.nodes[n]);
    reaches(second, "shop", "200").await;

    let planned = call(first, "PUT /config/endpoints/shop?dry_run", PRIVATE).await;
    assert_eq!(
        planned["changes"][0]["keys"],
        json!([{ "key": "access.allow_ips", "after": ["10.8.0.0/16"] }])
    );
    assert_eq!(outcome(first, "shop").await, "200");
    let created = call_with(first, "PUT /config/endpoints/shop", &[("if-none-match", "*")], PRIVATE).await;
    assert_eq!(
        body(&created)["nodes"].as_array().unwrap().iter().filter(|node| node["applied"] == true).count(),
        2
    );
    assert_eq!(outcome(second, "shop").await, "access_denied");
    let read = call_with(second, "GET /config/endpoints/shop", &[], "").await;
    let etag = created.header("etag");
    assert_eq!(
        (body(&read), read.header("etag")),
        (json!({ "access": { "allow_ips": ["10.8.0.0/16"] } }), etag)
    );

    let reader = format!("Bearer {}", admin_token("read"));
    let denied =
        send(first.admin, "DELETE", "/config/endpoints/shop", &[("authorization", &reader)], "".into()).await;
    assert_eq!(denied.unwrap().header("x-piko-error"), "insufficient_scope");
    for (request, headers, text, code) in [
        ("PUT /config/endpoints/shop", &[("if-match", "\"1\"")][..], "{}", "precondition_failed"),
        ("PUT /config/endpoints/shop", &[("if-none-match", "*")], "{}", "precondition_failed"),
        ("PUT /config/endpoints/blog", &[("if-match", "*")], "{}", "precondition_failed"),
        ("PUT /config/endpoints/shop?dryrun", &[], "{}", "bad_query"),
        ("PUT /config/endpoints/shop", &[], "", "configuration_refused"),
        ("PUT /config/endpoints/shop", &[], "{acess: {}}", "configuration_refused"),
        ("PUT /config/endpoints/a%20b", &[], "{}", "configuration_refused"),
        ("PUT /config", &[], "", "configuration_refused"),
        ("DELETE /config/endpoints/blog", &[], "", "no_such_entry"),
    ] {
        assert_eq!(
            call_with(second, request, headers, text).await.header("x-piko-error"),
            code,
            "{request} {text}"
        );
    }
    let head = format!(
        "PUT /config HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\ncontent-length: 99999999\r\nconnection: close\r\n\r\n",
        admin_token("write")
    );
    assert!(
        raw(first.admin, head.as_bytes()).await.unwrap().contains("document_too_large"),
        "before any of the body"
    );
    assert_eq!(outcome(first, "shop").await, "access_denied");

    let deleted = body(&call_with(second, "DELETE /config/endpoints/shop", &[("if-match", etag)], "").await);
    assert_eq!(deleted["weakened_guards"][0]["key"], "proxy.endpoints.shop.access", "{deleted}");
    assert_eq!(outcome(first, "shop").await, "200");
    assert!(
        !call_with(first, "GET /metrics", &[], "").await.text().contains("shop.access"),
        "its series are gone"
    );
    let events = call(first, "GET /status/events?type=config.changed", "").await["events"].clone();
    assert_eq!(events.as_array().unwrap().len(), 2, "{events}");
    assert_eq!(events[1]["data"]["subject"], "control-plane");
    assert_eq!(events[1]["data"]["changes"], json!([{ "entry": "endpoints/shop", "action": "deleted" }]));
}

#[tokio::test]
async fn concurrent_writes_on_two_nodes_lose_nothing() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(2, &redis, json!({})).await;
    let node = |n: usize| &cluster.nodes[n % 2];
    join_all((0..12).map(async |n| call(node(n), &format!("PUT /config/endpoints/e{n}"), "{}").await)).await;
    assert_eq!(
        [status(node(0)).await["entries"].clone(), status(node(1)).await["entries"].clone()],
        [12, 12]
    );

    let read = call_with(node(0), "GET /config/endpoints/e0", &[], "").await;
    let update = async |n: usize| {
        let entry = format!("{{timeout: {}s}}", n + 1);
        call_with(node(n), "PUT /config/endpoints/e0", &[("if-match", read.header("etag"))], &entry)
            .await
            .status
    };
    let mut statuses = join_all((0..6).map(update)).await;
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 412, 412, 412, 412, 412]);
}

#[tokio::test]
async fn the_file_wins_and_required_endpoints_wait_for_their_entry() {
    require!("redis-server");
    let redis = Redis::start().await;
    let denied = json!({ "access": { "deny_ips": ["127.0.0.1"] } });
    let endpoints = json!({ "fixed": {}, "ops-*": denied, "s*": { "max_body": "1MiB" } });
    let config = json!({ "dynamic": { "required": ["*"] }, "proxy": { "endpoints": endpoints } });
    let cluster = Cluster::with_store(1, &redis, config).await;
    let _agent = cluster.agent(&["fixed", "ops-db", "shop"], &[]);
    let node = &cluster.nodes[0];
    reaches(node, "fixed", "200").await;
    assert_eq!(outcome(node, "shop").await, "policy_unavailable", "a pattern in the file is not its entry");
    assert_eq!(
        call_with(node, "PUT /config/endpoints/fixed", &[], "{}").await.header("x-piko-error"),
        "defined_in_file"
    );
    call(node, "PUT /config/endpoints/ops-db", "{routes: [{path: /, public: true}]}").await;
    assert_eq!(outcome(node, "ops-db").await, "access_denied");

    call(node, "PUT /config/endpoints/shop", "{hosts: [shop.example.org, www.example.org]}").await;
    reaches(node, "shop", "200").await;
    assert_eq!(cluster.reload(0, |config| config["proxy"]["timeout"] = "5s".into()).await.status, 200);
    assert_eq!(outcome_with(node, &[("host", "www.example.org")]).await, "200", "a reload keeps the entries");
    assert_eq!(call(node, "DELETE /config/endpoints/shop", "").await["weakened_guards"], json!([]));
    assert_eq!(outcome(node, "shop").await, "policy_unavailable");
}

#[tokio::test]
async fn a_reload_reports_the_entries_that_it_closes() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, json!({})).await;
    call(&cluster.nodes[0], "PUT /config/tenants/acme", "{proxy: {domains: [acme.test]}}").await;

    let take_domain = |config: &mut Value| {
        config["proxy"]["tenants"] = json!({ "globex": { "domains": ["acme.test"] } });
    };
    let reloaded = cluster.reload(0, take_domain).await;
    assert_eq!(reloaded.status, 200);
    assert!(reloaded.text().contains("tenants/acme is now closed: "), "{}", reloaded.text());
}

#[tokio::test]
async fn a_write_leaves_the_limits_and_connections_of_other_entries_alone() {
    require!("redis-server");
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let redis = Redis::start().await;
    let cluster =
        Cluster::with_store(1, &redis, json!({ "proxy": { "ports": { "bind_ip": "127.0.0.1" } } })).await;
    let node = &cluster.nodes[0];
    let port = free_addr();
    let url = format!("--connect.url=http://{}", node.upstream);
    let service = cluster.service.addr.to_string();
    let _agents = (
        cluster.agent(&["shop"], &[]),
        Program::start(piko(), &["agent".into(), "tcp".into(), "db".into(), service, url]),
    );
    reaches(node, "shop", "200").await;
    eventually("both listen", || async {
        (call(node, "GET /status/cluster/endpoints", "").await.as_array()?.len() == 2).then_some(())
    })
    .await;
    call(node, "PUT /config/endpoints/shop", "{rate_limit: {requests: 1, per: 1h, by: endpoint}}").await;
    call(node, "PUT /config/endpoints/db", &format!("{{port: {}}}", port.port())).await;
    let mut connection =
        eventually("the port is open", || async { tokio::net::TcpStream::connect(port).await.ok() }).await;
    assert_eq!(outcome(node, "shop").await, "200");
    for _ in 0..5 {
        call(node, "PUT /config/endpoints/blog", PRIVATE).await;
        call(node, "DELETE /config/endpoints/blog", "").await;
    }
    assert_eq!(outcome(node, "shop").await, "rate_limited");
    connection.write_all(b"GET / HTTP/1.1\r\nhost: db\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[tokio::test]
async fn apply_shows_a_diff_and_writes_all_entries_or_none() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, json!({})).await;
    let node = &cluster.nodes[0];
    let [file, token] = ["policies.yaml", "token"].map(|name| cluster.dir.path().join(name));
    std::fs::write(&token, admin_token("write")).unwrap();
    let apply = |endpoints: &str, flags: &[&str]| {
        std::fs::write(&file, format!("proxy: {{endpoints: {{{endpoints}}}}}")).unwrap();
        let url = format!("--server.url=http://{}", node.admin);
        let args = ["apply", "-f", file.to_str().unwrap(), &url, "--token-file", token.to_str().unwrap()];
        let output = run(piko(), &[&args, flags].concat());
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    assert!(
        apply(&format!("shop: {{timeout: 5s}}, blog: {PRIVATE}"), &[]).1.contains("2 changes; revision ")
    );
    let (is_applied, output) = apply("shop: {timeout: 9s}, wiki: {timeout: soon}", &[]);
    assert!(!is_applied && output.contains("proxy.endpoints.wiki.timeout: "), "{output}");
    let diff = "endpoints/blog deleted\n  - access.allow_ips: [\"10.8.0.0/16\"]\n\
                endpoints/shop updated\n  - timeout: \"5s\"\n  + timeout: \"9s\"\n\
                warning: weakened a guard: proxy.endpoints.blog.access was removed\n2 changes (dry run)\n";
    assert_eq!(apply("shop: {timeout: 9s}", &["--prune", "--dry-run"]), (true, diff.to_owned()));
    assert!(apply("shop: {timeout: 5s}", &[]).1.starts_with("no changes"));
    assert!(apply("shop: {timeout: 5s}", &["--prune"]).0);
    assert_eq!(
        call(node, "GET /config", "").await["proxy"]["endpoints"],
        json!({ "shop": { "timeout": "5s" } })
    );
}
