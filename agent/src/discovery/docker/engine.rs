//! A client for the two calls of the Docker Engine API that discovery needs.
//!
//! Paths carry no API version: old engines refuse a new one, new engines an old one, and the fields are in all of them.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use piko_tunnel::io::BoxIo;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::containers::Container;
use crate::config::Address;

/// Maximum size of the list, in bytes. A container takes about 2 KiB.
const MAX_LIST: usize = 32 << 20;
/// Time limit for the list, and for the head of the event stream.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The events that can change a listener. Health checks cause a steady stream of others.
const EVENT_FILTERS: &str = r#"{"type":["container","network"],
    "event":["start","die","pause","unpause","health_status","connect","disconnect"]}"#;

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

pub(super) struct Engine(pub(super) Address);

/// A response body, on a connection of its own.
pub(super) struct Response {
    body: Incoming,
    _connection: AbortOnDropHandle<hyper::Result<()>>,
}

impl Engine {
    /// Lists the containers that have not exited.
    pub(super) async fn containers(&self) -> Result<Vec<Container>, EngineError> {
        let list = async {
            let mut response = self.get("/containers/json").await?;
            let body = Limited::new(&mut response.body, MAX_LIST).collect().await;
            let body = body.map_err(|error| EngineError::List(error.to_string()))?.to_bytes();
            serde_json::from_slice(&body).map_err(|error| EngineError::List(error.to_string()))
        };
        timeout(TIMEOUT, list).await.unwrap_or(Err(EngineError::Timeout))
    }

    pub(super) async fn events(&self) -> Result<Response, EngineError> {
        let target = format!("/events?filters={}", utf8_percent_encode(EVENT_FILTERS, NON_ALPHANUMERIC));
        timeout(TIMEOUT, self.get(&target)).await.unwrap_or(Err(EngineError::Timeout))
    }

    async fn get(&self, target: &str) -> Result<Response, EngineError> {
        let io = self.connect().await.map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => EngineError::Permission(error),
            _ => EngineError::Connect(error),
        })?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(io)).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let request = Request::get(target).header(header::HOST, "docker").body(Empty::<Bytes>::new());
        let response = sender.send_request(request.expect("the targets are valid")).await?;
        match response.status() {
            StatusCode::OK => Ok(Response { body: response.into_body(), _connection }),
            status => Err(EngineError::Status(status)),
        }
    }

    async fn connect(&self) -> io::Result<BoxIo> {
        Ok(match &self.0 {
            Address::Tcp { host, port } => Box::new(TcpStream::connect((host.as_str(), *port)).await?),
            #[cfg(unix)]
            Address::Unix(path) => Box::new(tokio::net::UnixStream::connect(path).await?),
            #[cfg(not(unix))]
            Address::Unix(_) => return Err(io::ErrorKind::Unsupported.into()),
        })
    }
}

impl Response {
    /// Waits for more of the body, and discards it. Cancel safe.
    pub(super) async fn more(&mut self) -> Result<(), EngineError> {
        self.body.frame().await.ok_or(EngineError::Ended)??;
        Ok(())
    }
}
