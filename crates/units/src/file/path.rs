//! Paths with a special meaning: `~`, `-` and pipes.

use std::borrow::Cow;
use std::path::Path;

/// Replaces a leading `~` component with the home directory, unless the path exists as written.
pub fn expand_home(path: &Path) -> Cow<'_, Path> {
    let in_home = || Some(std::env::home_dir()?.join(path.strip_prefix("~").ok()?));
    match path.starts_with("~") && !path.exists() {
        true => in_home().map_or(Cow::Borrowed(path), Cow::Owned),
        false => Cow::Borrowed(path),
    }
}

/// Whether `path` names standard input, a pipe or a device, which can be read only once.
pub fn is_stream(path: &Path) -> bool {
    is_stdin(path) || std::fs::metadata(expand_home(path)).is_ok_and(|meta| !meta.is_file() && !meta.is_dir())
}

pub(super) fn is_stdin(path: &Path) -> bool {
    path == Path::new("/dev/stdin") || (path == Path::new("-") && !path.exists())
}
