//! Connections to a node: TCP, TLS, and the agent's side of the upgrade handshake.
//!
//! Start with `cluster.rs`, through which every dial goes. It adds the token (`token.rs`, `token_command.rs`) and what
//! the agent reports about itself (`describe.rs`, `instance.rs`, `lost.rs`), and calls [`dial`] for a [`Purpose`]. That
//! opens a connection with `connect.rs`, which may go through a forward proxy (`proxy/`, `proxy_env.rs`) or fall back
//! to a smaller ClientHello (`client_hello.rs`), and then upgrades it.
//!
//! The other files decide when to dial. `connections.rs` limits the number of connections, `search.rs` looks for a
//! certain node behind a load balancer, `retries.rs` paces resumptions, and `network.rs` notices a new network.

pub(crate) mod client_hello;
pub(crate) mod cluster;
mod connect;
pub(crate) mod connections;
mod describe;
mod instance;
mod lost;
pub(crate) mod network;
pub(crate) mod proxy;
pub(crate) mod proxy_env;
mod purpose;
mod retries;
pub(crate) mod search;
pub(crate) mod token;
mod token_command;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use piko_service::io::abort::AbortOnDrop;
use piko_tunnel::Settings;
use piko_tunnel::handshake::{
    AGENT_ID, AGENT_VERSION, BULK, BUNDLE, KNOWN_NODES, NODE_ID, NODE_VERSION, NODES, TRACES, websocket_key,
};
use piko_tunnel::io::websocket;
use piko_tunnel::io::{self, BoxIo};
use piko_wire::{NodeId, TENANT_ID};
use tokio::io::AsyncWriteExt as _;
use tokio_rustls::rustls::{ClientConfig, pki_types::ServerName};

use crate::config::{ServerUrl, Transport};
use crate::error::dial::{DialError, refused};
use client_hello::{HelloFallback, Tls};
pub(crate) use lost::LostTunnels;
use proxy::Proxy;
pub(crate) use purpose::{Bundle, LaneKind, Purpose};

/// The maximum number of bytes read from the body of an error response.
const MAX_REFUSAL: usize = 8 << 10;
/// Web application firewalls refuse requests without a `User-Agent`.
const USER_AGENT: HeaderValue = HeaderValue::from_static(concat!("piko/", env!("CARGO_PKG_VERSION")));

/// A function that opens a connection to a node, in place of TCP and TLS.
pub(crate) type Connector = Arc<dyn Fn() -> BoxFuture<'static, std::io::Result<BoxIo>> + Send + Sync>;

/// The target and credentials of a dial.
#[derive(Clone)]
pub(crate) struct DialOptions {
    /// The URL of the upstream port: `http://host:port[/prefix]` or `https://…`.
    pub url: ServerUrl,
    /// The token, which is sent as `Authorization: Bearer`.
    pub token: Option<String>,
    /// The tenant whose keys verify the token.
    pub tenant_id: Option<String>,
    /// The ID under which the node lists this agent.
    pub agent_id: String,
    /// Extra request headers. The handshake's own headers take precedence.
    pub headers: HeaderMap,
    pub transport: Transport,
    /// The root certificates and the client certificate, which an `https` URL requires.
    pub tls: Option<Arc<ClientConfig>>,
    /// The TLS server name to use instead of the URL's host.
    pub server_name: Option<ServerName<'static>>,
    hello_fallback: HelloFallback,
    /// The forward proxy to connect through.
    pub proxy: Option<Proxy>,
    /// Whether [`Transport::Auto`] tries WebSocket first.
    pub prefer_websocket: bool,
    /// The socket options of tunnels and lanes.
    pub tunnel: Option<Settings>,
    /// The simulated network, which is set only in a simulation.
    pub connector: Option<Connector>,
}

impl DialOptions {
    /// Returns what a TLS handshake needs, or `None` for an `http` URL.
    fn tls(&self) -> Result<Option<(Tls, &HelloFallback)>, DialError> {
        let invalid = || DialError::Url(self.url.to_string());
        let config = match self.url.scheme() {
            "http" => return Ok(None),
            "https" => self.tls.clone().ok_or_else(invalid)?,
            _ => return Err(invalid()),
        };
        let name = self.server_name.clone().or_else(|| self.url.host().to_owned().try_into().ok());
        Ok(Some((Tls::new(config, name.ok_or_else(invalid)?), &self.hello_fallback)))
    }

    fn user_agent(&self) -> HeaderValue {
        self.headers.get(header::USER_AGENT).cloned().unwrap_or(USER_AGENT)
    }
}

/// An upgraded connection to a node.
pub(crate) struct NodeConnection {
    /// The bundle that lanes join, or `None` if the node does not support lanes.
    pub bundle: Option<Bundle>,
    /// The byte stream, including any data that arrived with the 101.
    pub io: BoxIo,
    /// The node's ID, or the unnamed ID if an intermediary removed the header.
    pub node_id: NodeId,
    /// The node's version. Nodes report it since 0.3.
    pub node_version: Option<String>,
    /// The address of the node, or of the load balancer in front of it.
    pub addr: SocketAddr,
    /// The time from the upgrade request to its response.
    pub round_trip: Duration,
    /// The algorithm with which a tunnel sends, if the system reports it.
    pub congestion_control: Option<String>,
    /// The size of the cluster. Nodes report it since 0.5.
    pub nodes: Option<usize>,
    /// Whether the node makes the trace sampling decision.
    pub traces: bool,
    /// Whether the response selected a WebSocket subprotocol.
    has_subprotocol: bool,
}

/// The protocol that one handshake upgrades to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Upgrade {
    /// Piko's own upgrade token, after which the connection carries the bytes without framing.
    Raw,
    WebSocket,
}

/// Connects to a node and performs the handshake for `purpose`, falling back to the other transport where allowed.
pub(crate) async fn dial(options: &DialOptions, purpose: &Purpose) -> Result<NodeConnection, DialError> {
    match options.transport {
        // Only the upgrade token tells a flow from a TCP connection.
        _ if matches!(purpose, Purpose::Udp(_)) => handshake(options, purpose, Upgrade::Raw).await,
        Transport::Upgrade => handshake(options, purpose, Upgrade::Raw).await,
        Transport::Websocket => handshake(options, purpose, Upgrade::WebSocket).await,
        Transport::Auto if options.prefer_websocket => {
            match handshake(options, purpose, Upgrade::WebSocket).await {
                Err(e) if e.suggests_other_transport() => handshake(options, purpose, Upgrade::Raw).await,
                // Agents that predate the subprotocol cannot half-close over WebSocket, which would lose data.
                Ok(mut connection) if !connection.has_subprotocol => {
                    let _ = connection.io.shutdown().await;
                    drop(connection);
                    match handshake(options, purpose, Upgrade::Raw).await {
                        Err(e) if e.suggests_other_transport() => {
                            handshake(options, purpose, Upgrade::WebSocket).await
                        }
                        result => result,
                    }
                }
                result => result,
            }
        }
        Transport::Auto => match handshake(options, purpose, Upgrade::Raw).await {
            Err(e) if e.suggests_other_transport() => handshake(options, purpose, Upgrade::WebSocket).await,
            result => result,
        },
    }
}

/// Connects to a node and upgrades the connection, without a fallback.
async fn handshake(
    options: &DialOptions,
    purpose: &Purpose,
    upgrade: Upgrade,
) -> Result<NodeConnection, DialError> {
    let limit = purpose.timeout();
    let proxy = options.proxy.as_ref().map(|proxy| (proxy, options.user_agent()));
    let timed_out = |_| DialError::Late(options.url.to_string(), limit);
    let (io, addr) = match &options.connector {
        None => connect::connect(&options.url, options.tls()?, proxy, purpose).await?,
        Some(connect) => {
            let io = tokio::time::timeout(limit, connect()).await.map_err(timed_out)?;
            (io.map_err(|e| DialError::Connect(options.url.to_string(), e))?, ([0; 4], 0).into())
        }
    };

    let start = Instant::now();
    let exchange = exchange(io, options, purpose, upgrade);
    let (upgraded, headers) = tokio::time::timeout(limit, exchange).await.map_err(timed_out)??;

    let (mut io, read): (BoxIo, _) = match upgraded.downcast::<TokioIo<BoxIo>>() {
        // hyper may have read past the 101. Those bytes start the upgraded stream.
        Ok(parts) => (parts.io.into_inner(), parts.read_buf),
        Err(upgraded) => (Box::new(TokioIo::new(upgraded)), Bytes::new()),
    };
    let forwards = purpose.is_forward();
    if forwards && upgrade == Upgrade::Raw {
        io = Box::new(AbortOnDrop::new(io));
    }
    let mut congestion_control = None;
    if let Some(tunnel) = &options.tunnel
        && !forwards
    {
        let tuned = tunnel.tune(io, |io| io::socket(&**io));
        congestion_control = tuned.socket().and_then(piko_net::multiplexed::congestion_control);
        io = Box::new(tuned);
    }
    let io = io::rewind(read, io);
    let io: BoxIo = match upgrade {
        Upgrade::Raw => io,
        // A tunnel needs no WebSocket keep-alive, since it has HTTP/2 PINGs.
        Upgrade::WebSocket if !forwards => Box::new(websocket::client(io).await),
        Upgrade::WebSocket => Box::new(websocket::client(io).await.negotiated(&headers).keep_alive()),
    };

    let header_str = |name| headers.get(name).and_then(|value| value.to_str().ok());
    Ok(NodeConnection {
        bundle: Bundle::of(&headers, addr),
        io,
        node_id: header_str(NODE_ID).and_then(|id| id.parse().ok()).unwrap_or_else(NodeId::unnamed),
        node_version: header_str(NODE_VERSION).map(str::to_owned),
        addr,
        round_trip: start.elapsed(),
        congestion_control,
        nodes: header_str(NODES).and_then(|nodes| nodes.parse().ok()),
        traces: headers.contains_key(TRACES),
        has_subprotocol: headers.contains_key(header::SEC_WEBSOCKET_PROTOCOL),
    })
}

/// Sends the upgrade request. Returns the upgraded connection and the headers of the 101.
async fn exchange(
    io: BoxIo,
    options: &DialOptions,
    purpose: &Purpose,
    upgrade: Upgrade,
) -> Result<(Upgraded, HeaderMap), DialError> {
    let failed = |e| DialError::Http(options.url.to_string(), e);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(io)).await.map_err(failed)?;
    // The request makes progress only while the connection is polled. The connection future completes successfully
    // on upgrade, so only its errors end the exchange.
    let failure = async {
        match connection.with_upgrades().await {
            Ok(()) => std::future::pending().await,
            Err(e) => e,
        }
    };
    tokio::pin!(failure);

    let request = request(options, purpose, upgrade);
    let mut response = tokio::select! {
        response = sender.send_request(request) => response.map_err(failed)?,
        e = &mut failure => return Err(failed(e)),
    };
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let (parts, body) = response.into_parts();
        let body = Limited::new(body, MAX_REFUSAL).collect();
        let body = tokio::select! {
            body = body => body.map(|b| b.to_bytes()).unwrap_or_default(),
            // The connection failed during the body; the status is enough for the error.
            _ = &mut failure => Bytes::new(),
        };
        return Err(refused(parts.status, &parts.headers, &body, purpose.is_forward()));
    }

    let upgraded = tokio::select! {
        upgraded = hyper::upgrade::on(&mut response) => upgraded,
        e = &mut failure => return Err(failed(e)),
    };
    Ok((upgraded.map_err(failed)?, response.into_parts().0.headers))
}

/// Builds the upgrade request.
fn request(options: &DialOptions, purpose: &Purpose, upgrade: Upgrade) -> Request<Empty<Bytes>> {
    let prefix = options.url.path();
    let mut request = Request::new(Empty::new());
    // Parsing cannot fail, because the prefix was parsed as a URL path.
    *request.uri_mut() = format!("{prefix}{}", purpose.path()).parse().unwrap_or_default();
    *request.headers_mut() = options.headers.clone();

    let headers = request.headers_mut();
    headers.insert(header::USER_AGENT, options.user_agent());
    set(headers, header::HOST, &options.url.authority());
    set(headers, header::CONNECTION, "Upgrade");
    set(headers, AGENT_ID, &options.agent_id);
    set(headers, AGENT_VERSION, env!("CARGO_PKG_VERSION"));
    if upgrade == Upgrade::WebSocket {
        set(headers, header::UPGRADE, "websocket");
        set(headers, header::SEC_WEBSOCKET_VERSION, "13");
        set(headers, header::SEC_WEBSOCKET_KEY, &websocket_key());
        set(headers, header::SEC_WEBSOCKET_PROTOCOL, purpose.subprotocol());
    } else {
        set(headers, header::UPGRADE, purpose.upgrade());
    }

    if let Purpose::Tunnel { known } = purpose
        && !known.is_empty()
    {
        let known: Vec<_> = known.iter().map(NodeId::as_str).collect();
        set(headers, KNOWN_NODES, &known.join(", "));
    }
    if let Purpose::Lane(Bundle { id, .. }, kind) = purpose {
        if *kind == LaneKind::Bulk {
            set(headers, BULK, "1");
        }
        set_secret(headers, BUNDLE, id.to_str().unwrap_or_default());
    }

    if let Some(token) = &options.token {
        set_secret(headers, header::AUTHORIZATION, &format!("Bearer {token}"));
    }
    if let Some(tenant) = &options.tenant_id {
        set(headers, TENANT_ID, tenant);
    }
    request
}

/// Sets a header, unless `value` is not a valid header value.
fn set(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        headers.insert(name, value);
    }
}

/// Sets a header like [`set`], and marks it as sensitive so that it stays out of debug output.
fn set_secret(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(mut value) = HeaderValue::from_bytes(value.as_bytes()) {
        value.set_sensitive(true);
        headers.insert(name, value);
    }
}
