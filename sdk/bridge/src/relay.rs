//! The relay between a connection from the tunnel and the host's end of a socket pair.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use piko_net::fork::Sockets;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::watch;

/// The buffer size for each direction: the payload of one default HTTP/2 frame.
const BUFFER_SIZE: usize = 16 * 1024;

/// An accepted connection. It carries what a Unix socket cannot: the client's address, and resets. Dropping it is the
/// same as [`Connection::release`].
pub struct Connection {
    socket: Option<OwnedFd>,
    client: Option<SocketAddr>,
    released: watch::Sender<bool>,
    /// The client has finished sending. Set before the host can see EOF.
    saw_eof: Arc<AtomicBool>,
}

impl Connection {
    /// Returns the host's side of `stream`, and the future that relays its bytes until both directions have ended.
    pub(crate) fn new(stream: piko_agent::Connection) -> io::Result<(Connection, impl Future<Output = ()>)> {
        let mut sockets = Sockets::lock();
        let (socket, host) = UnixStream::pair()?;
        // Not the host's end, which a child may be meant to serve.
        sockets.add(&socket);
        drop(sockets);
        let (released, releases) = watch::channel(false);
        let saw_eof = Arc::new(AtomicBool::new(false));
        let connection = Connection {
            socket: Some(host.into_std()?.into()),
            client: stream.peer_addr(),
            released,
            saw_eof: saw_eof.clone(),
        };
        // After an error, the host sees EOF without `saw_eof`.
        let relay = async move { copy(stream, socket, &saw_eof, releases).await.unwrap_or_default() };
        Ok((connection, relay))
    }

    /// Takes the host's socket, which is nonblocking. Returns `None` after the first call.
    pub fn take_socket(&mut self) -> Option<OwnedFd> {
        self.socket.take()
    }

    /// The client's address, with port 0 if only the IP address is known.
    pub fn client(&self) -> Option<SocketAddr> {
        self.client
    }

    /// After EOF on the socket, whether it stands for a reset, so that the data may be truncated.
    pub fn was_reset(&self) -> bool {
        !self.saw_eof.load(Ordering::Acquire)
    }

    /// Reports that EOF from the host means a full close, not a half-close. Data already written is still delivered.
    pub fn release(&self) {
        self.released.send_replace(true);
    }
}

/// Copies in both directions. Only errors of the tunnel's stream are returned: an error on the socket means that the
/// host has closed it, and what it wrote before must still be delivered.
async fn copy(
    stream: piko_agent::Connection,
    mut socket: UnixStream,
    saw_eof: &AtomicBool,
    mut releases: watch::Receiver<bool>,
) -> io::Result<()> {
    let (mut from_client, mut to_client) = tokio::io::split(stream);
    let (mut from_host, mut to_host) = socket.split();
    let inbound = async {
        match copy_one_direction(&mut from_client, &mut to_host).await {
            Ok(()) => {
                saw_eof.store(true, Ordering::Release);
                to_host.shutdown().await.or(Ok(()))
            }
            Err(Failed::Read(error)) => Err(error),
            Err(Failed::Write(_)) => Ok(()),
        }
    };
    let outbound = async {
        match copy_one_direction(&mut from_host, &mut to_client).await {
            Ok(()) | Err(Failed::Read(_)) => to_client.shutdown().await,
            Err(Failed::Write(error)) => Err(error),
        }
    };
    tokio::pin!(inbound, outbound);
    tokio::select! {
        result = &mut inbound => {
            result?;
            outbound.await
        }
        result = &mut outbound => {
            result?;
            tokio::select! {
                result = inbound => result,
                _ = releases.wait_for(|released| *released) => Ok(()),
            }
        }
    }
}

enum Failed {
    Read(io::Error),
    Write(io::Error),
}

/// Copies until EOF.
async fn copy_one_direction(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), Failed> {
    let mut buffer = Vec::with_capacity(BUFFER_SIZE);
    while from.read_buf(&mut buffer).await.map_err(Failed::Read)? > 0 {
        to.write_all(&buffer).await.map_err(Failed::Write)?;
        buffer.clear();
    }
    Ok(())
}
