//! A client for the calls of the Docker Engine API that discovery needs. Podman has them too.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use piko_tunnel::io::BoxIo;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::containers::{Container, Details};
use crate::config::Address;

/// The maximum size of the list, in bytes. A container takes about 2 KiB.
const MAX_LIST: usize = 32 << 20;
/// The time limit for the list, and for the head of the event stream.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for an inspection, which waits for the lock of a container that may be stuck.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum size of an event, in bytes. An event includes the container's labels.
const MAX_EVENT: usize = 1 << 20;
/// The events that can change a listener. Health checks cause a steady stream of others. `died` is Podman's.
const EVENT_FILTERS: &str = r#"{"type":["container","network"],
    "event":["start","kill","die","died","pause","unpause","health_status","connect","disconnect"]}"#;

#[derive(Debug, thiserror::Error)]
pub(super) enum EngineError {
    #[error("{0}; add the agent's user to the group that owns the socket")]
    Permission(io::Error),
    #[error("{0}")]
    Connect(io::Error),
    #[error("{0}")]
    Http(#[from] hyper::Error),
    #[error("no response within {TIMEOUT:?}")]
    Timeout,
    #[error("status {0}; a socket proxy must allow GET /containers/json and GET /events")]
    Status(StatusCode),
    #[error("invalid list of containers: {0}")]
    List(String),
    #[error("the event stream ended")]
    Ended,
}

pub(super) struct Engine<'a> {
    address: &'a Address,
    /// The prefix of paths, such as `/v1.41`. It is the engine's own, since no version suits both old and new ones.
    version: String,
}

/// A response, on a connection of its own.
struct Response {
    headers: HeaderMap,
    body: Incoming,
    _connection: AbortOnDropHandle<hyper::Result<()>>,
}

/// The stream of `GET /events`.
pub(super) struct Events {
    response: Response,
    partial_line: Vec<u8>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Event {
    pub(super) action: String,
    pub(super) actor: Actor,
}

#[derive(Deserialize)]
pub(super) struct Actor {
    #[serde(rename = "ID")]
    pub(super) id: String,
    #[serde(rename = "Attributes", default)]
    pub(super) attributes: Attributes,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Attributes {
    pub(super) signal: String,
}

impl<'a> Engine<'a> {
    /// Negotiates the API version, and subscribes to events.
    pub(super) async fn open(address: &'a Address) -> Result<(Engine<'a>, Events), EngineError> {
        let open = async {
            let mut engine = Engine { address, version: String::new() };
            engine.version =
                engine.get("/_ping").await.ok().and_then(|ping| ping.version()).unwrap_or_default();
            let target = format!("/events?filters={}", utf8_percent_encode(EVENT_FILTERS, NON_ALPHANUMERIC));
            let mut response = engine.get(&target).await;
            // A socket proxy may allow only paths without a version.
            if matches!(response, Err(EngineError::Status(_))) && !engine.version.is_empty() {
                engine.version.clear();
                response = engine.get(&target).await;
            }
            response.map(|response| (engine, Events { response, partial_line: Vec::new() }))
        };
        timeout(TIMEOUT, open).await.unwrap_or(Err(EngineError::Timeout))
    }

    /// Lists the containers, with their health in `status`.
    pub(super) async fn containers(&self, with_stopped: bool) -> Result<Vec<Container>, EngineError> {
        let list = async {
            let mut response =
                self.get(if with_stopped { "/containers/json?all=1" } else { "/containers/json" }).await?;
            let mut all: Vec<Container> = response.json().await?;
            if response.headers.contains_key("libpod-api-version") {
                // The queries are in this order, so that no container escapes both as its health changes.
                self.add_health(&mut all, "starting").await?;
                self.add_health(&mut all, "unhealthy").await?;
            }
            Ok(all)
        };
        timeout(TIMEOUT, list).await.unwrap_or(Err(EngineError::Timeout))
    }

    /// Marks the containers that have this health. Podman's list shows health only through its filter.
    async fn add_health(&self, all: &mut [Container], health: &str) -> Result<(), EngineError> {
        let filters = format!(r#"{{"health":["{health}"]}}"#);
        let target = format!("/containers/json?filters={}", utf8_percent_encode(&filters, NON_ALPHANUMERIC));
        let matching: Vec<Container> = self.get(&target).await?.json().await?;
        for container in all.iter_mut().filter(|own| matching.iter().any(|other| other.id == own.id)) {
            container.status = format!("({health})");
        }
        Ok(())
    }

    /// Returns a container's details, or `None` if another attempt may succeed. A socket proxy need not allow the call,
    /// in which case the details are empty.
    pub(super) async fn inspect(&self, id: &str) -> Option<Details> {
        // An ID has 64 digits.
        let id = utf8_percent_encode(id.get(..id.len().min(64))?, NON_ALPHANUMERIC);
        let target = format!("/containers/{id}/json");
        match timeout(INSPECT_TIMEOUT, async { self.get(&target).await?.json::<Details>().await })
            .await
            .ok()?
        {
            Err(EngineError::Status(status)) if status.is_client_error() => Some(Details::default()),
            result => result.ok(),
        }
    }

    async fn get(&self, target: &str) -> Result<Response, EngineError> {
        let io = self.connect().await.map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => EngineError::Permission(error),
            _ => EngineError::Connect(error),
        })?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(io)).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let request = Request::get(format!("{}{target}", self.version))
            .header(header::HOST, "docker")
            .body(Empty::<Bytes>::new());
        let response = sender.send_request(request.expect("the targets are valid")).await?;
        let (head, body) = response.into_parts();
        match head.status {
            StatusCode::OK => Ok(Response { headers: head.headers, body, _connection }),
            status => Err(EngineError::Status(status)),
        }
    }

    async fn connect(&self) -> io::Result<BoxIo> {
        Ok(match self.address {
            Address::Tcp { host, port } => Box::new(TcpStream::connect((host.as_str(), *port)).await?),
            #[cfg(unix)]
            Address::Unix(path) => Box::new(tokio::net::UnixStream::connect(path).await?),
            #[cfg(not(unix))]
            Address::Unix(_) => return Err(io::ErrorKind::Unsupported.into()),
        })
    }
}

impl Response {
    fn version(&self) -> Option<String> {
        let (major, minor) = self.headers.get("api-version")?.to_str().ok()?.split_once('.')?;
        Some(format!("/v{}.{}", major.parse::<u16>().ok()?, minor.parse::<u16>().ok()?))
    }

    async fn json<T: DeserializeOwned>(&mut self) -> Result<T, EngineError> {
        let body = Limited::new(&mut self.body, MAX_LIST).collect().await;
        let body = body.map_err(|error| EngineError::List(error.to_string()))?.to_bytes();
        serde_json::from_slice(&body).map_err(|error| EngineError::List(error.to_string()))
    }
}

impl Events {
    /// Waits for more of the stream, and returns the events that it completes and that are understood. Cancel safe.
    pub(super) async fn more(&mut self) -> Result<Vec<Event>, EngineError> {
        let frame = self.response.body.frame().await.ok_or(EngineError::Ended)??;
        let data = frame.into_data().unwrap_or_default();
        let mut events = Vec::new();
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            self.partial_line.extend_from_slice(part);
            if part.ends_with(b"\n") || self.partial_line.len() > MAX_EVENT {
                events.extend(serde_json::from_slice::<Event>(&std::mem::take(&mut self.partial_line)).ok());
            }
        }
        Ok(events)
    }
}
