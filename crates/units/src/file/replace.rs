//! Atomic replacement of a file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::path::Path;

/// Who may read a file after [`replace`] has written it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Access {
    /// Only the owner may read the file. On Windows, it inherits the permissions of its directory.
    Private,
    /// The file must exist already. It keeps its permissions, and its owner if this process may change owners.
    Unchanged,
}

/// Replaces the file at `path` in one step, so that a reader, a crash or a full disk never meets partial contents.
///
/// The contents are first written to `temporary`, which must be in the same directory, and which no other writer may
/// use at the same time. The rename is not synced, so the previous contents may return after a power failure.
///
/// # Errors
/// If a step fails. The file at `path` is then unchanged, and `temporary` is removed.
pub fn replace(path: &Path, temporary: &Path, contents: impl Read, access: Access) -> io::Result<()> {
    replace_with(path, temporary, contents, |file| match access {
        Access::Private => Ok(()),
        Access::Unchanged => copy_access(path, file),
    })
}

/// Replaces a file like [`replace`], but lets `set_access` decide who may read it, and returns that function's result.
/// Until then, only its owner may read the new file.
///
/// # Errors
/// See [`replace`].
pub fn replace_with<T>(
    path: &Path,
    temporary: &Path,
    mut contents: impl Read,
    set_access: impl FnOnce(&File) -> io::Result<T>,
) -> io::Result<T> {
    let write_and_rename = || {
        let mut file = create_private(temporary)?;
        io::copy(&mut contents, &mut file)?;
        let result = set_access(&file)?;
        file.sync_all()?;
        drop(file);
        fs::rename(temporary, path)?;
        Ok(result)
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

fn copy_access(original: &Path, file: &File) -> io::Result<()> {
    let metadata = fs::metadata(original)?;
    file.set_permissions(metadata.permissions())?;
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt as _, fchown};
        // Only root can change the owner, and other users do not need to.
        let _ = fchown(file, Some(metadata.uid()), Some(metadata.gid()));
    }
    Ok(())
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
        for (access, expected) in [(Access::Private, 0o600), (Access::Unchanged, 0o644)] {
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
