//! Connection setup to another node: dialing, mutual authentication and a check of the remote process's identity.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use piko_tunnel::control::ControlStream;
use piko_tunnel::io::{BoxIo, socket};
use piko_tunnel::session::node;
use piko_tunnel::session::node::{Driver, Opener};
use piko_tunnel::{ByteCounters, SessionError, Settings};
use piko_wire::NodeId;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::warn;

use super::query::QueryError;
use super::sync;
use super::trust::{LinkTrust, PeerCas};
use crate::cluster::RemoteNode;
use crate::cluster::trust::{HandshakeError, LinkAuth};

/// The timeout for a TCP connection. Connecting to a node in the same network takes milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a connection to another node could not be established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("connect: {0}")]
    Connect(#[from] std::io::Error),
    #[error("connect: timed out after {CONNECT_TIMEOUT:?}")]
    ConnectTimeout,
    #[error("authenticate: {0}")]
    Handshake(#[from] HandshakeError),
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error("verify node identity: {0}")]
    Query(#[from] QueryError),
    #[error("a different node process is listening at that address")]
    WrongProcess,
}

/// A function that opens an authenticated connection to the peer port at an address.
pub(crate) type Dial = Box<dyn Fn(String) -> BoxFuture<'static, Result<BoxIo, LinkError>> + Send + Sync>;

pub(crate) fn dial_tcp(link_auth: LinkAuth) -> Dial {
    Box::new(move |addr| {
        let link_auth = link_auth.clone();
        Box::pin(async move {
            let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(&addr)).await;
            let stream = connected.map_err(|_| LinkError::ConnectTimeout)??;
            Ok(link_auth.dial(&addr, stream).await?)
        })
    })
}

/// What is needed to open a link or a lane to another node.
pub(crate) struct Connector {
    pub(crate) dial: Dial,
    pub(crate) cas: PeerCas,
    pub(crate) settings: Settings,
}

/// An established session with the node process that was dialed.
pub(super) struct Connection {
    pub(super) opener: Opener,
    /// The future that performs the connection's I/O until it closes.
    pub(super) driver: Pin<Box<dyn Future<Output = SessionError> + Send>>,
    pub(super) control: ControlStream,
}

impl Connector {
    /// Connects to `node`, counting the connection's traffic in `byte_counters`.
    pub(super) async fn connect(
        &self,
        node: &RemoteNode,
        byte_counters: &Arc<ByteCounters>,
    ) -> Result<Connection, LinkError> {
        let addr = node.peer_addr.to_string();
        let io = (self.dial)(addr.clone()).await?;
        let trust = self.cas.outbound(&addr, &*io)?;
        let io: BoxIo = Box::new(self.settings.tune(io, |io| socket(&**io)));

        let settings = Settings { moved: byte_counters.clone(), ..self.settings.clone() };
        let (opener, driver, control): (_, Driver<BoxIo>, _) = node::handshake(io, &settings).await?;
        let driver = Box::pin(drive_while_trusted(driver, trust, node.id.clone()));
        let mut connection = Connection { opener, driver, control };

        let expected = tokio::select! {
            // The connection must be driven for the query to be sent.
            ended = &mut connection.driver => return Err(ended.into()),
            expected = sync::is_expected_process(&connection.opener, node) => expected?,
        };
        if expected { Ok(connection) } else { Err(LinkError::WrongProcess) }
    }
}

/// Performs a connection's I/O until it closes, or the CA of the other node is removed.
async fn drive_while_trusted(driver: Driver<BoxIo>, trust: LinkTrust, node: NodeId) -> SessionError {
    tokio::select! {
        biased;
        () = trust.withdrawn() => {
            warn!(node.id = %node, "closing a link to a peer, because its CA was removed from root_cas");
            SessionError::Http2(h2::Reason::INADEQUATE_SECURITY.into())
        }
        ended = driver.run() => ended,
    }
}
