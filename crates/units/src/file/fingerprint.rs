//! Change detection for files that are reloaded at run time.
//!
//! The modification time alone is not enough: `cp -p`, `rsync -t` and reproducible images preserve it, and two writes
//! can fall into one tick of the file system's clock.

use std::fs::{File, Metadata};
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;
use std::time::SystemTime;

/// The state of a file. Two fingerprints are equal if content and modification time are.
#[derive(Debug, Clone, Default)]
pub struct Fingerprint {
    /// `None` for a file that is missing, unreadable or a pipe.
    content: Option<(u64, Option<SystemTime>)>,
    /// Lets [`Fingerprint::refresh`] skip reading an untouched file.
    inode: Option<Inode>,
}

/// Device, inode number and status change time, which a writer cannot set.
type Inode = (u64, u64, i64, i64);

impl Fingerprint {
    /// Reads the file and hashes it.
    pub fn of(path: &Path) -> Fingerprint {
        Fingerprint::default().refresh(path)
    }

    /// The current fingerprint of the file that `self` was taken from. Costs only `stat` calls if it is untouched.
    #[must_use]
    pub fn refresh(&self, path: &Path) -> Fingerprint {
        let path = super::path::expand_home(path);
        let Some(meta) = std::fs::metadata(&path).ok().filter(Metadata::is_file) else {
            return Fingerprint::default();
        };
        let inode = stable_inode(&meta);
        if inode.is_some() && inode == self.inode {
            return self.clone();
        }
        match hash(&path) {
            Ok(hash) => Fingerprint { content: Some((hash, meta.modified().ok())), inode },
            Err(_) => Fingerprint::default(),
        }
    }

    /// Whether the file was a readable regular file.
    pub fn is_readable(&self) -> bool {
        self.content.is_some()
    }
}

impl PartialEq for Fingerprint {
    fn eq(&self, other: &Fingerprint) -> bool {
        self.content == other.content
    }
}

impl Eq for Fingerprint {}

/// `None` while the last change is so recent that another write could get the same change time.
#[cfg(unix)]
fn stable_inode(meta: &Metadata) -> Option<Inode> {
    use std::os::unix::fs::MetadataExt as _;
    /// The coarsest timestamp resolution in use (FAT), in seconds.
    const RESOLUTION: i64 = 2;
    let now = i64::try_from(crate::unix_time().as_secs()).ok()?;
    (now.saturating_sub(meta.ctime()) > RESOLUTION)
        .then(|| (meta.dev(), meta.ino(), meta.ctime(), meta.ctime_nsec()))
}

#[cfg(not(unix))]
fn stable_inode(_: &Metadata) -> Option<Inode> {
    None
}

fn hash(path: &Path) -> io::Result<u64> {
    let mut reader = BufReader::new(File::open(path)?);
    let mut hasher = DefaultHasher::new();
    loop {
        let chunk = reader.fill_buf()?;
        if chunk.is_empty() {
            return Ok(hasher.finish());
        }
        hasher.write(chunk);
        let len = chunk.len();
        reader.consume(len);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn a_rewrite_with_the_same_size_and_modification_time_is_a_change() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let write = |text: &str| {
            std::fs::write(&path, text).unwrap();
            File::options().append(true).open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        };
        let missing = Fingerprint::of(&path);
        write("one");
        let first = missing.refresh(&path);
        assert!(first.is_readable() && !missing.is_readable());
        assert_eq!(first.refresh(&path), first);
        write("two");
        assert_ne!(first.refresh(&path), first);
    }
}
