//! Pebble behind a reverse proxy that injects faults and adds what Debian's Pebble lacks, and a node that uses it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use piko_net::http_client::{HttpClient, Limits};
use piko_net::tls::{ClientTlsConfig, LiveClientTls, ServerTls, ServerTlsConfig};
use piko_test_support::client::get;
use piko_test_support::pebble::Pebble;
use piko_test_support::program::{Node, run};
use piko_test_support::{eventually, free_addr};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

const ADMIN_KEY: &str = "0123456789abcdef0123456789abcdef";
pub(crate) const SECRET: &str = "nodes share certificates only with a secret";

/// Gets a request's path, its payload, and how many requests for that kind of resource came before it.
type Intercept = Box<dyn Fn(&str, &Value, usize) -> Option<Response<Bytes>> + Send + Sync>;

struct Front {
    intercept: Intercept,
    client: HttpClient,
    backend: String,
    addr: SocketAddr,
    /// Paths and payloads.
    requests: Mutex<Vec<(String, Value)>>,
}

pub(crate) struct Site {
    pub(crate) pebble: Pebble,
    pub(crate) dir: TempDir,
    /// The node's configuration. [`Site::write`] saves it.
    pub(crate) config: Value,
    front: Arc<Front>,
    token: String,
    _server: AbortOnDropHandle<()>,
}

/// A problem document (RFC 8555, section 6.7).
pub(crate) fn problem(status: u16, kind: &str, detail: &str, retry_after: u32) -> Option<Response<Bytes>> {
    let body =
        json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail, "status": status});
    Response::builder().status(status).header("retry-after", retry_after).body(body.to_string().into()).ok()
}

impl Front {
    fn payloads(&self, prefix: &str) -> Vec<Value> {
        let requests = self.requests.lock();
        requests
            .iter()
            .filter(|(path, _)| path.starts_with(prefix))
            .map(|(_, payload)| payload.clone())
            .collect()
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<Bytes> {
        let (mut head, body) = request.into_parts();
        let path = head.uri.path().to_owned();
        let body = body.collect().await.unwrap().to_bytes();
        let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
        let payload = URL_SAFE_NO_PAD.decode(signed["payload"].as_str().unwrap_or_default()).unwrap();
        let payload: Value = serde_json::from_slice(&payload).unwrap_or_default();
        let earlier = self.payloads(&format!("/{}", path.split('/').nth(1).unwrap())).len();
        self.requests.lock().push((path.clone(), payload.clone()));
        if let Some(response) = (self.intercept)(&path, &payload, earlier) {
            return response;
        }
        // Pebble builds its URLs from the Host header.
        head.uri = format!("{}{path}", self.backend).parse().unwrap();
        let mut response = self.client.send(Request::from_parts(head, body)).await.unwrap();
        if let Ok(mut json @ Value::Object(_)) = serde_json::from_slice(response.body()) {
            if path == "/dir" {
                json["renewalInfo"] = format!("https://{}/renewal-info", self.addr).into();
                json["meta"]["profiles"] = json!({"shortlived": "Six days"});
            } else if let Some(replaces) = payload.get("replaces") {
                json["replaces"] = replaces.clone();
            } else if let Some(Value::Array(challenges)) = json.get_mut("challenges") {
                // Like ZeroSSL. Pebble could not reach this site's TLS port either.
                challenges.retain(|challenge| challenge["type"] != "tls-alpn-01");
            }
            *response.body_mut() = json.to_string().into();
        }
        response.headers_mut().remove("content-length");
        response.headers_mut().remove("transfer-encoding");
        response
    }

    async fn serve(self: Arc<Self>, listener: TcpListener, tls: ServerTls) {
        let acceptor = tls.acceptor(&[]).unwrap();
        let mut connections = JoinSet::new();
        loop {
            let stream = listener.accept().await.unwrap().0;
            let acceptor = acceptor.clone();
            let front = self.clone();
            connections.spawn(async move {
                let service = service_fn(|request| async {
                    Ok::<_, hyper::Error>(front.respond(request).await.map(Full::new))
                });
                let stream = acceptor.accept(stream).await.ok()?;
                http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok()
            });
        }
    }
}

impl Site {
    /// `settings` are Pebble's. The node's configuration lists `one.test`.
    pub(crate) async fn new(
        settings: Value,
        intercept: impl Fn(&str, &Value, usize) -> Option<Response<Bytes>> + Send + Sync + 'static,
    ) -> Site {
        let dir = tempfile::tempdir().unwrap();
        let mut pebble = Pebble::new(piko());
        let redirect = free_addr();
        pebble.settings = settings;
        pebble.start(redirect.port(), free_addr().port()).await;
        let cert = Some(pebble.path("api.pem").into());
        let key = Some(pebble.path("api-key.pem").into());
        let tls = ServerTls::load(&ServerTlsConfig { cert, key, client_cas: None }).unwrap().unwrap();
        let roots = ClientTlsConfig { root_cas: Some(pebble.api_ca().into()), ..ClientTlsConfig::default() };
        let limits = Limits { timeout: Duration::from_secs(30), max_body: 1 << 20 };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let front = Arc::new(Front {
            intercept: Box::new(intercept),
            client: HttpClient::new(LiveClientTls::load(&roots).unwrap(), limits),
            backend: pebble.directory().replace("/dir", ""),
            addr: listener.local_addr().unwrap(),
            requests: Mutex::default(),
        });
        let acme = json!({
            "email": "ops@piko.test",
            "directory": format!("https://{}/dir", front.addr),
            "tls": {"root_cas": pebble.api_ca()},
            "challenges": ["http-01"],
            "names": ["one.test"],
        });
        let config = json!({
            "data_dir": dir.path().join("data"),
            "cluster": {"secret": SECRET},
            "admin": {"auth": {"hmac_secret_key": ADMIN_KEY}, "open_probes": true},
            "proxy": {"redirect_bind_addr": redirect.to_string(), "acme": acme},
        });
        let key = dir.path().join("admin.key");
        std::fs::write(&key, ADMIN_KEY).unwrap();
        let token = run(piko(), &["token", "new", "--admin", "--key-file", key.to_str().unwrap()]).stdout;
        std::fs::write(dir.path().join("token"), &token).unwrap();
        let token = format!("Bearer {}", String::from_utf8(token).unwrap().trim());
        let server = AbortOnDropHandle::new(tokio::spawn(front.clone().serve(listener, tls)));
        Site { pebble, dir, config, front, token, _server: server }
    }

    /// Saves the configuration, and returns its flag.
    pub(crate) fn write(&self) -> String {
        let file = self.dir.path().join("server.yaml");
        std::fs::write(&file, self.config.to_string()).unwrap();
        format!("--config.path={}", file.display())
    }

    pub(crate) async fn start(&self) -> Node {
        let node = Node::start(piko(), &[], &[&self.write()]);
        node.ready().await;
        node
    }

    /// The payloads of the requests whose path starts with `prefix`.
    pub(crate) fn requests(&self, prefix: &str) -> Vec<Value> {
        self.front.payloads(prefix)
    }

    /// Waits for a status of the certificate that meets the condition.
    pub(crate) async fn status(&self, node: &Node, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually(&format!("the status of {name}"), || async {
            let response =
                get(node.admin, "/status/certificates", &[("authorization", &self.token)]).await.ok()?;
            let list: Vec<Value> = serde_json::from_slice(&response.body).ok()?;
            list.into_iter().find(|entry| entry["name"] == name && condition(entry))
        })
        .await
    }

    pub(crate) async fn valid(&self, node: &Node, name: &str) -> Value {
        self.status(node, name, |entry| entry["state"] == "valid").await
    }

    /// Runs an admin command. Returns whether it succeeded, and its output.
    pub(crate) async fn command(&self, node: &Node, args: &[&str]) -> (bool, String) {
        let token = format!("--token-file={}", self.dir.path().join("token").display());
        let mut command = tokio::process::Command::new(piko());
        command.args(args).args([token, format!("--server.url=http://{}", node.admin)]).kill_on_drop(true);
        let output = command.output().await.unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    pub(crate) async fn reload(&self, node: &Node) -> (bool, String) {
        self.write();
        self.command(node, &["reload"]).await
    }
}

pub(crate) async fn stop(mut node: Node) {
    node.program.signal("TERM");
    node.program.ended("the node stops").await;
}
