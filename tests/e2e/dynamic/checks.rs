//! The errors and warnings of entries, from the API and from the tools.

use piko_test_support::program::run;
use piko_test_support::{free_addr, require};

use super::url::Origin;
use super::*;

#[tokio::test]
async fn a_write_that_crosses_to_another_tenant_or_loops_is_refused() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, json!({ "proxy": { "domains": ["example.com"] } })).await;
    let node = &cluster.nodes[0];
    let document = "proxy: {tenants: {acme: {domains: [acme.example.com]}, zenith: {domains: [zenith.test]}}, endpoints: {
        wiki: {}, zenith/shop: {hosts: ['*.org.test', shop.net.test]},
        acme/a: {hosts: [www.acme.example.com], routes: [{path: /, endpoint: b}]}}}";
    call(node, "PUT /config", document).await;
    for (entry, text, error) in [
        ("endpoints/acme/b", "{hosts: ['*.example.com']}", "a domain of another tenant"),
        ("endpoints/acme/b", "{hosts: [WIKI.example.com.]}", "a domain of another tenant"),
        ("endpoints/acme/b", "{hosts: [a.b.org.test]}", "claimed by proxy.endpoints.zenith/shop"),
        ("endpoints/acme/b", "{hosts: ['*.net.test']}", "claimed by proxy.endpoints.zenith/shop"),
        ("endpoints/acme/b", "{hosts: [a.zenith.test]}", "claimed by proxy.tenants.zenith"),
        ("endpoints/acme/b", "{routes: [{path: /, endpoint: zenith/db}]}", "belongs to another tenant"),
        ("endpoints/acme/b", "{routes: [{path: /, endpoint: a}]}", "route loop"),
        ("tenants/new", "{proxy: {domains: [eu.zenith.test]}}", "claimed by proxy.tenants.zenith"),
        ("tenants/new", "{proxy: {domains: [net.test]}}", "claimed by proxy.endpoints.zenith/shop"),
        ("tenants/new", "{proxy: {domains: [wiki.example.com]}}", "claimed by proxy.endpoints.wiki"),
    ] {
        let response = call_with(node, &format!("PUT /config/{entry}"), &[], text).await;
        assert!(response.status == 422 && response.text().contains(error), "{text}: {}", response.text());
    }
    let deleted = call(node, "DELETE /config/tenants/acme", "").await;
    assert!(deleted["warnings"].to_string().contains("acme/a is now closed"), "{deleted}");
    let successor = call_with(node, "PUT /config/tenants/acme", &[], "{proxy: {domains: [new.test]}}").await;
    assert!(successor.status == 422 && successor.text().contains("acme/a is left"), "{}", successor.text());
    call(node, "PUT /config", document).await;
}

#[tokio::test]
async fn warnings_and_a_port_in_use_are_reported() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster =
        Cluster::with_store(2, &redis, json!({ "proxy": { "ports": { "bind_ip": "127.0.0.1" } } })).await;
    let node = &cluster.nodes[0];
    let other = &cluster.nodes[1];
    for response in [call(node, "PUT /config/endpoints/shop", PRIVATE).await, status(other).await] {
        assert!(response["warnings"].to_string().contains("trusted_proxies"), "{response}");
    }
    eventually("it is logged", || async {
        other.program.log().contains("shop.access.allow_ips").then_some(())
    })
    .await;

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let entry = format!("{{port: {}}}", taken.local_addr().unwrap().port());
    let written = call(node, "PUT /config/endpoints/db", &entry).await;
    assert!(written["nodes"][0]["applied"] == false && written["nodes"][1]["applied"] == false, "{written}");
    assert!(status(other).await["errors"].to_string().contains("is in use"));
    assert_eq!(call(node, "PUT /config/endpoints/blog", "{}").await["nodes"][1]["applied"], true);

    let url = format!("--server.url=http://{}", node.admin);
    let token = cluster.dir.path().join("token");
    std::fs::write(&token, admin_token("write")).unwrap();
    let exit_code =
        || run(piko(), &["status", "config", &url, "--token-file", token.to_str().unwrap()]).status.code();
    assert_eq!(exit_code(), Some(0));
    cluster.reload(1, |config| config["proxy"]["port_hosts"] = true.into()).await;
    assert_eq!(exit_code(), Some(1));
}

#[tokio::test]
async fn an_invalid_entry_keeps_its_addresses() {
    require!("nginx");
    let own = free_addr().port();
    let contested = free_addr().port();
    let endpoints = json!({
        "shop": { "hosts": ["shop.org.test", "https://typo/"], "port": own },
        "previews": { "hosts": ["*.org.test"], "port": contested },
        "db": { "port": contested },
        "wiki ": {},
    });
    let mut origin = Origin::new(&json!({ "proxy": { "endpoints": endpoints } }).to_string());
    origin.start().await;
    let mut config = origin.config();
    config["proxy"] = json!({ "ports": { "bind_ip": "127.0.0.1" } });
    let cluster = Cluster::start(1, config).await;
    let node = &cluster.nodes[0];
    assert_eq!(outcome_with(node, &[("host", "shop.org.test")]).await, "policy_unavailable");
    assert_eq!(outcome(node, "wiki").await, "policy_unavailable");
    let claims = call(node, "GET /status/claims", "").await;
    for (port, owner) in [(own, "shop"), (contested, "~closed/address")] {
        assert!(
            claims
                .as_array()
                .unwrap()
                .iter()
                .any(|claim| claim["port"] == port && claim["endpoint"] == owner),
            "{claims}"
        );
    }
}

#[tokio::test]
async fn the_tools_compile_the_document() {
    require!("nginx");
    let mut origin = Origin::new("<html>Sign in</html>");
    origin.start().await;
    let mut config = origin.config();
    let dir = tempfile::tempdir().unwrap();
    config["dynamic"]["required"] = json!(["*"]);
    for port in ["proxy", "upstream", "admin"] {
        config[port]["bind_addr"] = free_addr().to_string().into();
    }
    for port in ["gossip", "peer"] {
        config["cluster"][port]["bind_addr"] = free_addr().to_string().into();
    }
    let file = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).display().to_string()
    };
    let server = file("server.yaml", &config.to_string());
    let cases = file(
        "cases.yaml",
        "{config: server.yaml, cases: [{request: /, endpoint: shop, expect: {allowed: true}}]}",
    );
    let valid = file("valid.yaml", "proxy: {endpoints: {shop: {access: {}}}}");
    let invalid = file(
        "invalid.yaml",
        "proxy: {endpoints: {shop: {access: {any_of: [{forward_auth: {url: 'https://auth.test/'}}]}}}}",
    );
    let check = |args: &[&str], code: i32, expected: &str| {
        let output = run(piko(), args);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{args:?}: {text}");
    };
    check(&["config", "test", &cases], 1, "dynamic.required");
    check(&["config", "test", &cases, "--document", &valid], 0, "restricts nothing");
    check(&["config", "check", &server], 0, "is not read");
    check(&["config", "check", &server, "--document", &invalid], 78, "dynamic.allowed_urls");
    check(&["doctor", "server", "--config.path", &server], 1, "PROBLEM  dynamic source: dynamic.url");
}

#[tokio::test]
async fn a_copied_key_is_reported_and_a_recorded_domain_is_not() {
    require!("redis-server");
    let redis = Redis::start().await;
    let cluster = Cluster::with_store(1, &redis, json!({ "proxy": { "domains": ["test"] } })).await;
    let node = &cluster.nodes[0];
    let auth = json!({"hmac_secret_key": "a-key-that-both-of-these-tenants-have"});
    let tenant = |domain| {
        json!({"proxy": {"domains": [domain], "auth": auth}, "upstream": {"auth": auth}}).to_string()
    };
    call(node, "PUT /config/tenants/acme", &tenant("acme.test")).await;
    let copied = call(node, "PUT /config/tenants/copy", &tenant("copy.test")).await;
    assert!(copied["warnings"].to_string().contains("same upstream.auth as acme"), "{copied}");
    let deleted = call(node, "DELETE /config/tenants/acme", "").await;
    assert!(!deleted["weakened_guards"].to_string().contains("acme.test"), "{deleted}");
}

#[tokio::test]
async fn an_entry_names_only_the_plugins_that_the_file_offers_and_lifts_none() {
    require!("redis-server");
    let redis = Redis::start().await;
    let plugin = |name: &str, pattern: &str| {
        let config = json!({ "keys": [{ "key": "k", "tenant": "one" }] });
        json!({ "name": name, "path": "builtin:api-key", "endpoints": [pattern], "config": config, "timeout": "5s" })
    };
    let router = json!({ "name": "all", "path": "builtin:canary", "config": { "endpoint": "x", "to": [{ "endpoint": "x", "weight": 1 }] } });
    let plugins = json!([plugin("keys", "sh*"), router]);
    let cluster = Cluster::with_store(1, &redis, json!({ "plugins": plugins })).await;
    let node = &cluster.nodes[0];
    let _agent = cluster.agent(&["shop"], &[]);
    let entry =
        |name: &str| format!("{{access: {{any_of: [{{ips: [127.0.0.1]}}, {{plugin: {{name: {name}}}}}]}}}}");
    for (endpoint, name) in [("shop", "all"), ("shop", "unknown"), ("blog", "keys")] {
        let response = call_with(node, &format!("PUT /config/endpoints/{endpoint}"), &[], &entry(name)).await;
        let is_refused = response.text().contains("is not a plugin that the nodes allow");
        assert!(response.status == 422 && is_refused, "{name}: {}", response.text());
    }

    call(node, "PUT /config/endpoints/shop", &entry("keys")).await;
    let status = async |key: &str| {
        let headers = [("x-piko-endpoint", "shop"), ("x-api-key", key)];
        piko_test_support::client::get(node.proxy, "/", &headers).await.unwrap().status
    };
    eventually("a key passes", || async { (status("k").await == 200).then_some(()) }).await;
    assert_eq!(status("wrong").await, 401);

    cluster.reload(0, |config| config["plugins"] = json!([])).await;
    assert_eq!(status("k").await, 503);
}
