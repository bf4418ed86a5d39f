//! Files that are renewed while we run: when they are read again, and what is said of those that cannot be read.

use std::path::PathBuf;

use piko_units::file::Fingerprint;

use super::files::TlsError;

/// Files, and how they were when they were read. Empty for what comes from no file: that stays as it is.
#[derive(Debug, Default)]
pub(super) struct Renewal {
    files: Vec<PathBuf>,
    fingerprints: Vec<Fingerprint>,
    /// What is wrong with those that are there now, once it was told.
    refused: Option<String>,
}

impl Renewal {
    /// Looks at files that are to be read right after this: one that is written meanwhile is read once more.
    pub(super) fn begin<'p>(files: impl IntoIterator<Item = &'p PathBuf>) -> Renewal {
        let files: Vec<_> = files.into_iter().cloned().collect();
        Renewal {
            fingerprints: files.iter().map(|path| Fingerprint::of(path)).collect(),
            files,
            refused: None,
        }
    }

    /// Reads the files again if one has changed since they were read. Those that cannot be read are tried each time, as
    /// they may be put right without a write (`chmod`). What is wrong with them is returned once.
    pub(super) fn renew<T>(
        &mut self,
        read: impl FnOnce() -> Result<T, TlsError>,
    ) -> Option<Result<T, TlsError>> {
        let files = self.fingerprints.iter().zip(&self.files);
        let current: Vec<_> = files.map(|(fingerprint, path)| fingerprint.refresh(path)).collect();
        if current == self.fingerprints {
            self.fingerprints = current;
            self.refused = None;
            return None;
        }
        let done = read();
        let wrong = done.as_ref().err().map(ToString::to_string);
        let told = wrong.is_some() && wrong == self.refused;
        if wrong.is_none() {
            self.fingerprints = current;
        }
        self.refused = wrong;
        (!told).then_some(done)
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
    fn files_that_could_not_be_read_are_tried_again_and_told_of_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        rewrite(&path, "one");
        let mut renewal = Renewal::begin([&path]);
        // Written while it was being read for the first time.
        rewrite(&path, "two");
        let text = || std::fs::read_to_string(&path).map_err(|e| TlsError::file(&path, e));
        assert_eq!(renewal.renew(text).unwrap().unwrap(), "two");
        assert!(renewal.renew(text).is_none(), "nothing has changed");
        rewrite(&path, "three");
        let no =
            |why: &'static str| move || Err::<String, _>(TlsError::file(std::path::Path::new("file"), why));
        assert!(renewal.renew(no("not yours")).unwrap().is_err());
        assert!(renewal.renew(no("not yours")).is_none(), "that is known");
        assert!(renewal.renew(no("no PEM")).unwrap().is_err());
        assert_eq!(renewal.renew(text).unwrap().unwrap(), "three", "put right without a write");
        assert!(renewal.renew(text).is_none());
    }
}
