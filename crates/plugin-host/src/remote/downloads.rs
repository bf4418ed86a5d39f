//! On-disk cache of downloaded components, which lets a node start while their source is down.

use std::fs::{DirBuilder, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use piko_units::file::{self, Access};
use tokio::task::spawn_blocking;

use super::digest::Digest;
use super::transport::MAX_COMPONENT;

pub(super) fn path(cache_dir: &Path, digest: &Digest) -> PathBuf {
    cache_dir.join("downloads").join(format!("{}.wasm", digest.hex()))
}

/// The cached component, if it exists and has this digest.
pub(super) async fn read(path: PathBuf, digest: Digest) -> Option<Vec<u8>> {
    let task = spawn_blocking(move || match read_verified(&path, &digest) {
        Ok(component) => Some(component),
        Err(e) if e.kind() == io::ErrorKind::NotFound => None,
        Err(e) => {
            tracing::warn!(file = %path.display(), error = %e, "ignoring cached download");
            None
        }
    });
    task.await.ok().flatten()
}

fn read_verified(path: &Path, digest: &Digest) -> io::Result<Vec<u8>> {
    let mut component = Vec::new();
    File::open(path)?.take(MAX_COMPONENT as u64).read_to_end(&mut component)?;
    if Digest::of(&component) != *digest {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it does not match its sha256"));
    }
    Ok(component)
}

/// Stores a component. Writes a temporary file and renames it, so that other nodes never see a partial one.
pub(super) async fn write(path: PathBuf, component: Bytes) -> io::Result<()> {
    spawn_blocking(move || write_atomically(&path, &component)).await.map_err(io::Error::other)?
}

fn write_atomically(path: &Path, component: &[u8]) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        let mut builder = DirBuilder::new();
        // This may create the cache directory itself, which must be private.
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.recursive(true).create(dir)?;
    }
    let temporary = path.with_extension(format!("{:016x}.tmp", rand::random::<u64>()));
    file::replace(path, &temporary, component, Access::Private)?;
    Ok(())
}
