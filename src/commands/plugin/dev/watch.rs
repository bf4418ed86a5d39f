//! Change detection for the current directory, by polling. Unlike file system events, this works on every mount.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const INTERVAL: Duration = Duration::from_millis(250);
/// Dependencies and build output.
const IGNORED: [&str; 5] = ["target", "node_modules", "bindings", "venv", "__pycache__"];
/// Bounds a scan of a directory that holds more than a plugin.
const MAX_ENTRIES: usize = 20_000;
/// Larger files are compared by modification time.
const MAX_HASHED: u64 = 1 << 20;

#[derive(Clone, Copy)]
struct Version {
    stamp: (Option<SystemTime>, u64),
    /// Lets a build rewrite a generated file without triggering itself.
    hash: u64,
}

pub(super) struct Watcher {
    /// A file that may be outside the directory.
    extra: PathBuf,
    files: BTreeMap<PathBuf, Version>,
}

impl Watcher {
    pub(super) fn new(extra: &Path) -> Watcher {
        let mut watcher = Watcher { extra: extra.into(), files: BTreeMap::new() };
        watcher.scan();
        watcher
    }

    /// Waits until a file has changed and writes have stopped, and returns its path.
    pub(super) async fn changed(&mut self) -> PathBuf {
        let mut first = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            match (tokio::task::block_in_place(|| self.scan()), first.take()) {
                (None, Some(path)) => return path,
                (now, earlier) => first = earlier.or(now),
            }
        }
    }

    /// Returns a file that was added, modified or removed since the last scan.
    fn scan(&mut self) -> Option<PathBuf> {
        let paths = sources().into_iter().chain([self.extra.clone()]);
        let now = paths.filter_map(|path| self.version(&path).map(|version| (path, version))).collect();
        let before = std::mem::replace(&mut self.files, now);
        let hash = |files: &BTreeMap<PathBuf, Version>, path| files.get(path).map(|version| version.hash);
        self.files
            .keys()
            .chain(before.keys())
            .find(|&path| hash(&before, path) != hash(&self.files, path))
            .cloned()
    }

    fn version(&self, path: &Path) -> Option<Version> {
        let metadata = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?;
        let stamp = (metadata.modified().ok(), metadata.len());
        if let Some(known) = self.files.get(path).filter(|known| known.stamp == stamp) {
            return Some(*known);
        }
        let mut hasher = DefaultHasher::new();
        if metadata.len() > MAX_HASHED {
            stamp.hash(&mut hasher);
        } else {
            std::fs::read(path).ok()?.hash(&mut hasher);
        }
        Some(Version { stamp, hash: hasher.finish() })
    }
}

fn sources() -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut dirs = vec![PathBuf::new()];
    let mut budget = MAX_ENTRIES;
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(Path::new(".").join(&dir)).into_iter().flatten().flatten().take(budget)
        {
            budget -= 1;
            let name = entry.file_name();
            if is_ignored(&name.to_string_lossy()) {
                continue;
            }
            let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_dir { &mut dirs } else { &mut files }.push(dir.join(name));
        }
    }
    files
}

fn is_ignored(name: &str) -> bool {
    name.starts_with(['.', '#'])
        || IGNORED.contains(&name)
        || ["~", ".wasm", ".o", ".log"].iter().any(|suffix| name.ends_with(suffix))
}
