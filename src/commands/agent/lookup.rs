//! Mapping of request paths to files in the served directory.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;

/// The only hidden directory that is served (RFC 8615).
const WELL_KNOWN: &str = ".well-known";

/// The target of a request path.
pub(super) enum Entry {
    File {
        /// The path with all symlinks resolved.
        path: PathBuf,
        /// The requested name, whose extension determines the media type.
        name: PathBuf,
    },
    /// A directory, requested without a trailing slash.
    Directory,
}

/// Looks up a request path. Returns `None` if it is missing or must not be served: hidden names (`.git`, `.env`),
/// symlinks to those or out of `root`, and special files such as pipes, which would block.
pub(super) fn find(root: &Path, path: &str) -> Option<Entry> {
    // Resolved per request, since `root` may be a symlink that a deployment swaps.
    let root = root.canonicalize().ok()?;
    let mut name = PathBuf::from(&*percent_decode_str(path.trim_start_matches('/')).decode_utf8().ok()?);
    if name.has_root() || name.iter().any(|part| is_hidden(part) && part != ".") {
        return None;
    }
    if path.ends_with('/') {
        name.push("index.html");
    }
    let target = root.join(&name).canonicalize().ok()?;
    let mut parent = root.clone();
    for part in target.strip_prefix(&root).ok()? {
        if is_hidden(part) && !is_volume_data(&parent, part) {
            return None;
        }
        parent.push(part);
    }
    let metadata = target.metadata().ok()?;
    match metadata.is_file() {
        true => Some(Entry::File { path: target, name }),
        false => (metadata.is_dir() && !path.ends_with('/')).then_some(Entry::Directory),
    }
}

fn is_hidden(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".") && name != WELL_KNOWN
}

/// Kubernetes keeps the files of a ConfigMap or projected volume in `..TIMESTAMP`, and links to them through `..data`.
fn is_volume_data(parent: &Path, name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b"..") && parent.join("..data").is_symlink()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn serves_only_visible_files_under_root() {
        let dir = tempfile::tempdir().unwrap();
        let site = dir.path().join("site");
        for directory in ["sub", ".git", ".well-known", "empty"] {
            std::fs::create_dir_all(site.join(directory)).unwrap();
        }
        for file in
            ["index.html", "a b", "sub/index.html", ".env", ".git/config", ".well-known/x", "../outside"]
        {
            std::fs::write(site.join(file), file).unwrap();
        }
        symlink("../outside", site.join("out")).unwrap();
        symlink("..", site.join("up")).unwrap();
        symlink("sub", site.join("in")).unwrap();
        symlink(".env", site.join("env")).unwrap();
        symlink(&site, dir.path().join("current")).unwrap();
        let _pipe = std::process::Command::new("mkfifo").arg(site.join("pipe")).status().unwrap();
        for directory in [site, dir.path().join("current")] {
            for path in
                ["/", "/a%20b", "/sub", "/sub/", "//sub", "/in/index.html", "/.well-known/x", "/empty"]
            {
                assert!(find(&directory, path).is_some(), "{path}");
            }
            for path in [
                "/.env",
                "/%2eenv",
                "/env",
                "/.git/",
                "/.git/config",
                "/out",
                "/up/outside",
                "/up",
                "/pipe",
                "/empty/",
                "/nothing",
                "/../outside",
                "/%2e%2e/outside",
                "/%2Fetc/passwd",
                "/a%20b/",
                "/%ff",
                "/%00",
            ] {
                assert!(find(&directory, path).is_none(), "{path}");
            }
        }
    }

    #[test]
    fn a_config_map_volume_is_served_under_its_keys() {
        let dir = tempfile::tempdir().unwrap();
        for (volume, at) in [(dir.path().to_owned(), ""), (dir.path().join("mounted"), "/mounted")] {
            std::fs::create_dir_all(volume.join("..2026_01_01/css")).unwrap();
            symlink("..2026_01_01", volume.join("..data")).unwrap();
            for file in ["index.html", ".env", "css/a.css"] {
                std::fs::write(volume.join("..data").join(file), file).unwrap();
            }
            for (link, key) in
                [("index.html", "index.html"), (".env", ".env"), ("css", "css"), ("env", ".env")]
            {
                symlink(Path::new("..data").join(key), volume.join(link)).unwrap();
            }
            let found = |path: &str| find(dir.path(), &format!("{at}{path}")).is_some();
            assert_eq!(["/", "/index.html", "/css/a.css"].map(found), [true; 3], "{at}");
            assert_eq!(
                ["/.env", "/env", "/..data/index.html", "/..2026_01_01/"].map(found),
                [false; 4],
                "{at}"
            );
            std::fs::remove_file(volume.join("..data")).unwrap();
            symlink("..2026_01_01/index.html", volume.join("other")).unwrap();
            assert!(!found("/other"), "without ..data it is a hidden directory like any other");
        }
    }
}
