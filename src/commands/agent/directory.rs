//! In-process HTTP file server for `--serve DIR` and `file:` listeners. It has no socket, so it is only reachable through the tunnel.

use std::convert::Infallible;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tracing::debug;

use super::file;
use super::own_files::OwnFiles;

/// Further connections wait in the accept queue. Each may hold an open file and its buffers.
const MAX_CONNECTIONS: usize = 1024;

/// Checks that `path` can be served. `origin` names the setting.
pub(super) fn check(origin: &str, path: &Path) -> anyhow::Result<()> {
    let shown = format!("{origin} {}", path.display());
    // Without the trailing slash, with which a file would be an error of its own.
    if !std::fs::metadata(path.components().as_path()).context(shown.clone())?.is_dir() {
        bail!("{shown}: not a directory; specify the directory that contains the file");
    }
    Ok(())
}

/// Serves the connections from `incoming`, each from its directory, until dropped.
pub(super) async fn serve(
    mut incoming: mpsc::Receiver<(PathBuf, DuplexStream)>,
    own_files: OwnFiles,
) -> Infallible {
    let mut connections = JoinSet::new();
    while let Some((root, stream)) = incoming.recv().await {
        while connections.try_join_next().is_some() {}
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        let own_files = own_files.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let root = root.clone();
            let (request, _) = request.into_parts();
            let own_files = own_files.clone();
            spawn_blocking(move || file::respond(&root, &own_files, &request))
        });
        connections.spawn(async move {
            if let Err(e) = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await {
                debug!(error = %e, "file server connection failed");
            }
        });
    }
    // The agent has stopped; the caller gets the reason from it.
    std::future::pending().await
}
