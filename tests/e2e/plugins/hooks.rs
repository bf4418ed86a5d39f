//! The bundled plugins, running in a real node.

use std::path::{Path, PathBuf};

use piko_test_support::client::{HttpResponse, get, send};
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent, run};
use piko_test_support::service::Service;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::piko;
use crate::tokens::sign_with;

/// Returns the path of a prebuilt plugin.
pub(crate) fn component(name: &str) -> PathBuf {
    let dir = if matches!(name, "chaos" | "streams") { "tests/plugins" } else { "plugins/dist" };
    Path::new(env!("CARGO_MANIFEST_DIR")).join(dir).join(format!("{name}.wasm"))
}

/// A node with plugins and a service behind it on endpoints `a`, `b` and `c`.
pub(crate) struct Setup {
    pub(crate) node: Node,
    pub(crate) service: Service,
    pub(crate) dir: TempDir,
    _agent: Program,
}

/// Writes the configuration as JSON, which is valid YAML.
pub(crate) fn write(dir: &TempDir, plugins: &Value) -> String {
    let file = dir.path().join("piko.yaml");
    let config = json!({ "plugins": plugins });
    std::fs::write(&file, config.to_string()).unwrap();
    format!("--config.path={}", file.display())
}

pub(crate) async fn setup_with(plugins: Value, more: &[&str]) -> Setup {
    let dir = tempfile::tempdir().unwrap();
    let config = write(&dir, &plugins);
    let node = Node::start(piko(), &[], &[&[config.as_str()], more].concat());
    node.ready().await;
    let service = Service::start("one").await;
    let endpoints = ["a", "b", "c"].map(|name| format!("{name}/{}", service.addr)).join(",");
    let agent = agent(piko(), node.upstream, &endpoints, &[]);
    node.upstreams(3).await;
    Setup { node, service, dir, _agent: agent }
}

pub(crate) async fn setup(plugins: Value) -> Setup {
    setup_with(plugins, &[]).await
}

impl Setup {
    pub(crate) async fn get(&self, path: &str, headers: &[(&str, &str)]) -> HttpResponse {
        get(self.node.proxy, path, headers).await.unwrap()
    }

    /// The first row of `/status/plugins`.
    pub(crate) async fn plugin(&self) -> Value {
        self.node.status("/status/plugins").await[0].clone()
    }
}

fn seen(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body)
        .unwrap_or_else(|_| panic!("{}: {}", response.status, response.text()))
}

#[tokio::test]
async fn api_key_authenticates_and_sets_the_tenant_header() {
    let keys = json!([{ "key": "k-acme", "tenant": "acme", "endpoints": ["a*"] }, { "key": "k-all", "tenant": "root" }]);
    let s =
        setup(json!([{ "name": "keys", "path": component("api-key"), "config": { "keys": keys } }])).await;
    let request = |endpoint: &'static str, key: &'static str| {
        let headers = [("x-piko-endpoint", endpoint), ("x-api-key", key), ("x-tenant", "forged")];
        let proxy = s.node.proxy;
        async move { get(proxy, "/", &headers).await.unwrap() }
    };
    let good = request("a", "k-acme").await;
    let headers = &seen(&good)["headers"];
    assert_eq!(headers["x-tenant"], json!(["acme"]), "the client's value is replaced");
    assert_eq!(headers["x-api-key"], Value::Null, "the key is not forwarded");
    assert_eq!(request("b", "k-acme").await.status, 403);
    assert_eq!(request("b", "k-all").await.status, 200);
    assert_eq!(request("a", "nonsense").await.status, 401);
    let missing = s.get("/", &[("x-piko-endpoint", "a")]).await;
    assert_eq!((missing.status, missing.header("www-authenticate")), (401, "Bearer"));
    // A request with an unread body, and a HEAD request.
    let body = send(s.node.proxy, "POST", "/", &[("x-piko-endpoint", "a")], vec![b'x'; 100_000].into()).await;
    assert_eq!(body.unwrap().status, 401);
    let head =
        send(s.node.proxy, "HEAD", "/", &[("x-piko-endpoint", "a")], Default::default()).await.unwrap();
    assert_eq!((head.status, head.body.len()), (401, 0));

    assert_eq!(s.node.metric("piko_plugin_denials_total").await, 5.0);
    assert_eq!(s.node.metric("piko_plugin_calls_total").await, 7.0);
    assert_eq!(s.node.metric("piko_plugin_counted_total").await, 5.0);
    assert_eq!(
        s.node.metric("piko_plugin_counter_total").await,
        5.0,
        "the metric's name in the first release"
    );
    let status = run(piko(), &["status", "plugins", "--server.url", &format!("http://{}", s.node.admin)]);
    let text = String::from_utf8_lossy(&status.stdout).into_owned();
    for part in
        ["name: keys", "state: active", "version: 1", "calls: 7", "denials: 5", "digest: ", "on-request"]
    {
        assert!(text.contains(part), "{part} is missing:\n{text}");
    }
    assert!(!text.contains("k-acme") && !s.node.program.log().contains("k-acme"), "a key is exposed");
    eventually("the log names the plugin that denied the request", || async {
        let log = s.node.program.log();
        log.lines()
            .any(|line| line.contains(r#""status":403"#) && line.contains(r#""plugin":"keys""#))
            .then_some(())
    })
    .await;
}

/// The service behind a wildcard routes by `Host`, while the plugin checks the endpoint name.
#[tokio::test]
async fn key_for_one_wildcard_name_permits_no_other() {
    let keys = json!([{ "key": "k", "tenant": "acme", "endpoints": ["photos.s3"] }]);
    let routes = json!([{ "path": "/photos", "endpoint": "photos.s3", "only_if_live": true }]);
    let s = setup(json!([
        { "name": "routes", "path": component("path-router"), "config": { "routes": routes } },
        { "name": "keys", "path": component("api-key"), "config": { "keys": keys } },
    ]))
    .await;
    let _buckets = agent(piko(), s.node.upstream, &format!("*.s3/{}", s.service.addr), &[]);
    s.node.upstreams(4).await;
    let request = async |host: &str, named: &[(&str, &str)]| {
        s.get("/", &[&[("host", host), ("x-api-key", "k")], named].concat()).await.status
    };
    let photos = [("x-piko-endpoint", "photos.s3")];
    assert_eq!(request("photos.s3.example.com", &[]).await, 200);
    assert_eq!(request("localhost", &photos).await, 200);
    assert_eq!(request("private.s3.example.com", &[]).await, 403);
    assert_eq!(request("private.s3.example.com", &photos).await, 403);
    let routed = async |host| s.get("/photos", &[("host", host), ("x-api-key", "k")]).await.status;
    assert_eq!((routed("localhost").await, routed("private.s3.example.com").await), (200, 403));
}

/// Hop-by-hop rules are applied to what the client sent, before a plugin sets anything.
#[tokio::test]
async fn connection_header_cannot_strip_a_plugins_header() {
    let config = json!({ "keys": [{ "key": "k", "tenant": "acme" }] });
    let s = setup(json!([{ "name": "keys", "path": component("api-key"), "config": config }])).await;
    let headers = [
        ("x-piko-endpoint", "a"),
        ("x-api-key", "k"),
        ("x-mine", "1"),
        ("connection", "x-tenant, x-mine, x-piko-listener"),
    ];
    let response = s.get("/", &headers).await;
    let headers = &seen(&response)["headers"];
    assert_eq!(headers["x-tenant"], json!(["acme"]), "{headers}");
    assert_eq!(headers["x-mine"], Value::Null, "{headers}");
}

#[tokio::test]
async fn path_router_selects_the_endpoint() {
    let routes = json!([
        { "host": "*.test", "path": "/api", "endpoint": "a" },
        { "path": "/gone", "endpoint": "nobody", "only_if_live": true },
        { "path": "/gone", "endpoint": "b", "only_if_live": true },
    ]);
    let config = json!({ "routes": routes, "strict": true });
    let s = setup(json!([{ "name": "routes", "path": component("path-router"), "config": config }])).await;
    // Use an IP address, so that Host selects no endpoint.
    let host = async |host: &str, path: &str| s.get(path, &[("host", host)]).await;
    let endpoint_of = async |response: HttpResponse| seen(&response)["headers"]["x-piko-endpoint"].clone();
    assert_eq!(host("x.test:80", "/api/1").await.status, 200);
    assert_eq!(
        endpoint_of(host("x.test:80", "/api/1").await).await,
        Value::Null,
        "internal headers are not forwarded"
    );
    assert_eq!(host("127.0.0.1", "/gone").await.status, 200);
    assert_eq!(host("127.0.0.1", "/else").await.status, 404);
}

#[tokio::test]
async fn canary_splits_traffic_and_honors_overrides() {
    let to = json!([{ "endpoint": "b", "weight": 1 }, { "endpoint": "nobody", "weight": 0 }]);
    let config = json!({ "endpoint": "app", "to": to, "header": "x-canary", "cookie": "canary" });
    let s = setup(json!([{ "name": "canary", "path": component("canary"), "config": config }])).await;
    let request = async |more: (&str, &str)| s.get("/", &[("x-piko-endpoint", "app"), more]).await;
    assert_eq!(request(("x-a", "b")).await.status, 200);
    assert_eq!(request(("x-canary", "nobody")).await.status, 502, "there is no upstream");
    assert_eq!(request(("cookie", "x=1; canary=nobody")).await.status, 502);
    assert_eq!(request(("x-canary", "a")).await.status, 200, "no target: ignored");
}

#[tokio::test]
async fn rate_limit_rejects_excess_requests() {
    let config = json!({ "rate": 1, "burst": 3, "by": { "header": "x-user" } });
    let entry =
        json!({ "name": "limit", "path": component("rate-limit"), "config": config, "endpoints": ["a"] });
    let s = setup(json!([entry])).await;
    let request = async |endpoint: &str, user: &str| {
        s.get("/", &[("x-piko-endpoint", endpoint), ("x-user", user)]).await
    };
    let mut statuses = Vec::new();
    for _ in 0..10 {
        statuses.push(request("a", "u1").await.status);
    }
    assert_eq!(statuses[..3], [200, 200, 200]);
    assert!(statuses.contains(&429), "{statuses:?}");
    let limited = eventually("the bucket is empty", || async {
        let response = request("a", "u1").await;
        (response.status == 429).then_some(response)
    });
    assert_eq!(limited.await.header("retry-after"), "1");
    assert_eq!(request("a", "u2").await.status, 200, "others have their own bucket");
    assert_eq!(request("b", "u1").await.status, 200, "the glob does not match");
}

/// With a CDN in front of a load balancer, `x-forwarded-for` ends with the CDN's address, which must not be the key.
#[tokio::test]
async fn rate_limit_keys_on_the_client_behind_two_proxies() {
    let entry =
        json!({ "name": "limit", "path": component("rate-limit"), "config": { "rate": 1, "burst": 1 } });
    let s = setup_with(json!([entry]), &["--proxy.trusted-proxies=127.0.0.1,192.0.2.0/24"]).await;
    for client in 1..=5 {
        let forwarded_for = format!("198.51.100.{client}, 192.0.2.1");
        let response = s.get("/", &[("x-piko-endpoint", "a"), ("x-forwarded-for", &forwarded_for)]).await;
        assert_eq!(response.status, 200, "client {client}");
    }
}

#[tokio::test]
async fn signed_url_accepts_links_until_they_expire() {
    let config = json!({ "secrets": ["a-secret-of-the-tests-of-32-bytes"] });
    let s = setup(json!([{ "name": "signed", "path": component("signed-url"), "config": config }])).await;
    let request = |target: String| {
        let proxy = s.node.proxy;
        async move { get(proxy, &target, &[("x-piko-endpoint", "a")]).await.unwrap() }
    };
    let signature = "0".repeat(64);
    assert_eq!(request("/f".into()).await.text(), "this link is not signed\n");
    let forged = request(format!("/f?expires=4102444800&signature={signature}")).await;
    assert_eq!((forged.status, forged.text().as_str()), (403, "the signature of this link is wrong\n"));
    let good = sign("/f?expires=4102444800");
    assert_eq!(request(good.clone()).await.status, 200);
    assert_eq!(request(good.replace("/f", "/g")).await.status, 403);
    assert_eq!(request(sign("/f?expires=1")).await.text(), "this link has expired\n");
}

/// Signs a URL independently of the plugin's implementation.
fn sign(target: &str) -> String {
    use jsonwebtoken::{Algorithm, EncodingKey};
    let key = EncodingKey::from_secret(b"a-secret-of-the-tests-of-32-bytes").unwrap();
    // A JWT signature is base64url of the same HMAC.
    let signature = jsonwebtoken::crypto::sign(target.as_bytes(), &key, Algorithm::HS256).unwrap();
    format!("{target}&signature={}", hex(&signature))
}

fn hex(base64url: &str) -> String {
    let value = |c: u8| match c {
        b'A'..=b'Z' => c - b'A',
        b'a'..=b'z' => c - b'a' + 26,
        b'0'..=b'9' => c - b'0' + 52,
        b'-' => 62,
        _ => 63,
    };
    let bits: String = base64url.bytes().map(|c| format!("{:06b}", value(c))).collect();
    let bytes = bits.as_bytes().as_chunks::<8>().0.iter().take(32);
    bytes.map(|b| format!("{:02x}", b.iter().fold(0_u8, |n, bit| (n << 1) | (bit - b'0')))).collect()
}

#[tokio::test]
async fn maintenance_plugin_in_c_responds_with_its_page() {
    let entry = json!({ "name": "down", "path": component("maintenance"), "config": "back at noon", "endpoints": ["a"] });
    let s = setup(json!([entry])).await;
    for _ in 0..3 {
        let response = s.get("/", &[("x-piko-endpoint", "a")]).await;
        assert_eq!((response.status, response.text().as_str()), (503, "back at noon"));
        assert_eq!(response.header("retry-after"), "60");
    }
    assert_eq!(s.get("/", &[("x-piko-endpoint", "b")]).await.status, 200);
    assert_eq!(s.plugin().await["errors"], json!({}));
}

#[tokio::test]
async fn chain_sees_earlier_edits_and_processes_responses() {
    let to_b = json!({ "routes": [{ "path": "/b", "endpoint": "b" }] });
    let s = setup(json!([
        { "name": "routes", "path": component("path-router"), "config": to_b },
        { "name": "only-b", "path": component("chaos"), "endpoints": ["b"] },
    ]))
    .await;
    let facts = s.get("/b?x=%2F", &[("x-piko-endpoint", "a"), ("x-chaos", "facts"), ("host", "h")]).await;
    assert_eq!(facts.text(), "GET /b?x=%2F h http Some(\"b\")");
    let through = s.get("/b", &[("x-piko-endpoint", "a")]).await;
    assert_eq!((through.status, through.header("x-seen")), (200, "200"));
    let not_matched = s.get("/", &[("x-piko-endpoint", "a"), ("x-chaos", "facts")]).await;
    assert_eq!((not_matched.status, not_matched.header("x-seen")), (200, ""));
    let live = s.get("/b", &[("x-piko-endpoint", "a"), ("x-chaos", "live")]).await;
    assert_eq!(live.text(), "[] 0");
}

/// Request headers are copied for later plugins only if one of them matches, which need not be the next one.
#[tokio::test]
async fn edits_reach_a_later_plugin_past_a_skipped_one() {
    let keys = json!({ "tenant_header": "x-chaos", "keys": [{ "key": "k", "tenant": "config" }] });
    let s = setup(json!([
        { "name": "keys", "path": component("api-key"), "config": keys },
        { "name": "only-b", "path": component("chaos"), "endpoints": ["b"], "config": "of b" },
        { "name": "only-a", "path": component("chaos"), "endpoints": ["a"], "config": "of a" },
    ]))
    .await;
    let response = s.get("/", &[("x-piko-endpoint", "a"), ("x-api-key", "k")]).await;
    assert!(response.text().contains("of a"), "{}", response.text());
}

#[tokio::test]
async fn state_outlives_per_request_instances() {
    let entry = json!({ "name": "x", "path": component("chaos"), "isolation": "per_request" });
    let s = setup(json!([entry])).await;
    let count = async || s.get("/", &[("x-piko-endpoint", "a"), ("x-chaos", "count")]).await.text();
    assert_eq!((count().await, count().await), ("Ok(1)".into(), "Ok(2)".into()));
    assert_eq!(s.node.metric("piko_plugin_instances").await, 0.0, "each served one request");
    assert_eq!(s.node.metric("piko_plugin_counted_total").await, 2.0);
}

#[tokio::test]
async fn plugin_cannot_reroute_beyond_the_tokens_endpoints() {
    const SECRET: &str = "a-secret-of-the-tests-of-32-bytes";
    let entry = json!({ "name": "x", "path": component("chaos") });
    let s = setup_with(json!([entry]), &[&format!("--proxy.auth.hmac-secret-key={SECRET}")]).await;
    let claims = json!({ "piko": { "endpoints": ["a", "c"] }, "sub": "me" });
    let token = sign_with(SECRET, claims);
    let bearer = format!("Bearer {token}");
    let request = async |chaos: &str| {
        s.get("/", &[("x-piko-endpoint", "a"), ("authorization", &bearer), ("x-chaos", chaos)]).await
    };
    assert_eq!(request("to c").await.status, 200);
    let refused = request("to b").await;
    assert_eq!((refused.status, refused.header("x-piko-error")), (403, "endpoint_not_permitted"));
    let echoed_claims: Value = serde_json::from_str(&request("claims").await.text()).unwrap();
    assert_eq!((&echoed_claims["sub"], &echoed_claims["piko"]["endpoints"][0]), (&json!("me"), &json!("a")));
    let without = s.get("/", &[("x-piko-endpoint", "a"), ("x-chaos", "claims")]).await;
    assert_eq!(without.status, 401, "plugins do not run for a request without a token");
}
