//! The Unix socket of a proxy.

use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use piko_service::io::abort::AbortOnDrop;
use tokio::net::{UnixListener, UnixSocket, UnixStream};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

const BACKLOG: u32 = 1024;
/// The delay after a failed `accept`, which most likely lacked a file descriptor.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A socket that only its owner can open. Its file is removed on drop.
pub(super) struct UnixPort {
    listener: UnixListener,
    pub(super) path: PathBuf,
}

impl UnixPort {
    /// Binds the socket. It replaces a socket that a crashed process has left behind, but no other file.
    pub(super) async fn bind(path: &Path) -> io::Result<UnixPort> {
        let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
        if is_socket
            && UnixStream::connect(path).await.is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
        {
            fs::remove_file(path)?;
        }
        let socket = UnixSocket::new_stream()?;
        socket.bind(path)?;
        // The mode is set before `listen`, so that nobody can connect under the umask's permissions.
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
        Ok(UnixPort { listener: socket.listen(BACKLOG)?, path: path.to_owned() })
    }

    /// Serves up to `max` connections at once until `stop` is canceled, and then aborts them.
    pub(super) async fn serve<F>(self, max: usize, stop: CancellationToken, serve: impl Fn(AbortOnDrop) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut connections = JoinSet::new();
        while let Some(accepted) = stop.run_until_cancelled(self.listener.accept()).await {
            while connections.try_join_next().is_some() {}
            match accepted {
                Ok((stream, _)) if connections.len() < max => {
                    connections.spawn(serve(AbortOnDrop::new(Box::new(stream))));
                }
                Ok(_) => debug!("too many connections"),
                Err(error) => {
                    debug!(%error, "cannot accept a connection");
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
        connections.shutdown().await;
    }
}

impl Drop for UnixPort {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
