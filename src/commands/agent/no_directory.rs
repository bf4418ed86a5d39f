//! A stand-in for `--serve DIR` outside Unix, whose path rules and file metadata the file server relies on.

use std::convert::Infallible;
use std::path::Path;

use anyhow::bail;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

/// Cannot be constructed.
pub(super) enum Directory {}

impl Directory {
    pub(super) fn new(_: &str) -> anyhow::Result<Directory> {
        bail!(
            "--serve is not available on this system: run a web server for the directory and pass its address"
        )
    }

    pub(super) fn path(&self) -> &Path {
        match *self {}
    }

    pub(super) async fn serve(&self, _: mpsc::Receiver<DuplexStream>) -> Infallible {
        match *self {}
    }
}
