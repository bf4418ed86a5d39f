//! The rule for relative paths and `~` in a configuration.
//!
//! A relative path is looked up in the working directory, then beside the file that names it. systemd starts a service
//! in `/`, so there the second applies. A path that exists in neither place stays relative to the working directory.

use std::path::{Path, PathBuf};

use piko_units::file::expand_home;

use super::credentials;

/// A path-valued key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathSetting {
    /// The key, with dots.
    pub key: String,
    /// The path as it is written.
    pub written: PathBuf,
    /// The path that is opened.
    pub resolved: PathBuf,
}

/// The path to open for `written`. `file` is the configuration file that names it; flags and variables have none.
pub(crate) fn resolve(written: &str, file: Option<&Path>) -> PathBuf {
    let path = Path::new(written);
    if let Some(copy) = credentials::copy_of(path) {
        return copy;
    }
    // `-` is standard input, and validation rejects an empty path.
    if matches!(written, "" | "-") || path.is_absolute() || path.exists() {
        return path.to_owned();
    }
    let home = expand_home(path).into_owned();
    let beside = file.and_then(Path::parent).map(|dir| dir.join(&home));
    beside.filter(|beside| beside.exists()).unwrap_or(home)
}

/// Applies `resolve` to a `file:` URL with a relative path. Any other URL is returned unchanged.
pub(crate) fn file_url(url: &str, resolve: impl Fn(&str) -> PathBuf) -> String {
    let path = url.strip_prefix("file://").or_else(|| url.strip_prefix("file:"));
    let relative = path.filter(|path| !path.is_empty() && !path.starts_with('/'));
    let found = relative.map(resolve).filter(|path| path.exists());
    match found.and_then(|path| std::path::absolute(path).ok()) {
        Some(path) => {
            let path = path.to_string_lossy().replace('%', "%25").replace('?', "%3F").replace('#', "%23");
            format!("file:///{}", path.trim_start_matches('/'))
        }
        None => url.to_owned(),
    }
}
