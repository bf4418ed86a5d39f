//! Connectivity checks for `piko doctor`: to a node over each transport, and to the services.
//!
//! Each function is one check. [`reach`] is the most basic.

mod dry_run;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use piko_net::tls::{ClientTls, ClientTlsConfig, LiveClientTls};
use piko_service::client::connect;
use piko_service::client::error::AgentFailure;
#[doc(hidden)] // Only `piko doctor` uses this. It is not part of the stable API.
pub use piko_tunnel::handshake::DRAINING;
use piko_wire::NodeId;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;

#[doc(hidden)] // Only `piko doctor` uses this. It is not part of the stable API.
pub use self::dry_run::dry_run;
use crate::config::{AgentConfig, ConnectConfig, HttpScheme, Listener, ServiceAddr, Transport};
use crate::dial::client_hello::{HelloFallback, Tls};
use crate::dial::cluster::Cluster;
use crate::dial::proxy_env;
use crate::dial::search::Parking;
use crate::dial::token::Tokens;
use crate::dial::{NodeConnection, Purpose};
use crate::error::AgentError;
use crate::error::dial::DialError;
use crate::tunnel::plan::MAX_ATTEMPTS;

/// A node that accepted the handshake.
#[derive(Debug)]
pub struct ReachedNode {
    /// The node's ID, unless an intermediary removed the header.
    pub node_id: NodeId,
    /// The node's version, if reported.
    pub node_version: Option<String>,
    /// The address of the node, or of the load balancer in front of it.
    pub addr: SocketAddr,
}

/// The properties of the connection to a node.
#[derive(Debug)]
#[non_exhaustive]
pub struct Line {
    /// The time from the upgrade request to its response.
    pub round_trip: Duration,
    /// The algorithm with which the agent sends, if the system reports it.
    pub congestion_control: Option<String>,
}

/// The parameters that a server presented in its TLS handshake.
#[derive(Debug)]
pub struct ShownTls {
    /// The TLS version, such as `TLSv1_3`.
    pub version: Option<String>,
    /// The negotiated ALPN protocol: `h2`, `http/1.1`, or none.
    pub alpn: Option<String>,
    /// The certificate chain in DER, leaf first.
    pub chain: Vec<Vec<u8>>,
}

/// The reason a service is unreachable.
#[derive(Debug)]
pub struct Trouble {
    /// The error code, as listed in docs/reference/errors.md.
    pub code: &'static str,
    /// The error message.
    pub words: &'static str,
    /// A hint for fixing the error.
    pub cure: &'static str,
}

/// Returns the forward proxy used to reach nodes, if any, without its password.
///
/// # Errors
/// Fails if the configured proxy is invalid.
pub fn proxy(connect: &ConnectConfig) -> Result<Option<String>, AgentError> {
    let url = connect.parsed_url().map_err(AgentError::Config)?;
    Ok(proxy_env::proxy(connect, &url)?.map(|proxy| proxy.name()))
}

/// Returns the token that a node would get, if it can be read. This is for `piko`, and not part of the stable API.
#[doc(hidden)]
pub async fn token(connect: &ConnectConfig) -> Option<String> {
    let bearer = |name: http::HeaderName| {
        Some(connect.headers.map().get(name)?.to_str().ok()?.split_once(' ')?.1.to_owned())
    };
    if let Some(token) = bearer(piko_wire::headers::AUTHORIZATION) {
        return Some(token);
    }
    let token = Tokens::new(connect).ok()?.fetch().await.ok()?;
    token.or_else(|| bearer(http::header::AUTHORIZATION))
}

/// Performs the tunnel handshake over one transport and disconnects, without registering listeners.
///
/// # Errors
/// Fails if the handshake fails. The message includes a hint where one is known.
pub async fn reach(connect: &ConnectConfig, transport: Transport) -> Result<ReachedNode, AgentError> {
    let connect = ConnectConfig { transport, ..connect.clone() };
    let dialed = Cluster::new(&connect)?.dial_serving().await?;
    let NodeConnection { node_id, node_version, addr, .. } = dialed;
    Ok(ReachedNode { node_id, node_version, addr })
}

/// Measures a connection that is opened as in [`reach`], but with the configured transport and socket options.
///
/// # Errors
/// Fails if the handshake fails.
pub async fn line(config: &AgentConfig) -> Result<Line, AgentError> {
    let cluster = Cluster::new(&config.connect)?.for_tunnels((&config.tunnel).into());
    let NodeConnection { round_trip, congestion_control, .. } = cluster.dial_serving().await?;
    Ok(Line { round_trip, congestion_control })
}

/// Looks for a second node as an agent does. Returns the first node, and the second if one was found. Returns `None` if
/// the agent wants one tunnel, or the cluster has one node. This is for `piko doctor`, and not part of the stable API.
///
/// # Errors
/// Fails if a handshake fails.
#[doc(hidden)]
pub async fn second_node(connect: &ConnectConfig) -> Result<Option<(NodeId, Option<NodeId>)>, AgentError> {
    let cluster = Cluster::new(connect)?;
    if connect.tunnels <= 1 {
        return Ok(None);
    }
    let Some(_permits) = cluster.connections.spare().zip(cluster.connections.spare()) else {
        return Ok(None);
    };
    let first = cluster.dial_serving().await?;
    if first.nodes.is_none_or(|nodes| nodes < 2) {
        return Ok(None);
    }

    let other = Purpose::Tunnel { known: vec![first.node_id.clone()] };
    let mut drained = None;
    for attempt in 0..MAX_ATTEMPTS {
        let parking = if attempt == 0 { Parking::Allowed } else { Parking::Off };
        match cluster.search(&other, parking, &[]).await {
            Ok(Some((second, _))) => return Ok(Some((first.node_id, Some(second.node_id)))),
            Err(error) if error.code() != DRAINING => return Err(error),
            Err(error) => drained = Some(error),
            Ok(None) => {}
        }
    }
    drained.map_or(Ok(Some((first.node_id, None))), Err)
}

/// Performs a TLS handshake to inspect a server. The certificate is not verified.
///
/// # Errors
/// Fails if the connection or the handshake fails.
pub async fn tls(addr: SocketAddr, host: &str, own: &ClientTlsConfig) -> io::Result<ShownTls> {
    let unverified = ClientTlsConfig { root_cas: None, insecure_skip_verify: true, ..own.clone() };
    let tls = ClientTls::load(&unverified).map_err(io::Error::other)?;
    let name = match tls.server_name {
        Some(name) => name,
        None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
    };
    let mut config = (*tls.config).clone();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];

    let handshake = |tls: Tls| async move {
        let stream = TcpStream::connect(addr).await.map_err(|e| DialError::Connect(addr.to_string(), e))?;
        tls.connect(stream).await.map_err(|e| DialError::tls(addr.to_string(), e))
    };
    let stream = match HelloFallback::default().connect(Tls::new(Arc::new(config), name), handshake).await {
        Ok(stream) => stream,
        Err(DialError::Connect(_, error) | DialError::Certificate(_, error)) => return Err(error),
        Err(other) => return Err(io::Error::other(other)),
    };

    let (_, session) = stream.get_ref();
    let certificates = session.peer_certificates().unwrap_or_default();
    Ok(ShownTls {
        version: session.protocol_version().map(|version| format!("{version:?}")),
        alpn: session.alpn_protocol().map(|name| String::from_utf8_lossy(name).into_owned()),
        chain: certificates.iter().map(|certificate| certificate.to_vec()).collect(),
    })
}

/// Connects to a listener's service, including TLS for `https`, without sending a request.
///
/// # Errors
/// Fails if the service is unreachable.
pub async fn service(listener: &Listener) -> Result<(), Trouble> {
    connect_to_service(listener).await.map_err(|failure| {
        let row = failure.row();
        Trouble { code: row.code, words: row.message, cure: row.hint }
    })
}

async fn connect_to_service(listener: &Listener) -> Result<(), AgentFailure> {
    match &listener.service {
        ServiceAddr::Tcp(address) => {
            let connecting = connect::raw(address, listener.proxy_protocol, None);
            let limit = listener.timeout.limit().unwrap_or(piko_service::limits::CONNECT_TIMEOUT);
            let connecting = tokio::time::timeout(limit, connecting);
            connect::timed(async { connecting.await.unwrap_or_else(|_| Err(connect::timed_out())) })
                .await
                .map(drop)
        }
        ServiceAddr::Http(addr) => {
            let tls = match addr.scheme {
                HttpScheme::Https => Some(LiveClientTls::load(&listener.tls).map_err(|_| AgentFailure::Tls)?),
                _ => None,
            };
            let connector = listener.http_client.connector(addr, tls).ok_or(AgentFailure::Dns)?;
            connector.connect().await.map(drop)
        }
    }
}
