//! On-disk cache of compiled plugins, which avoids recompiling after a restart. Holds the crate's only unsafe code.

use std::fs::{self, DirBuilder, File, Metadata};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use piko_units::file::{self, Access};
use sha2::{Digest as _, Sha256};
use wasmtime::Engine;
use wasmtime::component::Component;

/// Length of the checksum at the start of each file, in bytes.
const CHECKSUM: usize = 32;

/// How long unused files are kept. Another node on this machine, or a rollback, may still need them.
const RETENTION: Duration = Duration::from_secs(24 * 3600);

/// `O_NOFOLLOW`: do not follow symbolic links.
const NOFOLLOW: i32 = rustix::fs::OFlags::NOFOLLOW.bits() as i32;

/// A directory only this user can write to.
pub(crate) struct Cache {
    dir: PathBuf,
}

impl Cache {
    /// Waits while another process compiles this component, so that nodes which start together compile it once. Locking
    /// is best effort, and ends when the result is dropped.
    pub(crate) fn lock(&self, digest: &str) -> Option<fs::File> {
        // Truncating the file marks it as used, so `prune` removes only those that nobody holds.
        let file = fs::File::create(self.dir.join(format!("{digest}.lock"))).ok()?;
        file.lock().ok().map(|()| file)
    }

    /// The directory, which also holds downloaded components.
    pub(crate) fn dir(&self) -> Option<&Path> {
        Some(&self.dir)
    }

    /// Opens or creates the directory. Rejects one that other users own or can access, since write access to it allows
    /// running native code in this process.
    pub(crate) fn open(dir: &Path) -> io::Result<Cache> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let meta = fs::metadata(dir)?;
        if meta.uid() != rustix::process::geteuid().as_raw() || meta.mode() & 0o077 != 0 {
            let message = "must belong to this user and be inaccessible to others (chmod 700)";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
        }
        Ok(Cache { dir: dir.to_owned() })
    }

    /// The cached component with this digest, if a compatible engine compiled it.
    pub(crate) fn get(&self, engine: &Engine, digest: &str) -> Option<Component> {
        let path = self.path(engine, digest);
        let file = match read_own(&path) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return None,
            Err(e) => {
                // The plugin is recompiled, which replaces this file.
                tracing::warn!(file = %path.display(), error = %e, "ignoring cached plugin");
                return None;
            }
        };
        let (checksum, compiled) = file.split_at_checked(CHECKSUM)?;
        if Sha256::digest(compiled)[..] != *checksum {
            return None;
        }
        deserialize(engine, compiled)
    }

    /// Stores a component. Writes a temporary file and renames it, so a crash leaves no partial file.
    pub(crate) fn put(&self, engine: &Engine, digest: &str, component: &Component) -> io::Result<()> {
        let compiled = component.serialize().map_err(io::Error::other)?;
        let path = self.path(engine, digest);
        let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
        let checksum = Sha256::digest(&compiled);
        let contents = checksum.as_slice().chain(compiled.as_slice());
        file::replace(&path, &temporary, contents, Access::Private)?;
        Ok(())
    }

    /// Deletes files unused for [`RETENTION`], except those of the `running` digests. Errors are ignored.
    pub(crate) fn prune(&self, engine: &Engine, running: &[String]) {
        let running: Vec<_> = running.iter().map(|digest| self.path(engine, digest)).collect();
        let is_old = |file: &fs::DirEntry| {
            let used = file.metadata().and_then(|meta| meta.modified());
            used.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > RETENTION))
        };
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        for file in files.filter(is_old) {
            let path = file.path();
            let is_cache_file =
                path.extension().is_some_and(|end| end == "cwasm" || end == "tmp" || end == "lock");
            if is_cache_file && !running.contains(&path) {
                let _ = fs::remove_file(path);
            }
        }
    }

    /// The cache path, keyed by component digest, wasmtime version and engine settings.
    fn path(&self, engine: &Engine, digest: &str) -> PathBuf {
        let mut hasher = DefaultHasher::new();
        engine.precompile_compatibility_hash().hash(&mut hasher);
        self.dir.join(format!("{digest}-{:016x}.cwasm", hasher.finish()))
    }
}

/// Reads a file that only this user or root could have written. The directory was checked at startup, but an installer
/// or a restored backup may have added files with other owners.
fn read_own(path: &Path) -> io::Result<Vec<u8>> {
    // A symbolic link could point to anyone's file.
    let mut file = File::options().read(true).custom_flags(NOFOLLOW).open(path)?;
    if !is_own(&file.metadata()?) {
        let message = "it is owned or writable by another user";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
    }
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    // Mark the file as used for `prune`. This fails for files owned by root.
    let _ = file.set_modified(SystemTime::now());
    Ok(bytes)
}

fn is_own(meta: &Metadata) -> bool {
    let owner = meta.uid();
    meta.is_file() && (owner == rustix::process::geteuid().as_raw() || owner == 0) && meta.mode() & 0o022 == 0
}

#[allow(unsafe_code)]
fn deserialize(engine: &Engine, compiled: &[u8]) -> Option<Component> {
    // SAFETY: `deserialize` requires bytes written by `serialize`. These come from a directory that only this user can
    // write to, in a checksummed file that only this user or root could have written. The file name encodes the
    // engine's version and settings, which wasmtime checks again. A plugin author cannot place a file there.
    unsafe { Component::deserialize(engine, compiled) }.ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// Returns a cache that holds an empty component under this digest.
    fn cache_with(digest: &str) -> (tempfile::TempDir, Cache, Engine, Component) {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = Cache::open(&dir.path().join("cache")).expect("opens");
        let engine = Engine::default();
        let component = Component::new(&engine, "(component)").expect("compiles");
        cache.put(&engine, digest, &component).expect("written");
        (dir, cache, engine, component)
    }

    #[test]
    fn a_directory_others_can_write_to_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).expect("chmod");
        assert!(Cache::open(dir.path()).is_err());
        assert!(Cache::open(&dir.path().join("new")).is_ok());
    }

    #[test]
    fn a_file_of_another_user_is_ignored() {
        let (_dir, cache, engine, _) = cache_with("d1");
        assert!(cache.get(&engine, "d1").is_some());
        let other_user = rustix::process::geteuid().as_raw() + 1;
        if let Err(error) = std::os::unix::fs::chown(cache.path(&engine, "d1"), Some(other_user), None) {
            return piko_test_support::skip(&format!("cannot give a file to another user: {error}"));
        }
        assert!(cache.get(&engine, "d1").is_none());
    }

    #[test]
    fn untrusted_files_are_ignored() {
        let (dir, cache, engine, component) = cache_with("d1");
        let path = cache.path(&engine, "d1");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o666)).expect("chmod");
        assert!(cache.get(&engine, "d1").is_none(), "world-writable");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("chmod");
        assert!(cache.get(&engine, "d1").is_some());
        let elsewhere = dir.path().join("elsewhere");
        fs::rename(&path, &elsewhere).expect("renamed");
        std::os::unix::fs::symlink(&elsewhere, &path).expect("linked");
        assert!(cache.get(&engine, "d1").is_none(), "a link");
        cache.put(&engine, "d1", &component).expect("replaces the link");
        assert!(cache.get(&engine, "d1").is_some());
    }

    #[test]
    fn unused_files_are_pruned() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = Cache::open(&dir.path().join("cache")).expect("opens");
        let engine = Engine::default();
        let component = Component::new(&engine, "(component)").expect("compiles");
        let is_cached = |digest: &str| cache.path(&engine, digest).exists();
        let age = |path: &Path| {
            let file = File::options().append(true).create(true).open(path).expect("opens");
            file.set_modified(SystemTime::now() - 2 * RETENTION).expect("the test owns the file");
        };
        for digest in ["running", "read", "old", "new"] {
            cache.put(&engine, digest, &component).expect("written");
            if digest != "new" {
                age(&cache.path(&engine, digest));
            }
        }
        // A temporary file from a killed process, and an unrelated file.
        let [partial, other] = ["old.7.tmp", "notes"].map(|name| cache.dir.join(name));
        age(&partial);
        age(&other);
        assert!(cache.get(&engine, "read").is_some());
        cache.prune(&engine, &["running".to_owned()]);
        assert_eq!(["running", "read", "old", "new"].map(is_cached), [true, true, false, true]);
        assert!(!partial.exists() && other.exists());
    }

    #[test]
    fn corrupt_file_is_a_miss() {
        let (_dir, cache, engine, _) = cache_with("d1");
        assert!(cache.get(&engine, "d1").is_some());
        assert!(cache.get(&engine, "d2").is_none());
        let path = cache.path(&engine, "d1");
        let mut bytes = fs::read(&path).expect("exists");
        bytes[100] ^= 1;
        fs::write(&path, bytes).expect("written");
        assert!(cache.get(&engine, "d1").is_none());
    }
}
