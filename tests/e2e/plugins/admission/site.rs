//! Two nodes whose plugins, auth service and services report every request that they see, in order.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::Request;
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt as _;
use piko_test_support::client::{self, HttpResponse};
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent, cluster};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::piko;
use crate::policies::cluster::reload;
use crate::tokens::{KEY, sign_with};

pub(super) const ENDPOINTS: [&str; 6] = ["a", "b", "c", "d", "acme/a", "acme/b"];
/// `alice:wonderland`.
pub(super) const PASSWORD: &str = "Basic YWxpY2U6d29uZGVybGFuZA==";
/// In the `secrets` of every plugin.
pub(super) const SECRET: &str = "s3cr3t";
pub(super) const USERS: &str = "alice:$2y$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu";

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Party {
    Plugin(String),
    AuthService,
    Service,
}

/// A request as one party saw it.
#[derive(Debug, Clone)]
pub(super) struct Event {
    pub(super) party: Party,
    pub(super) endpoint: String,
    /// For a service, also `:method`, `:path` and its trailers, as `:trailer:NAME`.
    pub(super) headers: BTreeMap<String, String>,
    /// `None` if it was truncated.
    pub(super) body: Option<Bytes>,
}

impl Event {
    pub(super) fn has(&self, text: &str) -> bool {
        self.headers.iter().any(|(name, value)| !is_script(name) && value.contains(text))
    }

    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// Whether the header holds the commands of a plugin, which are named `p0` to `p9`.
fn is_script(name: &str) -> bool {
    name.strip_prefix("x-p").is_some_and(|rest| rest.len() == 1)
}

type Events = Arc<Mutex<Vec<Event>>>;

pub(super) struct Site {
    /// The agents are connected to the first.
    pub(super) nodes: Vec<Node>,
    witness: SocketAddr,
    /// The service of [`Site::listen`].
    guarded: SocketAddr,
    events: Events,
    _agents: [Program; 2],
    _servers: JoinSet<()>,
    dir: TempDir,
}

impl Site {
    pub(super) async fn start() -> Site {
        let dir = tempfile::tempdir().unwrap();
        let events = Events::default();
        let mut servers = JoinSet::new();
        std::fs::write(dir.path().join("users"), USERS).unwrap();
        let file = dir.path().join("piko.yaml");
        std::fs::write(&file, file_with(json!({}), json!([]))).unwrap();
        let nodes = cluster(piko(), 2, &[&format!("--config.path={}", file.display())]).await;
        let mut serve = async |endpoint: Option<&'static str>| {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addr = listener.local_addr().unwrap();
            let events = events.clone();
            let app = Router::new().fallback(move |request| respond(endpoint, events, request));
            servers.spawn(async { axum::serve(listener, app).await.unwrap() });
            addr
        };
        let witness = serve(None).await;
        let mut listeners = [Vec::new(), Vec::new()];
        let guarded = serve(Some("guarded")).await;
        for endpoint in ENDPOINTS {
            let name = endpoint.trim_start_matches("acme/");
            listeners[usize::from(name != endpoint)].push(format!("{name}/{}", serve(Some(endpoint)).await));
        }
        let agents = [(0, json!({})), (1, json!({ "tenant": "acme" }))].map(|(at, mut grant)| {
            grant["endpoints"] = json!(["a", "b", "c", "d"]);
            let claims = json!({ "piko": grant });
            let token = format!("--connect.token={}", sign_with(&format!("agents-{KEY}"), claims));
            agent(piko(), nodes[0].upstream, &listeners[at].join(","), &[&token])
        });
        let owner = format!("/status/cluster/nodes/{}", nodes[0].id().await);
        eventually("the other node knows all endpoints", || async {
            let status = nodes[1].status(&owner).await;
            ENDPOINTS.iter().all(|name| !status["endpoints"][*name].is_null()).then_some(())
        })
        .await;
        Site { nodes, witness, guarded, events, _agents: agents, _servers: servers, dir }
    }

    /// Reloads with this `proxy` section, and with the plugins `p0`, `p1` and so on for these patterns.
    pub(super) async fn configure(&self, proxy: Value, patterns: &[&str]) {
        self.configure_with(proxy, patterns, &[]).await;
    }

    /// Like [`Site::configure`], with `others` before those plugins.
    pub(super) async fn configure_with(&self, proxy: Value, patterns: &[&str], others: &[Value]) {
        let actors = patterns.iter().enumerate().map(|(at, pattern)| self.actor(&format!("p{at}"), pattern));
        let plugins = others.iter().cloned().chain(actors).collect();
        std::fs::write(self.dir.path().join("piko.yaml"), file_with(proxy, plugins)).unwrap();
        for node in &self.nodes {
            reload(node).await;
        }
    }

    /// The entry of an actor in `plugins`.
    pub(super) fn actor(&self, name: &str, pattern: &str) -> Value {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/actor.wasm");
        json!({
            "name": name, "config": name, "path": path, "endpoints": [pattern],
            "secrets": { "own": { "value": SECRET } },
            "timeout": "5s", "backends": { "witness": { "url": format!("http://{}", self.witness) } },
        })
    }

    /// Starts an agent for the endpoint `guarded`, whose listener has a flag, or a password.
    pub(super) async fn listen(&self, (flag, password): (&str, Option<&str>)) -> Program {
        let token = sign_with(&format!("agents-{KEY}"), json!({ "piko": { "endpoints": ["guarded"] } }));
        let service = self.guarded;
        let node = self.nodes[0].upstream;
        let args = format!(
            "agent http guarded {service} --connect.url=http://{node} --connect.token={token} --inspect.disable{flag}"
        );
        let agent = Program::start_with(
            piko(),
            &Vec::from_iter(args.split(' ').map(str::to_owned)),
            password.map(|value| ("PIKO_BASIC_AUTH", value.to_owned())).as_slice(),
        );
        eventually("the other node knows the endpoint", || async {
            let response =
                client::get(self.nodes[1].proxy, "/", &[("x-piko-endpoint", "guarded")]).await.unwrap();
            matches!(response.status, 401 | 403).then_some(())
        })
        .await;
        agent
    }

    pub(super) fn basic_auth(&self) -> Value {
        json!({ "any_of": [{ "basic_auth": { "file": self.dir.path().join("users") } }] })
    }

    /// Allows a request whose `x-pass` lists the endpoint, and adds a credential for its service.
    pub(super) fn forward_auth(&self, endpoint: &str) -> Value {
        let url = format!("http://{}/auth/{endpoint}", self.witness);
        json!({ "any_of": [{ "forward_auth": { "url": url, "copy_headers": [copied_header(endpoint)] } }] })
    }

    /// Returns the response, and what the request has caused.
    pub(super) async fn send(
        &self,
        node: usize,
        (method, path): (&str, &str),
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> (HttpResponse, Vec<Event>) {
        let response = client::send(self.nodes[node].proxy, method, path, headers, body.to_vec().into());
        (response.await.unwrap(), self.take_events())
    }

    pub(super) fn take_events(&self) -> Vec<Event> {
        std::mem::take(&mut self.events.lock().unwrap())
    }
}

fn file_with(proxy: Value, plugins: Value) -> String {
    let upstream = json!({ "auth": { "hmac_secret_key": format!("agents-{KEY}") } });
    json!({ "upstream": upstream, "proxy": proxy, "plugins": plugins }).to_string()
}

pub(super) fn copied_header(endpoint: &str) -> String {
    format!("x-copied-{}", endpoint.replace('/', "-"))
}

/// A value that only this endpoint's service may get.
pub(super) fn secret_of(endpoint: &str) -> String {
    format!("secret-of-{endpoint}.")
}

/// A service responds with 503 if `x-fail` lists its endpoint, and before it has the body if `x-refuse` does.
async fn respond(service: Option<&str>, events: Events, request: Request) -> (StatusCode, HeaderMap, String) {
    let (head, body) = request.into_parts();
    let text = |value: &http::HeaderValue| value.to_str().unwrap().to_owned();
    let joined = |name| head.headers.get_all(name).iter().map(text).collect::<Vec<_>>().join(", ");
    let mut headers: BTreeMap<_, _> =
        head.headers.keys().map(|name| (name.to_string(), joined(name))).collect();
    let path = head.uri.path();
    let (party, endpoint) = match (service, path.strip_prefix("/auth/")) {
        (Some(endpoint), _) => {
            headers.extend([
                (":method".into(), head.method.to_string()),
                (":path".into(), head.uri.to_string()),
            ]);
            (Party::Service, endpoint.to_owned())
        }
        (None, Some(endpoint)) => (Party::AuthService, endpoint.to_owned()),
        (None, None) => {
            headers =
                url::form_urlencoded::parse(head.uri.query().unwrap().as_bytes()).into_owned().collect();
            (Party::Plugin(path.trim_start_matches("/plugin/").into()), headers.remove(":endpoint").unwrap())
        }
    };
    let lists =
        |name: &str| headers.get(name).is_some_and(|list| list.split(',').any(|item| item == endpoint));
    let mut copied = HeaderMap::new();
    let status = match party {
        Party::Service if lists("x-fail") || lists("x-refuse") => StatusCode::SERVICE_UNAVAILABLE,
        Party::AuthService if !lists("x-pass") => StatusCode::FORBIDDEN,
        Party::AuthService => {
            let name: http::HeaderName = copied_header(&endpoint).parse().unwrap();
            copied.insert(name, secret_of(&endpoint).parse().unwrap());
            StatusCode::OK
        }
        _ => StatusCode::OK,
    };
    let is_early = party == Party::Service && lists("x-refuse");
    let name = endpoint.clone();
    let recorded = tokio::spawn(async move {
        let body = body.collect().await.ok();
        let trailers = body.iter().filter_map(|body| body.trailers()).flatten();
        headers.extend(trailers.map(|(name, value)| (format!(":trailer:{name}"), text(value))));
        let body = body.map(|body| body.to_bytes());
        events.lock().unwrap().push(Event { party, endpoint: name, headers, body });
    });
    if !is_early {
        recorded.await.unwrap();
    }
    (status, copied, endpoint)
}
