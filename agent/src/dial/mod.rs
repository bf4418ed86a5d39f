//! Connections to a node: TCP, TLS, and the agent's side of the upgrade handshake.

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
mod search;
pub(crate) mod token;
mod token_command;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Empty, Limited};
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

/// Maximum bytes read from the body of an error response.
const MAX_REFUSAL: usize = 8 << 10;
/// Web application firewalls refuse requests without a `User-Agent`.
const USER_AGENT: HeaderValue = HeaderValue::from_static(concat!("piko/", env!("CARGO_PKG_VERSION")));

/// Opens a connection to a node, in place of TCP and TLS.
pub(crate) type Connector = Arc<dyn Fn() -> BoxFuture<'static, std::io::Result<BoxIo>> + Send + Sync>;

/// The target and credentials of a dial.
#[derive(Clone)]
pub(crate) struct DialOptions {
    /// `http://host:port[/prefix]` or `https://…` of the upstream port.
    pub url: ServerUrl,
    /// Sent as `Authorization: Bearer`.
    pub token: Option<String>,
    /// The tenant whose keys verify the token.
    pub tenant_id: Option<String>,
    /// The ID under which the node lists this agent.
    pub agent_id: String,
    /// Extra request headers. The handshake's own headers take precedence.
    pub headers: HeaderMap,
    pub transport: Transport,
    /// Root certificates and client certificate. Required for an `https` URL.
    pub tls: Option<Arc<ClientConfig>>,
    /// The TLS server name to use instead of the URL's host.
    pub server_name: Option<ServerName<'static>>,
    hello_fallback: HelloFallback,
    /// The forward proxy to connect through.
    pub proxy: Option<Proxy>,
    /// [`Transport::Auto`] tries WebSocket first.
    pub prefer_websocket: bool,
    /// The socket options of tunnels and lanes.
    pub tunnel: Option<Settings>,
    /// Set only in a simulation.
    pub connector: Option<Connector>,
}

impl DialOptions {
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
    /// Needed to open lanes. `None` if the node does not support them.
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
    /// The node makes the trace sampling decision.
    pub traces: bool,
    /// The response selected a WebSocket subprotocol.
    has_subprotocol: bool,
}

/// Connects to a node and performs the handshake for `purpose`, falling back to the other transport where allowed.
pub(crate) async fn dial(options: &DialOptions, purpose: &Purpose) -> Result<NodeConnection, DialError> {
    match options.transport {
        // Only the upgrade token tells a flow from a TCP connection.
        _ if matches!(purpose, Purpose::Udp(_)) => handshake(options, purpose, false).await,
        Transport::Upgrade => handshake(options, purpose, false).await,
        Transport::Websocket => handshake(options, purpose, true).await,
        Transport::Auto if options.prefer_websocket => match handshake(options, purpose, true).await {
            Err(e) if e.suggests_other_transport() => handshake(options, purpose, false).await,
            // Agents that predate the subprotocol cannot half-close over WebSocket, which would lose data.
            Ok(mut connection) if !connection.has_subprotocol => {
                let _ = connection.io.shutdown().await;
                drop(connection);
                match handshake(options, purpose, false).await {
                    Err(e) if e.suggests_other_transport() => handshake(options, purpose, true).await,
                    result => result,
                }
            }
            result => result,
        },
        Transport::Auto => match handshake(options, purpose, false).await {
            Err(e) if e.suggests_other_transport() => handshake(options, purpose, true).await,
            result => result,
        },
    }
}

async fn handshake(
    options: &DialOptions,
    purpose: &Purpose,
    websocket: bool,
) -> Result<NodeConnection, DialError> {
    let limit = purpose.timeout();
    let forwards = matches!(purpose, Purpose::Tcp(..) | Purpose::Udp(_));
    let proxy = options.proxy.as_ref().map(|proxy| (proxy, options.user_agent()));
    let timed_out = |_| DialError::Late(options.url.to_string(), limit);
    let (io, addr) = match &options.connector {
        None => connect::connect(&options.url, options.tls()?, proxy, purpose).await?,
        Some(connect) => {
            let io = tokio::time::timeout(limit, connect()).await.map_err(timed_out)?;
            (io.map_err(|e| DialError::Connect(options.url.to_string(), e))?, ([0; 4], 0).into())
        }
    };
    let name = options.url.to_string();
    let start = Instant::now();
    let exchange = async {
        let failed = |e| DialError::Http(name.clone(), e);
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
        let request = request(options, purpose, websocket);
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
            return Err(refused(parts.status, &parts.headers, &body, forwards));
        }
        let upgraded = tokio::select! {
            upgraded = hyper::upgrade::on(&mut response) => upgraded,
            e = &mut failure => return Err(failed(e)),
        };
        Ok((upgraded.map_err(failed)?, response.into_parts().0.headers))
    };
    let (upgraded, headers) = tokio::time::timeout(limit, exchange).await.map_err(timed_out)??;
    let (mut io, read): (BoxIo, _) = match upgraded.downcast::<TokioIo<BoxIo>>() {
        // hyper may have read past the 101. Those bytes start the upgraded stream.
        Ok(parts) => (parts.io.into_inner(), parts.read_buf),
        Err(upgraded) => (Box::new(TokioIo::new(upgraded)), Bytes::new()),
    };
    if forwards && !websocket {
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
    let io: BoxIo = match (websocket, forwards) {
        (false, _) => io,
        // A tunnel has HTTP/2 PINGs.
        (true, false) => Box::new(websocket::client(io).await),
        (true, true) => Box::new(websocket::client(io).await.negotiated(&headers).keep_alive()),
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

fn request(options: &DialOptions, purpose: &Purpose, websocket: bool) -> Request<Empty<Bytes>> {
    let prefix = options.url.path();
    let mut request = Request::new(Empty::new());
    // Cannot fail: the prefix was parsed as a URL path.
    *request.uri_mut() = format!("{prefix}{}", purpose.path()).parse().unwrap_or_default();
    *request.headers_mut() = options.headers.clone();
    let headers = request.headers_mut();
    headers.insert(header::USER_AGENT, options.user_agent());
    let mut set = |name, value: &str, secret: bool| {
        if let Ok(mut value) = HeaderValue::from_bytes(value.as_bytes()) {
            value.set_sensitive(secret);
            headers.insert(name, value);
        }
    };
    set(header::HOST, &options.url.authority(), false);
    set(header::CONNECTION, "Upgrade", false);
    set(AGENT_ID, &options.agent_id, false);
    set(AGENT_VERSION, env!("CARGO_PKG_VERSION"), false);
    if websocket {
        set(header::UPGRADE, "websocket", false);
        set(header::SEC_WEBSOCKET_VERSION, "13", false);
        set(header::SEC_WEBSOCKET_KEY, &websocket_key(), false);
        set(header::SEC_WEBSOCKET_PROTOCOL, purpose.subprotocol(), false);
    } else {
        set(header::UPGRADE, purpose.upgrade(), false);
    }
    if let Purpose::Tunnel { known } = purpose
        && !known.is_empty()
    {
        let known: Vec<_> = known.iter().map(NodeId::as_str).collect();
        set(KNOWN_NODES, &known.join(", "), false);
    }
    if let Purpose::Lane(Bundle { id, .. }, kind) = purpose {
        if *kind == LaneKind::Bulk {
            set(BULK, "1", false);
        }
        set(BUNDLE, id.to_str().unwrap_or_default(), true);
    }
    if let Some(token) = &options.token {
        set(header::AUTHORIZATION, &format!("Bearer {token}"), true);
    }
    if let Some(tenant) = &options.tenant_id {
        set(TENANT_ID, tenant, false);
    }
    request
}
