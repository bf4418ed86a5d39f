//! The built-in plugins that use contract 0.2, in a real node with an agent and a mock backend.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use piko_test_support::client::{HttpResponse, send};
use piko_test_support::eventually;
use piko_test_support::program::agent;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;
use crate::plugins::hooks::{Setup, setup};

/// A backend that responds according to a request's text: `TARGET AUTHORIZATION BODY`.
struct Backend {
    addr: SocketAddr,
    requests: Arc<Mutex<Vec<String>>>,
    task: AbortOnDropHandle<()>,
}

impl Backend {
    async fn start(respond: fn(&str) -> (u16, Value)) -> Backend {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let recorded = requests.clone();
        let service = service_fn(move |request: http::Request<Incoming>| {
            let recorded = recorded.clone();
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await.unwrap().to_bytes();
                let authorization =
                    head.headers.get("authorization").map_or("-", |value| value.to_str().unwrap());
                let text = format!("{} {authorization} {}", head.uri, String::from_utf8_lossy(&body));
                let (status, body) = respond(&text);
                recorded.lock().unwrap().push(text);
                let body = Full::new(Bytes::from(body.to_string()));
                Ok::<_, Infallible>(http::Response::builder().status(status).body(body).unwrap())
            }
        });
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let http = hyper::server::conn::http1::Builder::new();
                connections.spawn(http.serve_connection(TokioIo::new(stream), service.clone()));
            }
        });
        Backend { addr, requests, task: AbortOnDropHandle::new(task) }
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

/// Starts a node with one built-in plugin. The timeout allows for an unoptimized build on a busy machine.
async fn builtin(name: &str, mut plugin: Value) -> Setup {
    plugin["name"] = name.into();
    plugin["path"] = format!("builtin:{name}").into();
    plugin["timeout"] = "1s".into();
    setup(json!([plugin])).await
}

async fn post(s: &Setup, headers: &[(&str, &str)], body: &str) -> HttpResponse {
    send(s.node.proxy, "POST", "/", headers, body.to_owned().into()).await.unwrap()
}

/// The request as the service received it.
fn echoed(response: &HttpResponse) -> Value {
    assert_eq!(response.status, 200, "{}", response.text());
    serde_json::from_slice(&response.body).unwrap()
}

#[tokio::test]
async fn path_router_strips_the_prefix() {
    let routes = json!([{"path": "/api", "endpoint": "a", "strip_prefix": true}, {"endpoint": "b"}]);
    let s = builtin("path-router", json!({"config": {"routes": routes}})).await;
    let request = echoed(&s.get("/api/x%2Fy?z=1", &[]).await);
    assert_eq!(request["path"], "/x%2Fy?z=1");
    assert_eq!(request["headers"]["x-forwarded-prefix"], json!(["/api"]));
    assert_eq!(echoed(&s.get("/api?z", &[]).await)["path"], "/?z");
    assert_eq!(echoed(&s.get("/apix", &[]).await)["path"], "/apix");
}

#[tokio::test]
async fn introspect_authenticates_and_caches() {
    let idp =
        Backend::start(|request| (200, json!({"active": request.contains("token=good&"), "sub": "ada"})))
            .await;
    let plugin = json!({
        "backends": {"idp": {"url": format!("http://{}", idp.addr), "timeout": "20s"}},
        "secrets": {"client_secret": {"value": "hunter2"}},
        "config": {"path": "/introspect", "client_id": "piko", "cache_ttl": "1h"},
    });
    let s = builtin("introspect", plugin).await;
    let with_token = async |token: &str| {
        let authorization = format!("Bearer {token}");
        let headers = [
            ("x-piko-endpoint", "a"),
            ("authorization", &authorization),
            ("x-auth-subject", "root"),
            ("x-auth-scope", "admin"),
            ("connection", "x-auth-subject"),
        ];
        s.get("/", &headers).await
    };
    for _ in 0..3 {
        let headers = &echoed(&with_token("good").await)["headers"];
        assert_eq!((&headers["x-auth-subject"], &headers["x-auth-scope"]), (&json!(["ada"]), &Value::Null));
    }
    assert_eq!(
        idp.requests(),
        ["/introspect Basic cGlrbzpodW50ZXIy token=good&token_type_hint=access_token"]
    );
    let denied = with_token("bad").await;
    assert_eq!(denied.status, 401);
    assert_eq!(denied.header("www-authenticate"), r#"Bearer error="invalid_token""#);

    idp.task.abort();
    let _ = idp.task.await;
    let failed = with_token("new").await;
    assert!(failed.status == 503 && failed.text().contains("plugin_backend_failed"), "{}", failed.text());
    assert_eq!(with_token("good").await.status, 200, "cached tokens outlast the provider");
}

#[tokio::test]
async fn webhook_signature_forwards_only_the_signed_body() {
    // The example in GitHub's documentation.
    let signature = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
    let plugin = json!({
        "secrets": {"signing_key": {"value": "It's a Secret to Everybody"}},
        "max_body": "1KiB",
        "config": {"provider": "github"},
    });
    let s = builtin("webhook-signature", plugin).await;
    let headers = [("x-piko-endpoint", "a"), ("x-hub-signature-256", signature)];
    assert_eq!(echoed(&post(&s, &headers, "Hello, World!").await)["body"], "Hello, World!");
    let served = s.service.served();
    assert_eq!(post(&s, &headers, "Hello, World?").await.status, 401);
    assert_eq!(post(&s, &headers[..1], "Hello, World!").await.status, 401);
    assert_eq!(s.get("/", &headers).await.status, 401, "a request without a body is verified too");
    assert_eq!(post(&s, &headers, &"x".repeat(1025)).await.status, 413);
    assert_eq!(s.service.served(), served);
}

#[tokio::test]
async fn body_router_routes_by_a_field() {
    let config = json!({"field": "model", "routes": {"llama-*": "b", "old": "offline"}, "strict": true});
    let s = builtin("body-router", json!({"config": config})).await;
    let body = format!(r#"{{"prompt": "{}", "model": "llama-3"}}"#, "x".repeat(50_000));
    assert_eq!(echoed(&post(&s, &[], &body).await)["body"], body);
    let offline = post(&s, &[("x-piko-endpoint", "a")], r#"{"model": "old"}"#).await;
    assert!(offline.text().contains("endpoint_unknown"), "{}", offline.text());
    assert_eq!(post(&s, &[], "not JSON").await.status, 404);
}

#[tokio::test]
async fn lookup_asks_a_backend_behind_a_tunnel() {
    let api = Backend::start(|request| match request {
        "/customers/acme - " => (200, json!({"endpoint": "c"})),
        _ => (404, Value::Null),
    })
    .await;
    let plugin = json!({
        "backends": {"api": {"endpoint": "directory", "timeout": "20s"}},
        "config": {"key": "subdomain", "path": "/customers/{key}", "cache_ttl": "1h", "negative_ttl": "1h"},
    });
    let s = builtin("lookup", plugin).await;
    let status = async |host| s.get("/", &[("host", host)]).await.status;
    assert_eq!(status("acme.example.com").await, 503, "the backend has no upstream yet");

    let _agent = agent(piko(), s.node.upstream, &format!("directory/{}", api.addr), &[]);
    s.node.upstreams(4).await;
    assert_eq!(join_all(["acme.example.com"; 8].map(&status)).await, [200; 8]);
    assert_eq!(status("other.example.com").await, 404);
    let requests = api.requests();
    assert_eq!(status("acme.example.com").await, 200);
    assert_eq!(status("other.example.com").await, 404);
    assert_eq!(api.requests(), requests, "both answers are cached");
}

#[tokio::test]
async fn admission_decides_who_may_listen() {
    let policy = Backend::start(|request| {
        (200, json!({"allow": !request.contains("team-admin"), "reason": "the name is reserved"}))
    })
    .await;
    let backends = json!({"policy": {"url": format!("http://{}", policy.addr), "timeout": "20s"}});
    let s = builtin("admission", json!({"endpoints": ["team-*"], "backends": backends})).await;
    assert!(policy.requests().is_empty(), "other endpoints need no admission");

    let listen = |endpoint| agent(piko(), s.node.upstream, &format!("{endpoint}/{}", s.service.addr), &[]);
    let _allowed = listen("team-shop");
    let denied = listen("team-admin");
    s.node.routes("team-shop", 200).await;
    eventually("the agent shows the reason", || async {
        denied.log().contains("the name is reserved").then_some(())
    })
    .await;
    assert_ne!(s.get("/", &[("x-piko-endpoint", "team-admin")]).await.status, 200);
    assert!(policy.requests()[0].contains(r#""agent_ip":"127.0.0.1""#), "{:?}", policy.requests());
}

#[tokio::test]
async fn a_failed_admission_is_retried_and_spares_other_listeners() {
    static IS_UP: AtomicBool = AtomicBool::new(false);
    let policy =
        Backend::start(|_| (if IS_UP.load(Relaxed) { 200 } else { 500 }, json!({"allow": true}))).await;
    let backends = json!({"policy": {"url": format!("http://{}", policy.addr), "timeout": "20s"}});
    let s = builtin("admission", json!({"endpoints": ["team-*"], "backends": backends})).await;
    let both = agent(piko(), s.node.upstream, &format!("team-a/{0},free/{0}", s.service.addr), &[]);
    let only = agent(piko(), s.node.upstream, &format!("team-b/{}", s.service.addr), &[]);
    s.node.routes("free", 200).await;
    eventually("the agents say why", || async {
        [&both, &only].iter().all(|agent| agent.log().contains("could not check the listener")).then_some(())
    })
    .await;
    assert_ne!(s.get("/", &[("x-piko-endpoint", "team-a")]).await.status, 200);
    IS_UP.store(true, Relaxed);
    s.node.routes("team-a", 200).await;
    s.node.routes("team-b", 200).await;
}
