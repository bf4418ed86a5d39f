//! The trust in a server after its handshake, which ends when its CA leaves `root_cas`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::ClientConnection;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::files::TlsError;
use super::reload::FileWatcher;
use super::server::WATCH_INTERVAL;
use super::verifier::TrustedRoots;

/// The file of `root_cas`, for connections that are already open. Unlike [`LiveClientTls`](super::LiveClientTls), it
/// follows that file alone, so that a damaged client certificate cannot keep a removed CA trusted.
#[derive(Debug)]
pub struct RootCas {
    path: PathBuf,
    /// The change detector, and the last valid contents.
    read: Mutex<(FileWatcher, Arc<TrustedRoots>)>,
}

/// The certificate chain with which a server has passed a handshake.
#[derive(Debug)]
pub struct VerifiedServer {
    cas: Arc<RootCas>,
    chain: Vec<CertificateDer<'static>>,
    name: ServerName<'static>,
    /// The time of the handshake. The chain is rechecked as of this time, so that a connection outlives its certificate
    /// even if the file changes.
    at: UnixTime,
}

impl RootCas {
    /// Reads the file.
    ///
    /// # Errors
    /// If it is missing or holds no usable certificate.
    pub fn load(path: &Path) -> Result<RootCas, TlsError> {
        let path = path.to_owned();
        let watcher = FileWatcher::new([&path]);
        let roots = read(&path)?;
        Ok(RootCas { path, read: Mutex::new((watcher, roots)) })
    }

    /// The server of a connection that was just opened to `name`.
    pub fn server(
        self: &Arc<Self>,
        connection: &ClientConnection,
        name: ServerName<'static>,
    ) -> VerifiedServer {
        let chain = connection.peer_certificates().unwrap_or_default().to_vec();
        VerifiedServer { cas: self.clone(), chain, name, at: UnixTime::now() }
    }

    /// Checks that the file is unchanged or valid.
    ///
    /// # Errors
    /// If [`RootCas::reload`] would ignore the file, and keep the previous CAs.
    pub fn check(&self) -> Result<(), TlsError> {
        if self.read.lock().0.has_changed() {
            read(&self.path)?;
        }
        Ok(())
    }

    /// Reloads the file if it has changed, and returns whether it did. An invalid file is logged and ignored.
    pub fn reload(&self) -> bool {
        let path = self.path.display();
        let (watcher, roots) = &mut *self.read.lock();
        match watcher.reload_if_changed(|| read(&self.path)) {
            None => false,
            Some(Ok(renewed)) => {
                *roots = renewed;
                info!(%path, "root CA certificates renewed");
                true
            }
            Some(Err(error)) => {
                warn!(%path, %error, "renewed root CA certificates are invalid; keeping the previous ones");
                false
            }
        }
    }

    /// Reloads the file until `stop` is canceled, and calls `on_change` after it has changed.
    pub async fn watch(self: Arc<Self>, stop: CancellationToken, on_change: impl Fn()) {
        while stop.run_until_cancelled(tokio::time::sleep(WATCH_INTERVAL)).await.is_some() {
            if self.reload() {
                on_change();
            }
        }
    }
}

impl VerifiedServer {
    /// Whether the current file would have admitted the server.
    pub fn is_trusted(&self) -> bool {
        let roots = self.cas.read.lock().1.clone();
        let Some((leaf, rest)) = self.chain.split_first() else { return false };
        roots.verify_server_cert(leaf, rest, &self.name, &[], self.at).is_ok()
    }
}

fn read(path: &Path) -> Result<Arc<TrustedRoots>, TlsError> {
    TrustedRoots::load(Some(path), None).map(Arc::new)
}
