//! The agent's HTTP/1.1 client and TCP proxy on connections that the caller opens. A node serves the tunnels of Go
//! Piko's agents with it. Not part of the stable API.

use std::sync::Arc;

use http::Method;
use piko_tunnel::session::agent::Incoming;
use piko_wire::{EndpointId, headers};

pub use crate::client::connect::{Connect, Connecting};
use crate::client::pool::Pool;
use crate::config::HttpClientConfig;
use crate::service::{Service, Target};
use crate::tunnel::accept::{self, Streams};

/// Serves the streams of one endpoint. It has no metrics, access log or response timeout, since the node has its own,
/// and leaves `Host` and all other end-to-end headers unchanged.
pub struct Adapter {
    pool: Arc<Pool>,
    http: Arc<Service>,
    tcp: Arc<Service>,
    streams: Streams,
}

impl Adapter {
    /// Creates an adapter without connecting.
    pub fn new(endpoint: EndpointId, connect: Connect) -> Adapter {
        let pool = Arc::new(Pool::custom(connect.clone(), &HttpClientConfig::default(), 1));
        let http = Arc::new(Service::bare(endpoint.clone(), Target::Http(pool.clone())));
        let tcp = Arc::new(Service::bare(endpoint, Target::TcpStreams(Arc::new(move |_| connect()))));
        Adapter { pool, http, tcp, streams: Streams::new(None) }
    }

    /// Serves a stream in its own task: CONNECT as a TCP connection, and any other method as HTTP/1.1. Refuses streams
    /// that are not for a listener, such as inspector queries.
    pub fn spawn(&self, incoming: Incoming) {
        if !incoming.request.headers().contains_key(headers::LISTENER) {
            return accept::refuse_stream(incoming.respond);
        }
        let service = if incoming.request.method() == Method::CONNECT { &self.tcp } else { &self.http };
        accept::spawn_for(incoming, service.clone(), &self.streams);
    }

    /// Closes idle connections as they expire. Never returns.
    pub async fn evict_idle(&self) {
        self.pool.evict_idle().await;
    }

    /// Closes the idle connections, and keeps none from now on.
    pub fn close_idle(&self) {
        self.pool.close_idle();
    }
}
