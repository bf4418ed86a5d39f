//! In-process HTTP file server for `--serve DIR`. It has no socket, so it is only reachable through the tunnel.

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

/// Further connections wait in the accept queue. Each may hold an open file and its buffers.
const MAX_CONNECTIONS: usize = 1024;

/// A directory to serve.
pub(super) struct Directory(PathBuf);

impl Directory {
    pub(super) fn new(path: &str) -> anyhow::Result<Directory> {
        let metadata = std::fs::metadata(path).with_context(|| format!("--serve {path}"))?;
        if !metadata.is_dir() {
            bail!("--serve {path}: not a directory; specify the directory that contains the file");
        }
        Ok(Directory(path.into()))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Serves the connections from `incoming` until dropped.
    pub(super) async fn serve(&self, mut incoming: mpsc::Receiver<DuplexStream>) -> Infallible {
        let mut connections = JoinSet::new();
        while let Some(stream) = incoming.recv().await {
            while connections.try_join_next().is_some() {}
            if connections.len() >= MAX_CONNECTIONS {
                connections.join_next().await;
            }
            let root = self.0.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let (root, (request, _)) = (root.clone(), request.into_parts());
                spawn_blocking(move || file::respond(&root, &request))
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
}
