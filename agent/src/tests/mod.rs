//! Tests that run the agent between a scripted h2 client, acting as the node, and a test service.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod client_gone;
mod discovery;
mod framing;
mod hints;
mod http2;
mod pool;
mod recorder;
mod registrations;
mod tls;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use piko_telemetry::traces::Traces;
use piko_tunnel::handshake::CONTROL_PATH;
use piko_tunnel::session::agent::AgentSession;
use tokio::io::duplex;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::config::AgentConfig;
use crate::metrics::Metrics;
use crate::service::factory::ServiceFactory;
use crate::service::{Service, Target};
use crate::tunnel::accept::{self, Streams};
use crate::tunnel::services::Services;

/// A factory without traces or an inspector.
pub(crate) fn factory() -> ServiceFactory {
    ServiceFactory {
        metrics: Arc::new(Metrics::new()),
        traces: Traces::default(),
        ring: None,
        threads: 1,
        server: None,
        inspector: None,
        grace: std::time::Duration::from_secs(60),
    }
}

/// The services of a configuration.
pub(crate) fn services(config: &AgentConfig) -> Vec<Arc<Service>> {
    factory().all(&config.resolve_all().unwrap()).unwrap().into_iter().map(Arc::new).collect()
}

/// A tunnel to an in-process agent.
struct Tunnel {
    node: SendRequest<Bytes>,
    /// The agent's active streams.
    streams: Streams,
    _control: SendStream<Bytes>,
    _tasks: JoinSet<()>,
}

/// A response as the node received it.
#[derive(Debug)]
struct Received {
    status: u16,
    headers: HeaderMap,
    /// The part of the body that arrived.
    body: String,
    /// The body ended without an error.
    complete: bool,
}

impl Received {
    fn code(&self) -> (u16, &str) {
        let code = self.headers.get("x-piko-error").map(|code| code.to_str().unwrap());
        (self.status, code.unwrap_or_default())
    }
}

impl Tunnel {
    async fn open(endpoints: &[String]) -> Tunnel {
        let config = AgentConfig { endpoints: endpoints.to_vec(), ..AgentConfig::default() };
        Tunnel::with(config).await
    }

    async fn with(config: AgentConfig) -> Tunnel {
        Tunnel::serving(&config, services(&config)).await
    }

    async fn serving(config: &AgentConfig, all: Vec<Arc<Service>>) -> Tunnel {
        let mut tasks = JoinSet::new();
        for service in &all {
            if let Target::Http(pool) = &service.target {
                let pool = pool.clone();
                tasks.spawn(async move { pool.evict_idle().await });
            }
        }
        let services = Services::default();
        for service in all {
            services.insert(0, service);
        }
        let streams = Streams::new(None);
        let serving = streams.clone();
        let settings = piko_tunnel::Settings::from(&config.tunnel);
        let (near, far) = duplex(1 << 20);
        tasks.spawn(async move {
            let (mut agent, _control) = AgentSession::handshake(far, &settings).await.unwrap();
            while let Some(Ok(incoming)) = agent.accept().await {
                accept::spawn(incoming, &services, &serving);
            }
        });
        let (node, connection) = h2::client::handshake(near).await.unwrap();
        tasks.spawn(async move { drop(connection.await) });
        let mut node = node.ready().await.unwrap();
        let control = Request::post(format!("http://agent{CONTROL_PATH}")).body(()).unwrap();
        let (_, control) = node.send_request(control, false).unwrap();
        Tunnel { node, streams, _control: control, _tasks: tasks }
    }

    /// Sends a request head, to endpoint `e` unless the request names another.
    async fn send(&self, mut request: Request<()>, end: bool) -> (ResponseFuture, SendStream<Bytes>) {
        request.headers_mut().entry("x-piko-listener").or_insert("e".parse().unwrap());
        let mut node = self.node.clone().ready().await.unwrap();
        node.send_request(request, end).unwrap()
    }

    /// Sends a request and reads its response.
    async fn request(&self, request: Request<()>, body: Option<&'static str>) -> Received {
        let (response, mut stream) = self.send(request, body.is_none()).await;
        if let Some(body) = body {
            // The agent may already have responded and closed the stream.
            let _ = stream.send_data(body.into(), true);
        }
        read(response).await
    }

    async fn get(&self, path: &str) -> Received {
        self.request(Request::get(format!("http://client.example{path}")).body(()).unwrap(), None).await
    }
}

async fn read(response: ResponseFuture) -> Received {
    let reading = async {
        let Ok(response) = response.await else {
            // h2 drops a head that is still queued when the stream is reset.
            return Received { status: 0, headers: HeaderMap::new(), body: String::new(), complete: false };
        };
        let (parts, mut body) = response.into_parts();
        let mut text = Vec::new();
        let mut complete = true;
        while let Some(data) = body.data().await {
            match data {
                Ok(data) => text.extend_from_slice(&data),
                Err(_) => complete = false,
            }
            if !complete {
                break;
            }
        }
        let body = String::from_utf8_lossy(&text).into_owned();
        Received { status: parts.status.as_u16(), headers: parts.headers, body, complete }
    };
    timeout(Duration::from_secs(20), reading).await.expect("a response or a reset within 20 s")
}

async fn head(response: ResponseFuture) -> Response<RecvStream> {
    timeout(Duration::from_secs(20), response).await.expect("a response within 20 s").unwrap()
}
