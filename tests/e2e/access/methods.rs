//! Access policies: IP lists, tokens and basic auth, for each protocol and across nodes.

use std::net::SocketAddr;

use base64::Engine as _;
use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use piko_test_support::client::{HttpResponse, get, send_h2};
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::piko;
use crate::tokens::{KEY, bearer};
use crate::tunnels::tcp::{forward, tcp_agent};

/// The password is "wonderland".
pub(super) const ALICE: &str = "alice:$2y$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu";
/// The password is "password".
const BOB: &str = "bob:$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4";
const FORWARDED_FOR: &str = "x-forwarded-for";

/// A cluster, and an echo service behind an agent of its first node.
pub(crate) struct Site {
    pub(crate) nodes: Vec<Node>,
    pub(crate) service: Service,
    dir: TempDir,
    _agent: Program,
}

impl Site {
    /// In `config`, `USERS` stands for an htpasswd file with Alice and Bob, and `SECRET` for the key of [`bearer`].
    pub(crate) async fn start(nodes: usize, endpoints: &[&str], config: &str) -> Site {
        let dir = tempfile::tempdir().unwrap();
        let users = dir.path().join("users");
        let file = dir.path().join("server.yaml");
        std::fs::write(&users, format!("\u{feff}{ALICE}\r\n{BOB}\r\n")).unwrap();
        let config = config.replace("SECRET", KEY).replace("USERS", users.to_str().unwrap());
        std::fs::write(&file, config).unwrap();
        let nodes = cluster(piko(), nodes, &["--config.path", file.to_str().unwrap()]).await;
        let service = Service::start("one").await;
        let listeners: Vec<_> = endpoints.iter().map(|name| format!("{name}/{}", service.addr)).collect();
        let agent = agent(piko(), nodes[0].upstream, &listeners.join(","), &[]);
        Site { nodes, service, dir, _agent: agent }
    }

    /// The last node, which relays to the first one if there are several.
    pub(crate) fn entry(&self) -> &Node {
        self.nodes.last().unwrap()
    }

    pub(crate) async fn get(&self, endpoint: &str, path: &str, headers: &[(&str, &str)]) -> HttpResponse {
        let host = format!("{endpoint}.example.com");
        get(self.entry().proxy, path, &[&[("host", host.as_str())], headers].concat()).await.unwrap()
    }

    /// Waits until the request reaches the service, and returns the headers that it received.
    pub(crate) async fn allowed(&self, endpoint: &str, headers: &[(&str, &str)]) -> Value {
        let response = eventually(&format!("{endpoint} allows {headers:?}"), || async {
            Some(self.get(endpoint, "/", headers).await).filter(|response| response.status == 200)
        })
        .await;
        serde_json::from_slice::<Value>(&response.body).unwrap()["headers"].take()
    }

    /// Asserts the status and error code, and that the service saw nothing.
    pub(crate) async fn denied(
        &self,
        endpoint: &str,
        headers: &[(&str, &str)],
        expected: (u16, &str),
    ) -> HttpResponse {
        let served = self.service.served();
        let response = self.get(endpoint, "/", headers).await;
        assert_eq!((response.status, response.header("x-piko-error")), expected, "{endpoint} {headers:?}");
        assert_eq!(self.service.served(), served, "{endpoint} {headers:?}");
        response
    }

    /// Waits until the entry node has logged `text`.
    pub(crate) async fn logged(&self, text: &str) {
        eventually(text, || async { self.entry().program.log().contains(text).then_some(()) }).await;
    }
}

const UNAUTHENTICATED: (u16, &str) = (401, "unauthenticated");
const DENIED: (u16, &str) = (403, "access_denied");

pub(super) fn basic(credentials: &str) -> String {
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(credentials))
}

#[tokio::test]
async fn ip_lists_of_all_matching_patterns_apply() {
    let config = r#"
proxy:
  trusted_proxies: [127.0.0.1]
  endpoints:
    "shop*": {access: {allow_ips: [10.0.0.0/8, "2001:db8::/32"]}}
    shop: {access: {deny_ips: [10.6.0.0/16]}}
    shop-wide: {access: {allow_ips: [0.0.0.0/0]}}
    trial: {access: {deny_ips: [10.0.0.0/8], enforce: false}}
"#;
    let site = Site::start(2, &["shop", "shop-wide", "trial", "open"], config).await;
    for client in ["10.1.1.1", "2001:db8::1", "::ffff:10.1.1.1"] {
        site.allowed("shop", &[(FORWARDED_FOR, client)]).await;
    }
    // In the last one, the client prepended an address that the load balancer did not see.
    for client in ["10.6.0.1", "192.0.2.1", "2001:db9::1", "10.1.1.1, 192.0.2.1"] {
        site.denied("shop", &[(FORWARDED_FOR, client)], DENIED).await;
    }
    site.logged(r#""rule":"shop.access.deny_ips""#).await;

    site.allowed("shop-wide", &[(FORWARDED_FOR, "10.6.0.1")]).await;
    site.denied("shop-wide", &[(FORWARDED_FOR, "192.0.2.1")], DENIED).await;
    site.allowed("open", &[(FORWARDED_FOR, "192.0.2.1")]).await;
    site.denied("open", &[("x-piko-endpoint", "shop"), (FORWARDED_FOR, "192.0.2.1")], DENIED).await;

    site.allowed("trial", &[(FORWARDED_FOR, "10.1.1.1")]).await;
    let metrics = get(site.entry().admin, "/metrics", &[]).await.unwrap().text();
    let is_counted = |line: &str| {
        ["piko_policy_decisions_total", "trial.access.deny_ips", "not_enforced"]
            .into_iter()
            .all(|part| line.contains(part))
    };
    assert!(metrics.lines().any(is_counted), "{metrics}");
}

#[tokio::test]
async fn clients_cannot_forge_an_address_or_an_identity() {
    let config = "
proxy:
  trusted_proxies: []
  endpoints:
    office: {access: {allow_ips: [10.0.0.0/8]}}
    local: {access: {any_of: [{ips: [127.0.0.1]}]}}
";
    let site = Site::start(1, &["office", "local", "open"], config).await;
    let forged =
        [("x-piko-auth-user", "root"), ("X-Piko-Auth-Method", "login"), ("x-piko-auth-role", "admin")];
    let seen = site.allowed("open", &forged).await;
    assert!(!seen.to_string().contains("x-piko-auth"), "{seen}");
    let seen = site.allowed("local", &forged).await;
    assert_eq!(seen["x-piko-auth-method"], json!(["ips"]));
    assert!(seen["x-piko-auth-user"].is_null() && seen["x-piko-auth-role"].is_null(), "{seen}");
    site.denied("office", &[(FORWARDED_FOR, "10.1.1.1"), ("x-real-ip", "10.1.1.1")], DENIED).await;
}

#[tokio::test]
async fn any_method_is_enough_and_replaces_proxy_auth() {
    let config = r#"
proxy:
  trusted_proxies: [127.0.0.1]
  auth: {hmac_secret_key: SECRET}
  endpoints:
    shop:
      access:
        deny_ips: [10.8.6.6]
        any_of:
          - token: {claims: {team: [sales, support], email: ["*@example.com"]}}
          - basic_auth: {file: USERS, realm: Shop}
          - ips: [10.8.0.0/16]
    "hr-*": {access: {any_of: [{basic_auth: {file: USERS}}]}}
    hr-payroll: {access: {any_of: [{ips: [10.8.0.0/16]}]}}
"#;
    let site = Site::start(2, &["shop", "hr-payroll", "other"], config).await;
    let alice = basic("alice:wonderland");
    let vpn = (FORWARDED_FOR, "10.8.0.1");
    let forged = [("x-piko-auth-user", "root"), ("connection", "x-piko-auth-user")];
    let seen = site.allowed("shop", &[("authorization", &alice), forged[0], forged[1]]).await;
    assert_eq!(seen["x-piko-auth-method"], json!(["basic_auth"]));
    assert_eq!(seen["x-piko-auth-user"], json!(["alice"]));
    assert!(seen["authorization"].is_null(), "{seen}");
    site.logged(r#""user":"alice""#).await;
    let seen = site.allowed("shop", &[("authorization", &basic("bob:password"))]).await;
    assert_eq!(seen["x-piko-auth-user"], json!(["bob"]));
    assert_eq!(site.allowed("shop", &[vpn]).await["x-piko-auth-method"], json!(["ips"]));

    let response = site.denied("shop", &[], UNAUTHENTICATED).await;
    let mut challenges = response.headers.get_all("www-authenticate").iter();
    assert!(challenges.any(|value| value.to_str().unwrap().contains("Basic realm=\"Shop\"")), "{response:?}");
    for wrong in [basic("alice:password"), basic("carol:wonderland"), basic("alice"), "Basic !".to_owned()] {
        site.denied("shop", &[("authorization", &wrong)], UNAUTHENTICATED).await;
    }
    site.denied("shop", &[("authorization", &alice), (FORWARDED_FOR, "10.8.6.6")], DENIED).await;

    let token = |team: &str, email: &str| bearer(json!({ "sub": "carol", "team": team, "email": email }));
    let sales = token("sales", "carol@example.com");
    let seen = site.allowed("shop", &[("authorization", &sales)]).await;
    assert_eq!(seen["x-piko-auth-method"], json!(["token"]));
    assert_eq!(seen["x-piko-auth-user"], json!(["carol"]));
    for other in [token("legal", "carol@example.com"), token("sales", "carol@example.org"), bearer(json!({}))]
    {
        site.denied("shop", &[("authorization", &other)], DENIED).await;
    }

    // Without `any_of`, `proxy.auth` still applies.
    site.allowed("other", &[("authorization", &bearer(json!({ "piko": { "endpoints": ["other"] } })))]).await;
    site.denied("other", &[("authorization", &sales)], (403, "endpoint_not_permitted")).await;
    site.denied("other", &[], (401, "missing_authorization")).await;

    // The narrow entry adds to the wide one.
    site.allowed("hr-payroll", &[("authorization", &alice), vpn]).await;
    site.denied("hr-payroll", &[vpn], UNAUTHENTICATED).await;
    site.denied("hr-payroll", &[("authorization", &sales), vpn], UNAUTHENTICATED).await;
    site.denied("hr-payroll", &[("authorization", &alice)], DENIED).await;

    let log = site.entry().program.log();
    assert!(!log.contains("wonderland") && !log.contains(&alice), "{log}");
}

/// Sends a request through a forwarded port, and returns what arrives before the connection ends.
async fn exchange(port: SocketAddr) -> String {
    let mut stream = TcpStream::connect(port).await.unwrap();
    let _ = stream.write_all(b"GET / HTTP/1.1\r\nhost: db\r\nconnection: close\r\n\r\n").await;
    let mut received = Vec::new();
    let _ = within("the connection ends", stream.read_to_end(&mut received)).await;
    String::from_utf8_lossy(&received).into_owned()
}

#[tokio::test]
async fn access_applies_to_websocket_grpc_and_tcp() {
    let config = r#"
proxy:
  endpoints:
    "*": {access: {any_of: [{basic_auth: {file: USERS}}]}}
    db-office: {access: {allow_ips: [10.0.0.0/8]}}
"#;
    let site = Site::start(2, &["shop"], config).await;
    let proxy = site.entry().proxy;
    let alice = basic("alice:wonderland");
    site.allowed("shop", &[("authorization", &alice)]).await;

    let websocket = async |authorization: &str| {
        let mut request = "ws://shop.example.com/ws".into_client_request().unwrap();
        request.headers_mut().insert("authorization", authorization.parse().unwrap());
        tokio_tungstenite::client_async(request, TcpStream::connect(proxy).await.unwrap()).await
    };
    let refused = websocket(&basic("alice:wrong")).await.err();
    assert!(matches!(&refused, Some(Error::Http(response)) if response.status() == 401), "{refused:?}");
    let (mut socket, _) = websocket(&alice).await.unwrap();
    socket.send(Message::text("hello")).await.unwrap();
    assert_eq!(within("the echo", socket.next()).await.unwrap().unwrap(), Message::text("hello"));

    let call = async |authorization: &str| {
        let request = http::Request::post("http://shop.example.com/shop.Shop/Order")
            .header("te", "trailers")
            .header("content-type", "application/grpc")
            .header("authorization", authorization);
        send_h2(proxy, request.body(()).unwrap(), Some(Bytes::from_static(&[0; 5]))).await.unwrap()
    };
    assert_eq!(call(&basic("alice:wrong")).await.header("grpc-status"), "16");
    assert!(call(&alice).await.text().contains(r#""x-piko-auth-user":["alice"]"#));

    let _agents = ["db", "db-office"].map(|name| tcp_agent(site.nodes[0].upstream, name, site.service.addr));
    let header = format!("--connect.headers=authorization: {alice}");
    let (port, _forward) = forward(proxy, "db", &[&header]).await;
    eventually("the connection is allowed", || async {
        exchange(port).await.contains("200 OK").then_some(())
    })
    .await;
    let upgrade = [("connection", "upgrade"), ("upgrade", "piko-tcp"), ("authorization", alice.as_str())];
    for (endpoint, headers, status) in [("db", &upgrade[..2], 401), ("db-office", &upgrade[..], 403)] {
        let response = get(proxy, &format!("/_piko/v1/tcp/{endpoint}"), headers).await.unwrap();
        assert_eq!(response.status, status, "{endpoint}: {}", response.text());
    }
}

#[tokio::test]
async fn reload_reads_the_htpasswd_file_unless_it_is_invalid() {
    let config = "proxy: {endpoints: {shop: {access: {any_of: [{basic_auth: {file: 'USERS'}}]}}}}";
    let site = Site::start(1, &["shop"], config).await;
    let alice = basic("alice:wonderland");
    let bob = basic("bob:password");
    let reload = |users: &str| {
        std::fs::write(site.dir.path().join("users"), users).unwrap();
        site.entry().program.signal("HUP");
    };
    site.allowed("shop", &[("authorization", &alice)]).await;

    reload(&format!("{BOB}\ncarol:$apr1$hunter2$hunter2\n"));
    site.logged("nothing changed").await;
    let log = site.entry().program.log();
    assert!(
        log.contains("users: line 2") && log.contains("htpasswd -B") && !log.contains("hunter2"),
        "{log}"
    );
    assert_eq!(site.get("shop", "/", &[("authorization", &alice)]).await.status, 200);

    // Alice's cached password does not survive her removal.
    reload(BOB);
    eventually("Alice is removed", || async {
        (site.get("shop", "/", &[("authorization", &alice)]).await.status == 401).then_some(())
    })
    .await;
    site.allowed("shop", &[("authorization", &bob)]).await;
}

#[tokio::test]
async fn a_public_route_withholds_only_the_passwords_of_known_users() {
    let config = "proxy: {endpoints: {shop: {access: {any_of: [{basic_auth: {file: USERS}}]}, routes: [{path: /, public: true}]}}}";
    let site = Site::start(1, &["shop"], config).await;
    let known = basic("alice:wonderland");
    let other = basic("webhook:secret");
    assert!(site.allowed("shop", &[("authorization", &known)]).await["authorization"].is_null());
    assert_eq!(site.allowed("shop", &[("authorization", &other)]).await["authorization"], json!([other]));
}
