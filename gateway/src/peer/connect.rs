//! Connection setup to another node: dialing, mutual authentication and a check of the remote process's identity.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use piko_tunnel::control::ControlStream;
use piko_tunnel::io::{BoxIo, socket};
use piko_tunnel::session::node;
use piko_tunnel::session::node::{Driver, Opener};
use piko_tunnel::{ByteCounters, SessionError, Settings};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::query::QueryError;
use super::sync;
use crate::cluster::RemoteNode;
use crate::cluster::trust::{HandshakeError, LinkAuth};

/// Connecting to a node in the same network takes milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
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

pub(crate) struct Connector {
    pub(crate) link_auth: LinkAuth,
    pub(crate) settings: Settings,
}

pub(super) struct Connection {
    pub(super) opener: Opener,
    /// Performs the connection's I/O until it closes.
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
        let connect = TcpStream::connect(&*node.peer_addr);
        let stream = timeout(CONNECT_TIMEOUT, connect).await.map_err(|_| LinkError::ConnectTimeout)??;
        let io = self.link_auth.dial(&node.peer_addr, stream).await?;
        let io: BoxIo = Box::new(self.settings.tune(io, |io| socket(&**io)));
        let settings = Settings { moved: byte_counters.clone(), ..self.settings.clone() };
        let (opener, driver, control): (_, Driver<BoxIo>, _) = node::handshake(io, &settings).await?;
        let mut connection = Connection { opener, driver: Box::pin(driver.run()), control };
        let expected = tokio::select! {
            // The connection must be driven for the query to be sent.
            ended = &mut connection.driver => return Err(ended.into()),
            expected = sync::is_expected_process(&connection.opener, node) => expected?,
        };
        if expected { Ok(connection) } else { Err(LinkError::WrongProcess) }
    }
}
