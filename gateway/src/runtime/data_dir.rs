//! The data directory (`data_dir`): state that outlives the process.
//!
//! Each file is JSON of the form `{"format": 1, "data": …}`. It is replaced atomically, so a crash or a full disk
//! leaves the previous contents. A file that this version cannot read is never replaced. All functions block.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use piko_units::file::{self, Access};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

/// A failure to use the data directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataDirError {
    #[error("data_dir: cannot {action} {}: {error}", path.display())]
    Io { action: &'static str, path: PathBuf, error: io::Error },
    /// Only the position is reported, because the contents may be secret.
    #[error(
        "data_dir: {} is corrupt at line {line}, column {column}; restore it, or move it away to copy its contents \
         from the other nodes",
        path.display()
    )]
    Corrupt { path: PathBuf, line: usize, column: usize },
    #[error(
        "data_dir: {} has format {found}, but this version reads format {supported}; run the version that wrote it",
        path.display()
    )]
    Format { path: PathBuf, found: u32, supported: u32 },
}

/// A directory that exists and belongs to this node alone.
#[derive(Clone)]
pub(crate) struct DataDir(PathBuf);

/// One file of the directory, which holds a `T`. The caller serializes writes.
#[derive(Clone)]
pub(crate) struct DataFile<T> {
    path: PathBuf,
    format: u32,
    contents: PhantomData<fn() -> T>,
}

#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    format: u32,
    data: T,
}

impl DataDir {
    /// Creates the directory if necessary, and checks that it is writable.
    pub(crate) fn open(path: &Path) -> Result<DataDir, DataDirError> {
        DataDir(path.to_owned()).create()?;
        DataDir::if_writable(path, path)
    }

    /// Checks that [`DataDir::open`] would succeed. It does not create the directory, because another user may run the
    /// node.
    pub(crate) fn inspect(path: &Path) -> Result<DataDir, DataDirError> {
        let existing =
            path.ancestors().find(|path| path.symlink_metadata().is_ok()).unwrap_or(Path::new("."));
        DataDir::if_writable(path, existing)
    }

    /// Returns the directory at `path`, after checking that a file can be created and removed in `existing`, which is
    /// that directory or its nearest ancestor.
    fn if_writable(path: &Path, existing: &Path) -> Result<DataDir, DataDirError> {
        let probe = existing.join(format!("piko-probe-{:x}.tmp", rand::random::<u64>()));
        let failed = |action, error| DataDirError::Io { action, path: path.to_owned(), error };
        match File::create_new(&probe).map(drop).and_then(|()| fs::remove_file(&probe)) {
            // A full disk must not keep the node down: what is stored can still be read.
            Err(error) if !is_full(&error) => Err(failed("write to", error)),
            _ => Ok(DataDir(path.to_owned())),
        }
    }

    /// Creates the directory, unless it exists.
    pub(crate) fn create(&self) -> Result<(), DataDirError> {
        let mut builder = DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        let created = builder.recursive(true).create(&self.0);
        created.map_err(|error| DataDirError::Io { action: "create", path: self.0.clone(), error })
    }

    /// Opens a directory within this one. On a full disk it may not exist until [`DataDir::create`] succeeds.
    pub(crate) fn subdirectory(&self, name: &str) -> Result<DataDir, DataDirError> {
        let path = self.0.join(name);
        match DataDir::open(&path) {
            Err(DataDirError::Io { error, .. }) if is_full(&error) => Ok(DataDir(path)),
            result => result,
        }
    }

    /// Lists the `.json` files of the directory.
    pub(crate) fn files<T>(&self, format: u32) -> Result<Vec<DataFile<T>>, DataDirError> {
        let failed = |error| DataDirError::Io { action: "list", path: self.0.clone(), error };
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed)?,
        };
        let mut files = Vec::new();
        for entry in entries {
            let path = entry.map_err(failed)?.path();
            if path.extension().is_some_and(|extension| extension == "json") {
                files.push(DataFile { path, format, contents: PhantomData });
            }
        }
        Ok(files)
    }

    /// Returns a handle to a file, which need not exist. Increase `format` whenever an earlier version would misread a
    /// `T`.
    pub(crate) fn file<T>(&self, name: &str, format: u32) -> DataFile<T> {
        DataFile { path: self.0.join(name), format, contents: PhantomData }
    }
}

impl<T: Serialize + DeserializeOwned> DataFile<T> {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Deletes the file, if it exists.
    pub(crate) fn remove(&self) -> Result<(), DataDirError> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(DataDirError::Io { action: "delete", path: self.path.clone(), error })
            }
            _ => Ok(()),
        }
    }

    /// Renames the file to `NAME.NUMBER.old`, with the first free number from `number` on.
    pub(crate) fn rename_to_old(&self, number: i64) -> Result<(), DataDirError> {
        let mut paths = (number..i64::MAX).map(|number| self.path.with_extension(format!("{number}.old")));
        let failed = |error| DataDirError::Io { action: "rename", path: self.path.clone(), error };
        let kept =
            paths.find(|path| !path.exists()).ok_or_else(|| failed(ErrorKind::AlreadyExists.into()))?;
        fs::rename(&self.path, &kept).map_err(failed)?;
        tracing::warn!(path = %kept.display(), "kept a file that this node cannot read or decrypt");
        Ok(())
    }

    /// Reads the file. Returns `None` if it does not exist.
    pub(crate) fn read(&self) -> Result<Option<T>, DataDirError> {
        let path = || self.path.clone();
        let bytes = match fs::read(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(DataDirError::Io { action: "read", path: path(), error }),
        };
        let corrupt =
            |e: serde_json::Error| DataDirError::Corrupt { path: path(), line: e.line(), column: e.column() };
        let found = serde_json::from_slice::<Envelope<IgnoredAny>>(&bytes).map_err(corrupt)?.format;
        if found != self.format {
            return Err(DataDirError::Format { path: path(), found, supported: self.format });
        }
        Ok(Some(serde_json::from_slice::<Envelope<T>>(&bytes).map_err(corrupt)?.data))
    }

    /// Replaces the file durably, unless its current contents are unreadable.
    pub(crate) fn write(&self, data: &T) -> Result<(), DataDirError> {
        self.read()?;
        self.overwrite(data)
    }

    /// Replaces the file durably without reading it first. The caller must have read it since the node started.
    pub(crate) fn overwrite(&self, data: &T) -> Result<(), DataDirError> {
        self.overwrite_bare(&Envelope { format: self.format, data })
    }

    /// Replaces the file durably with `data` alone, without the format number. This is for files that the node does not
    /// read back.
    pub(crate) fn overwrite_bare(&self, data: &impl Serialize) -> Result<(), DataDirError> {
        self.replace(data).map_err(|error| DataDirError::Io {
            action: "write",
            path: self.path.clone(),
            error,
        })
    }

    fn replace(&self, data: &impl Serialize) -> io::Result<()> {
        let temporary = self.path.with_extension("tmp");
        file::replace(&self.path, &temporary, serde_json::to_vec(data)?.as_slice(), Access::Private)?;
        // The rename is durable only once the directory is synced, which Windows does not support.
        match self.path.parent() {
            Some(directory) if cfg!(unix) => File::open(directory)?.sync_all(),
            _ => Ok(()),
        }
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn file(root: &tempfile::TempDir) -> DataFile<Vec<u8>> {
        DataDir::open(&root.path().join("new/data")).unwrap().file("numbers.json", 1)
    }

    #[test]
    fn failed_write_keeps_the_previous_contents() {
        let root = tempfile::tempdir().unwrap();
        let file = file(&root);
        assert_eq!(file.read().unwrap(), None);
        file.write(&vec![1]).unwrap();
        fs::create_dir(file.path.with_extension("tmp")).unwrap();
        assert!(matches!(file.write(&vec![2]), Err(DataDirError::Io { .. })));
        assert_eq!(file.read().unwrap(), Some(vec![1]));
    }

    #[cfg(unix)]
    #[test]
    fn opening_changes_no_file_in_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let target = root.path().join("target");
        fs::write(&target, "precious").unwrap();
        std::os::unix::fs::symlink(&target, root.path().join("probe.tmp")).unwrap();
        DataDir::open(root.path()).unwrap();
        assert_eq!(fs::read_to_string(&target).unwrap(), "precious");
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 2);
    }

    #[test]
    fn unreadable_files_are_never_replaced() {
        let root = tempfile::tempdir().unwrap();
        let file = file(&root);
        for (contents, message) in [
            ("", "is corrupt"),
            (r#"{"format":1,"data":[1"#, "is corrupt"),
            (r#"{"format":1,"data":"text"}"#, "is corrupt"),
            (r#"{"format":2,"data":{}}"#, "has format 2"),
        ] {
            fs::write(&file.path, contents).unwrap();
            assert!(file.read().unwrap_err().to_string().contains(message), "{contents}");
            assert!(file.write(&vec![1]).is_err());
            assert_eq!(fs::read_to_string(&file.path).unwrap(), contents);
        }
    }
}
