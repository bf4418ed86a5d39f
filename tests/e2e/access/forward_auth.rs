//! Forward authentication against a scripted service. tests/forward-auth runs the real oauth2-proxy.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use piko_test_support::client::send;
use piko_test_support::free_addr;
use piko_test_support::program::agent;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use crate::access::methods::Site;
use crate::piko;

const SESSION: (&str, &str) = ("cookie", "session=valid");
const UNAVAILABLE: (u16, &str) = (503, "auth_service_unavailable");

/// An auth service whose response depends on the cookie.
struct AuthService {
    addr: SocketAddr,
    /// The method, target and headers of the last request.
    last: Arc<Mutex<(String, HeaderMap)>>,
    _task: AbortOnDropHandle<()>,
}

impl AuthService {
    async fn start() -> AuthService {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let last = Arc::<Mutex<(String, HeaderMap)>>::default();
        let shared = last.clone();
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let last = shared.clone();
                let service = service_fn(move |request: Request<Incoming>| {
                    *last.lock() =
                        (format!("{} {}", request.method(), request.uri()), request.headers().clone());
                    let cookie =
                        request.headers().get("cookie").map(|value| value.to_str().unwrap().to_owned());
                    respond(cookie.unwrap_or_default())
                });
                let http = hyper::server::conn::http1::Builder::new();
                connections.spawn(http.serve_connection(TokioIo::new(stream), service));
            }
        });
        AuthService { addr, last, _task: AbortOnDropHandle::new(task) }
    }
}

async fn respond(cookie: String) -> Result<Response<Full<Bytes>>, Infallible> {
    let response = match cookie.as_str() {
        "session=valid" => Response::builder()
            .status(202)
            .header("remote-user", "alice")
            .header("remote-email", "alice@example.com")
            .header("remote-groups", "sales, staff")
            .header("x-unlisted", "1")
            .header("set-cookie", "session=renewed"),
        "session=guest" => Response::builder().status(403),
        "session=error" => Response::builder().status(500),
        "session=hang" => std::future::pending().await,
        _ => Response::builder().status(302).header("location", "/sign-in").header("set-cookie", "csrf=1"),
    };
    Ok(response.body(Full::from("from the auth service")).unwrap())
}

#[tokio::test]
async fn the_auth_service_decides_directly_and_behind_a_tunnel() {
    let auth = AuthService::start().await;
    let config = "
proxy:
  endpoints:
    direct:
      access:
        any_of:
          - forward_auth: {url: 'http://ADDR/check?a=1', copy_headers: [remote-user, x-role]}
    tunneled:
      access:
        any_of:
          - forward_auth: {endpoint: auth, path: '/check?a=1', copy_headers: [remote-user, x-role]}
    pinned: {access: {any_of: [{forward_auth: {url: 'http://ADDR/', host: pinned.example.org}}]}}
    auth: {internal: true}
";
    let config = config.replace("ADDR", &auth.addr.to_string());
    let site = Site::start(2, &["direct", "tunneled", "pinned"], &config).await;
    let _agent = agent(piko(), site.nodes[0].upstream, &format!("auth/{}", auth.addr), &[]);
    for endpoint in ["direct", "tunneled"] {
        site.allowed(endpoint, &[SESSION]).await;
        let host = format!("{endpoint}.example.com");
        let forged = ["remote-user", "x-role", "x-forwarded-uri", "x-original-url", "x-piko-auth-user"];
        let mut headers = vec![("host", host.as_str()), SESSION];
        headers.extend(forged.map(|name| (name, "forged")));
        let response =
            send(site.entry().proxy, "POST", "/cart?id=7", &headers, "order".into()).await.unwrap();
        assert_eq!((response.status, response.header("set-cookie")), (200, "session=renewed"));

        let (line, received) = auth.last.lock().clone();
        assert_eq!(line, "GET /check?a=1");
        for (name, value) in [
            ("x-forwarded-method", "POST"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", host.as_str()),
            ("x-forwarded-uri", "/cart?id=7"),
            ("x-forwarded-for", "127.0.0.1"),
        ] {
            assert_eq!(received[name], value, "{endpoint}: {name}");
        }
        assert!(received.values().all(|value| value != "forged"), "{received:?}");

        let seen: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(seen["body"], "order");
        for (name, value) in [
            ("remote-user", json!(["alice"])),
            ("x-piko-auth-method", json!(["forward_auth"])),
            ("x-piko-auth-user", json!(["alice"])),
            ("x-piko-auth-email", json!(["alice@example.com"])),
            ("x-piko-auth-groups", json!(["sales,staff"])),
            ("x-role", Value::Null),
            ("x-unlisted", Value::Null),
        ] {
            assert_eq!(seen["headers"][name], value, "{endpoint}: {name}");
        }

        let served = site.service.served();
        let redirect = site.get(endpoint, "/", &[]).await;
        assert_eq!((redirect.status, redirect.header("location")), (302, "/sign-in"));
        assert_eq!(redirect.header("set-cookie"), "csrf=1");
        let refused = site.get(endpoint, "/", &[("cookie", "session=guest")]).await;
        assert_eq!((refused.status, refused.text().as_str()), (403, "from the auth service"));
        assert_eq!(site.service.served(), served);
        site.denied(endpoint, &[("cookie", "session=error")], UNAVAILABLE).await;
    }

    site.allowed("other", &[SESSION, ("x-piko-endpoint", "pinned")]).await;
    assert_eq!(auth.last.lock().1["x-forwarded-host"], "pinned.example.org");

    let unknown = site.get("unknown", "/", &[]).await;
    site.denied("auth", &[SESSION], (unknown.status, unknown.header("x-piko-error"))).await;
}

#[tokio::test]
async fn an_unavailable_auth_service_denies_only_its_endpoints() {
    let auth = AuthService::start().await;
    let config = "
proxy:
  endpoints:
    down: {access: {any_of: [{forward_auth: {url: 'http://CLOSED/'}}]}}
    slow: {access: {any_of: [{forward_auth: {url: 'http://ADDR/', timeout: 100ms}}]}}
    offline: {access: {any_of: [{forward_auth: {endpoint: auth}}]}}
    fallback: {access: {any_of: [{forward_auth: {url: 'http://CLOSED/'}}, {ips: [127.0.0.1]}]}}
";
    let config = config.replace("ADDR", &auth.addr.to_string()).replace("CLOSED", &free_addr().to_string());
    let site = Site::start(1, &["down", "slow", "offline", "fallback", "open"], &config).await;
    site.allowed("open", &[]).await;
    site.allowed("fallback", &[]).await;
    for endpoint in ["down", "slow", "offline"] {
        site.denied(endpoint, &[("cookie", "session=hang")], UNAVAILABLE).await;
    }
    site.logged("auth service is unavailable").await;
}

#[tokio::test]
async fn the_uri_matches_the_host_after_strip_prefix_and_aliases_are_removed() {
    let auth = AuthService::start().await;
    let config = "
proxy:
  http: {underscore_headers: pass}
  endpoints:
    site:
      routes:
        - {path: /admin, endpoint: panel, strip_prefix: true}
        - {path: /ops, endpoint: pinned, strip_prefix: true}
    panel: {access: {any_of: [{forward_auth: {url: 'http://ADDR/', copy_headers: [remote-user]}}]}}
    pinned: {access: {any_of: [{forward_auth: {url: 'http://ADDR/', host: pinned.example.org}}]}}
";
    let site =
        Site::start(1, &["site", "panel", "pinned"], &config.replace("ADDR", &auth.addr.to_string())).await;
    site.allowed("panel", &[SESSION]).await;
    site.allowed("pinned", &[SESSION]).await;
    site.get("site", "/ops/users", &[SESSION]).await;
    assert_eq!(auth.last.lock().1["x-forwarded-uri"], "/users");

    let response = site.get("site", "/admin/users?a=1", &[SESSION, ("remote_user", "root")]).await;
    assert_eq!(auth.last.lock().1["x-forwarded-uri"], "/admin/users?a=1");
    let seen: Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(
        (&seen["headers"]["remote-user"], &seen["headers"]["remote_user"]),
        (&json!(["alice"]), &Value::Null)
    );
}
