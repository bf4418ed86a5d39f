//! Change detection for certificate files.

use std::path::PathBuf;

use piko_units::file::Fingerprint;

use super::files::TlsError;

/// A set of files and their fingerprints at the last successful load. An empty set never changes.
#[derive(Debug, Default)]
pub(super) struct FileWatcher {
    files: Vec<PathBuf>,
    fingerprints: Vec<Fingerprint>,
    /// The error last reported for the current files.
    reported_error: Option<String>,
}

impl FileWatcher {
    /// Fingerprints the files. Call it before reading them, so that a concurrent write triggers a reload.
    pub(super) fn new<'p>(files: impl IntoIterator<Item = &'p PathBuf>) -> FileWatcher {
        let files: Vec<_> = files.into_iter().cloned().collect();
        FileWatcher {
            fingerprints: files.iter().map(|path| Fingerprint::of(path)).collect(),
            files,
            reported_error: None,
        }
    }

    /// Whether a file differs from its last successful load.
    pub(super) fn has_changed(&self) -> bool {
        self.current() != self.fingerprints
    }

    fn current(&self) -> Vec<Fingerprint> {
        self.fingerprints
            .iter()
            .zip(&self.files)
            .map(|(fingerprint, path)| fingerprint.refresh(path))
            .collect()
    }

    /// Calls `read` if a file has changed, and returns its result. Returns `None` if there is nothing new to report.
    ///
    /// A failed read is retried on every call, because a fix such as `chmod` does not change the content, but the same
    /// error is returned only once.
    pub(super) fn reload_if_changed<T>(
        &mut self,
        read: impl FnOnce() -> Result<T, TlsError>,
    ) -> Option<Result<T, TlsError>> {
        let current = self.current();
        if current == self.fingerprints {
            self.fingerprints = current;
            self.reported_error = None;
            return None;
        }

        match read() {
            Ok(value) => {
                self.fingerprints = current;
                self.reported_error = None;
                Some(Ok(value))
            }
            Err(error) => {
                let message = error.to_string();
                if self.reported_error.as_ref() == Some(&message) {
                    return None;
                }
                self.reported_error = Some(message);
                Some(Err(error))
            }
        }
    }
}

/// Rewrites a file but keeps its modification time, as `cp -p` and reproducible images do.
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
pub(super) fn rewrite(path: &std::path::Path, text: &str) {
    std::fs::write(path, text).unwrap();
    let file = std::fs::File::options().append(true).open(path).unwrap();
    file.set_modified(std::time::SystemTime::UNIX_EPOCH).unwrap();
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn failed_reads_are_retried_and_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        rewrite(&path, "one");
        let mut watcher = FileWatcher::new([&path]);
        // Simulates a write during the initial load.
        rewrite(&path, "two");
        let text = || std::fs::read_to_string(&path).map_err(|e| TlsError::file(&path, e));
        assert_eq!(watcher.reload_if_changed(text).unwrap().unwrap(), "two");
        assert!(watcher.reload_if_changed(text).is_none(), "nothing has changed");
        rewrite(&path, "three");
        let fail = |reason: &'static str| {
            move || Err::<String, _>(TlsError::file(std::path::Path::new("file"), reason))
        };
        assert!(watcher.reload_if_changed(fail("permission denied")).unwrap().is_err());
        assert!(watcher.reload_if_changed(fail("permission denied")).is_none(), "already reported");
        assert!(watcher.reload_if_changed(fail("no PEM")).unwrap().is_err());
        assert_eq!(watcher.reload_if_changed(text).unwrap().unwrap(), "three", "fixed without a write");
        assert!(watcher.reload_if_changed(text).is_none());
    }
}
