//! Atomic replacement of a file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::path::Path;

use super::access::{self, Access, Kept};

/// Replaces the file at `path` in one step, so that a reader, a crash or a full disk never meets partial contents.
///
/// The contents are first written to `temporary`, which must be in the same directory, and which no other writer may
/// use at the same time. The rename is not synced, so the previous contents may return after a power failure.
///
/// # Errors
/// If a step fails. The file at `path` is then unchanged, and `temporary` is removed.
pub fn replace(path: &Path, temporary: &Path, mut contents: impl Read, access: Access) -> io::Result<Kept> {
    let mut write_and_rename = || {
        let mut file = create_private(temporary)?;
        io::copy(&mut contents, &mut file)?;
        let kept = access::apply(access, path, &file)?;
        file.sync_all()?;
        drop(file);
        fs::rename(temporary, path)?;
        Ok(kept)
    };
    let replaced = write_and_rename();
    if replaced.is_err() {
        // This frees the space of a partial write. The file may never have been created.
        let _ = fs::remove_file(temporary);
    }
    replaced
}

fn create_private(path: &Path) -> io::Result<File> {
    // A leftover from a crash is removed and not opened, because it could be a link to another file.
    if let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.write(true).create_new(true).open(path)
}

#[cfg(unix)]
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn access_decides_the_mode_of_the_new_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        for (access, expected) in
            [(Access::Private, 0o600), (Access::Unchanged, 0o644), (Access::UnchangedUnlessPublic, 0o600)]
        {
            fs::write(&path, "old").unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
            replace(&path, &dir.path().join("file.tmp"), "new".as_bytes(), access).unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"new");
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, expected);
        }
    }

    #[test]
    fn a_leftover_link_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [path, temporary, other] = ["file", "file.tmp", "other"].map(|name| dir.path().join(name));
        fs::write(&other, "other").unwrap();
        symlink(&other, &temporary).unwrap();
        replace(&path, &temporary, "new".as_bytes(), Access::Private).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read(&other).unwrap(), b"other");
    }

    #[test]
    fn a_failure_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let [missing, temporary] = ["missing", "missing.tmp"].map(|name| dir.path().join(name));
        let error = replace(&missing, &temporary, "new".as_bytes(), Access::Unchanged).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
