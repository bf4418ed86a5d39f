//! Token authentication and authorization on the upstream, proxy and admin ports.

use piko_test_support::client::get;
use piko_test_support::nginx::Nginx;
use piko_test_support::program::{Node, agent, cluster, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, require};
use serde_json::json;

use crate::cli::walkthrough::shipped;
use crate::piko;
use crate::tokens::{KEY, bearer, sign};

fn seconds(from_now: u64) -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    now.as_secs() + from_now
}

#[tokio::test]
async fn upstream_auth_requires_an_agent_token() {
    // Uses Piko in Go's flag names for the key and the agent's token.
    let node = Node::start(piko(), &[], &[&format!("--auth.token-hmac-secret-key={KEY}")]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let upstream = format!("--connect.url=http://{}", node.upstream);
    let refused = |more: &[&str]| {
        let output = run(piko(), &[&["agent", "--endpoints", &endpoint, &upstream], more].concat());
        assert_eq!(output.status.code(), Some(77), "{more:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(refused(&[]).contains("missing authorization"));
    assert!(refused(&["--auth.api-key=nonsense"]).contains("invalid token"));
    let other = sign(json!({ "piko": { "endpoints": ["other"] } }));
    assert!(refused(&["--auth.api-key", &other]).contains("endpoint not permitted"));

    let valid = sign(json!({ "piko": { "endpoints": ["my-endpoint"] }, "exp": seconds(60) }));
    let with_token = agent(piko(), node.upstream, &endpoint, &["--auth.api-key", &valid]);
    node.routes("my-endpoint", 200).await;
    assert!(!with_token.log().contains(&valid), "the token is in the log");
    assert!(!node.program.log().contains(&valid), "the token is in the log");
    drop(with_token);
    node.routes("my-endpoint", 502).await;

    // From a file.
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, sign(json!({ "piko": { "endpoints": ["my-endpoint"] } })) + "\n").unwrap();
    let file = format!("--connect.token-file={}", file.display());
    let _agent = agent(piko(), node.upstream, &endpoint, &[&file]);
    node.routes("my-endpoint", 200).await;
}

#[tokio::test]
async fn agents_need_a_token_of_their_tenant() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("piko.yaml");
    let tenants = json!([
        { "id": "one", "auth": { "hmac_secret_key": KEY } },
        { "id": "two", "auth": { "hmac_secret_key": "another-secret-of-the-tests-of-32-bytes" } },
    ]);
    std::fs::write(&file, json!({ "upstream": { "tenants": tenants } }).to_string()).unwrap();
    let node = Node::start(piko(), &[], &[&format!("--config.path={}", file.display())]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let valid = sign(json!({ "piko": { "endpoints": ["my-endpoint"] } }));
    let refused = |more: &[&str]| {
        let upstream = format!("--connect.url=http://{}", node.upstream);
        let args = ["agent", "--endpoints", &endpoint, &upstream, "--connect.token", &valid];
        let output = run(piko(), &[&args[..], more].concat());
        assert_eq!(output.status.code(), Some(77), "{more:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(refused(&[]).contains("unknown tenant"));
    assert!(refused(&["--connect.tenant-id=three"]).contains("unknown tenant"));
    assert!(refused(&["--connect.tenant-id=two"]).contains("invalid token"));
    let flags = ["--connect.tenant-id=one", "--connect.token", &valid];
    let _agent = agent(piko(), node.upstream, &endpoint, &flags);
    eventually("the tenant's endpoint is there", || async {
        (node.status("/status/upstream/endpoints").await == json!({ "one/my-endpoint": 1 })).then_some(())
    })
    .await;
}

#[tokio::test]
async fn tunnel_closes_when_its_token_expires() {
    let node = Node::start(piko(), &[], &[&format!("--upstream.auth.hmac-secret-key={KEY}")]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let short = sign(json!({ "exp": seconds(3), "piko": { "endpoints": ["my-endpoint"] } }));
    let agent = agent(piko(), node.upstream, &endpoint, &["--connect.token", &short]);
    node.routes("my-endpoint", 200).await;
    node.routes("my-endpoint", 502).await;
    eventually("the agent logs the reason", || async { agent.log().contains("expired token").then_some(()) })
        .await;
}

/// A token for another tenant cannot be renewed in place, so the agent reconnects with it before the old one expires.
#[tokio::test]
async fn renewed_token_replaces_the_tunnel_before_expiry() {
    require!("nginx");
    let nodes = cluster(piko(), 3, &[&format!("--upstream.auth.hmac-secret-key={KEY}")]).await;
    let nginx = Nginx::start(&shipped("docs/demo/config/nginx.conf"), &nodes).await;
    let service = Service::start("one").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let renew = |expires: u64, grant: serde_json::Value| {
        std::fs::write(file.path(), sign(json!({ "exp": seconds(expires), "piko": grant }))).unwrap();
    };
    renew(6, json!({ "endpoints": ["my-endpoint"], "tenant": "acme" }));
    let token_file = format!("--connect.token-file={}", file.path().display());
    let endpoint = format!("my-endpoint/{}", service.addr);
    let agent = agent(piko(), nginx.upstream, &endpoint, &[&token_file, "--connect.tunnels=1"]);
    eventually("the agent connects", || async { agent.log().contains("\"connected\"").then_some(()) }).await;
    renew(3600, json!({ "endpoints": ["my-endpoint"] }));
    eventually("the agent has replaced its tunnel", || async {
        let is_left = nodes.iter().any(|node| node.program.log().contains("agent disconnected"));
        (agent.log().matches("\"connected\"").count() == 2 && is_left).then_some(())
    })
    .await;
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
        assert!(!node.program.log().contains("token expired"), "{}", node.program.log());
    }
}

#[tokio::test]
async fn proxy_auth_requires_a_client_token() {
    let node = Node::start(piko(), &[], &[&format!("--proxy.auth.hmac-secret-key={KEY}")]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.upstreams(1).await;
    let request = async |name: &str, value: &str| {
        let response =
            get(node.proxy, "/", &[("x-piko-endpoint", "my-endpoint"), (name, value)]).await.unwrap();
        (response.status, response.header("x-piko-error").to_owned(), response)
    };
    let mine = bearer(json!({ "piko": { "endpoints": ["my-endpoint"] } }));
    assert_eq!(request("authorization", &mine).await.0, 200);
    for nothing in [json!({}), json!({ "piko": {} }), json!({ "piko": { "endpoint": ["my-endpoint"] } })] {
        let silent = request("authorization", &bearer(nothing)).await;
        assert_eq!((silent.0, silent.1.as_str()), (403, "endpoint_not_permitted"));
    }
    let other = request("authorization", &bearer(json!({ "piko": { "endpoints": ["other"] } }))).await;
    assert_eq!((other.0, other.1.as_str()), (403, "endpoint_not_permitted"));
    let none = request("x-other", "x").await;
    assert_eq!((none.0, none.1.as_str()), (401, "missing_authorization"));
    assert_eq!(none.2.header("www-authenticate"), "Bearer");
    // Authentication precedes routing: a request with neither endpoint nor token gets 401.
    assert_eq!(get(node.proxy, "/", &[]).await.unwrap().status, 401);
    // `x-piko-authorization` is not forwarded to the service.
    let (status, _, response) = request("x-piko-authorization", &mine).await;
    assert_eq!(status, 200);
    assert!(!response.text().contains("authorization"), "{}", response.text());
}

#[tokio::test]
async fn admin_auth_requires_a_token() {
    let node = Node::start(piko(), &[], &[&format!("--admin.auth.hmac-secret-key={KEY}")]);
    let valid = sign(json!({}));
    let header = format!("Bearer {valid}");
    eventually("the admin port responds", || async {
        let response = get(node.admin, "/ready", &[("authorization", &header)]).await.ok()?;
        (response.status == 200).then_some(())
    })
    .await;
    for (path, value, status) in
        [("/health", header.as_str(), 200), ("/health", "Bearer x", 401), ("/status/cluster/nodes", "", 401)]
    {
        let headers = [("authorization", value)];
        let headers = if value.is_empty() { &[][..] } else { &headers[..] };
        assert_eq!(get(node.admin, path, headers).await.unwrap().status, status, "{path} {value}");
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, valid).unwrap();
    let url = format!("http://{}", node.admin);
    let args = ["status", "cluster", "nodes", "--server.url", &url];
    let without = run(piko(), &args);
    assert!(String::from_utf8_lossy(&without.stderr).contains("--token-file"));
    let with = run(piko(), &[&args[..], &["--token-file", &file.display().to_string()]].concat());
    assert!(with.status.success(), "{}", String::from_utf8_lossy(&with.stderr));
}

#[tokio::test]
async fn verified_token_is_not_forwarded_to_the_service() {
    let service = Service::start("one").await;
    let valid = bearer(json!({ "piko": { "endpoints": ["my-endpoint"] } }));
    let key = format!("--proxy.auth.hmac-secret-key={KEY}");
    let start = async |flags: &[&str]| {
        let node = Node::start(piko(), &[], flags);
        node.ready().await;
        let agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
        node.upstreams(1).await;
        (node, agent)
    };
    let seen = async |node: &Node, headers: &[(&str, &str)]| {
        let headers = [&[("x-piko-endpoint", "my-endpoint")], headers].concat();
        let response = get(node.proxy, "/", &headers).await.unwrap();
        assert_eq!(response.status, 200);
        let arrived: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(arrived["headers"]["x-piko-authorization"], serde_json::Value::Null);
        arrived["headers"]["authorization"].clone()
    };
    let (node, _agent) = start(&[&key]).await;
    assert_eq!(seen(&node, &[("authorization", &valid)]).await, serde_json::Value::Null);
    let both = [("x-piko-authorization", valid.as_str()), ("authorization", "Basic eA==")];
    assert_eq!(seen(&node, &both).await, json!(["Basic eA=="]), "the service's own credentials are kept");
    let (node, _agent) = start(&[&key, "--proxy.auth.forward-authorization"]).await;
    assert_eq!(seen(&node, &[("authorization", &valid)]).await, json!([valid]));
    let (node, _agent) = start(&[]).await;
    let own = [("x-piko-authorization", valid.as_str()), ("authorization", "Bearer of-the-service")];
    assert_eq!(
        seen(&node, &own).await,
        json!(["Bearer of-the-service"]),
        "a port without auth consumes no token"
    );
}

#[tokio::test]
async fn allow_all_endpoints_accepts_tokens_without_endpoints() {
    let flags = [format!("--proxy.auth.hmac-secret-key={KEY}"), "--proxy.auth.allow-all-endpoints".into()];
    let node = Node::start(piko(), &[], &flags.each_ref().map(String::as_str));
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.upstreams(1).await;
    for (claims, status) in
        [(json!({}), 200), (json!({ "piko": {} }), 200), (json!({ "piko": { "endpoints": ["other"] } }), 403)]
    {
        let bearer = bearer(claims.clone());
        let headers = [("x-piko-endpoint", "my-endpoint"), ("authorization", bearer.as_str())];
        assert_eq!(get(node.proxy, "/", &headers).await.unwrap().status, status, "{claims}");
    }
}

/// A JWKS server whose key set can be replaced, or that can be made to hang.
struct KeyServer {
    addr: std::net::SocketAddr,
    /// `None` accepts connections but never responds.
    set: std::sync::Arc<std::sync::Mutex<Option<serde_json::Value>>>,
    _task: tokio_util::task::AbortOnDropHandle<()>,
}

impl KeyServer {
    async fn start() -> KeyServer {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let set = std::sync::Arc::<std::sync::Mutex<Option<serde_json::Value>>>::default();
        let shared = set.clone();
        let task = tokio::spawn(async move {
            let mut silent = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                let body = shared.lock().unwrap().clone();
                let Some(body) = body.map(|body| body.to_string()) else {
                    silent.push(stream);
                    continue;
                };
                let _ = stream.read(&mut [0; 4096]).await;
                let head =
                    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
                let _ = stream.write_all((head + &body).as_bytes()).await;
            }
        });
        KeyServer { addr, set, _task: tokio_util::task::AbortOnDropHandle::new(task) }
    }

    /// Publishes the test key under each key ID. No IDs give an empty set.
    fn publish(&self, kids: &[&str]) {
        let keys = include_str!("../../../crates/auth/src/testdata/keys.json");
        let key = serde_json::from_str::<serde_json::Value>(keys).unwrap()["ec"].clone();
        let named = |kid: &&str| {
            let mut key = key.clone();
            key["kid"] = (*kid).into();
            key
        };
        *self.set.lock().unwrap() = Some(json!({ "keys": kids.iter().map(named).collect::<Vec<_>>() }));
    }

    fn hang(&self) {
        *self.set.lock().unwrap() = None;
    }
}

/// Returns a token signed with the test key, with key ID `kid`.
fn signed(kid: &str) -> String {
    let pem = include_bytes!("../../../crates/auth/src/testdata/ec-private.pem");
    let key = jsonwebtoken::EncodingKey::from_ec_pem(pem).unwrap();
    let header = jsonwebtoken::Header {
        kid: Some(kid.to_owned()),
        ..jsonwebtoken::Header::new(jsonwebtoken::Algorithm::ES256)
    };
    let claims = json!({ "piko": { "endpoints": ["my-endpoint"] } });
    jsonwebtoken::encode(&header, &claims, &key).unwrap()
}

#[tokio::test]
async fn jwks_survives_an_outage_an_empty_set_and_a_rotation() {
    let keys = KeyServer::start().await;
    let flags = [
        format!("--proxy.auth.jwks.endpoint=http://{}/keys", keys.addr),
        "--proxy.auth.jwks.cache-ttl=1s".into(),
    ];
    let node = Node::start(piko(), &[], &flags.each_ref().map(String::as_str));
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.upstreams(1).await;
    let request = async |kid: &str| {
        let bearer = format!("Bearer {}", signed(kid));
        let headers = [("x-piko-endpoint", "my-endpoint"), ("authorization", bearer.as_str())];
        let response = get(node.proxy, "/", &headers).await.unwrap();
        (response.status, response.header("x-piko-error").to_owned())
    };
    let wait_for_status = async |kid: &str, status: u16| {
        eventually(&format!("{kid} gets {status}"), || async {
            (request(kid).await.0 == status).then_some(())
        })
        .await;
    };
    // While the key server hangs, requests fail fast and tokens are not reported as invalid.
    assert_eq!(request("one").await, (503, "keys_unavailable".into()));
    let ready = get(node.admin, "/ready", &[]).await.unwrap().status;
    assert_eq!(ready, 503, "a node without keys must not be ready");
    keys.publish(&["one"]);
    wait_for_status("one", 200).await;
    node.ready().await;
    keys.publish(&[]);
    eventually("the empty set was seen", || async {
        node.program.log().contains("none of its 0 keys is usable").then_some(())
    })
    .await;
    assert_eq!(request("one").await.0, 200, "an empty set keeps the cached keys");
    node.program.signal("HUP");
    node.program.line_with("configuration refused").await;
    keys.hang();
    eventually("the fetch times out", || async {
        node.program.log().contains("no complete response within").then_some(())
    })
    .await;
    node.program.signal("HUP");
    node.program.line_with("stay valid until a fetch succeeds").await;
    assert_eq!(request("one").await.0, 200);
    assert_eq!(request("made-up").await, (401, "invalid_token".into()));
    assert_eq!(request("one").await.0, 200);
    keys.publish(&["two"]);
    wait_for_status("two", 200).await;
    assert_eq!(request("one").await, (401, "invalid_token".into()), "the key was withdrawn");
    assert!(!node.program.log().contains(&signed("two")[..60]), "a token is in the log");
}

/// Otherwise Kubernetes would restart every node during a key server outage, and each would lose its cached keys.
#[tokio::test]
async fn node_is_live_when_it_cannot_verify_the_probe_token() {
    let node = Node::start(piko(), &[], &["--admin.auth.jwks.endpoint=file:///no/such/keys.json"]);
    let bearer = format!("Bearer {}", signed("one"));
    let token = [("authorization", bearer.as_str())];
    let alive =
        eventually("the node responds", || async { get(node.admin, "/health", &token).await.ok() }).await;
    assert_eq!(alive.status, 200);
    for path in ["/ready", "/metrics", "/status/node"] {
        assert_eq!(get(node.admin, path, &token).await.unwrap().status, 503, "{path}");
    }
    assert_eq!(get(node.admin, "/health", &[]).await.unwrap().status, 401);
}
