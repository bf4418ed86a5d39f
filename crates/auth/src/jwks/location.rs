//! The identity of a key set's source.

use std::path::PathBuf;

use url::Url;

use super::source::parse_endpoint;

/// Where a key set comes from, in a form that is equal for all spellings.
#[derive(PartialEq, Eq)]
pub(crate) enum Location {
    /// The path, with symbolic links resolved.
    File(PathBuf),
    /// The URL of a provider, without credentials or a fragment.
    Provider(Url),
}

impl Location {
    /// Parses `jwks.endpoint`. Returns `None` if it is unset or invalid.
    pub(crate) fn of(endpoint: &str) -> Option<Location> {
        let mut url = parse_endpoint(endpoint).ok()?;
        if url.scheme() == "file" {
            let path = url.to_file_path().ok()?;
            return Some(Location::File(path.canonicalize().unwrap_or(path)));
        }
        url.set_username("").ok()?;
        url.set_password(None).ok()?;
        url.set_fragment(None);
        Some(Location::Provider(url))
    }
}
