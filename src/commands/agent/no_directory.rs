//! A stand-in for `--serve DIR` outside Unix, whose path rules and file metadata the file server relies on.

use std::convert::Infallible;
use std::path::{Path, PathBuf};

use anyhow::bail;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

use super::own_files::OwnFiles;

pub(super) fn check(origin: &str, _: &Path) -> anyhow::Result<()> {
    bail!("{origin} is not available on this system: run a web server for the directory and pass its address")
}

pub(super) async fn serve(_: mpsc::Receiver<(PathBuf, DuplexStream)>, _: OwnFiles) -> Infallible {
    std::future::pending().await
}
