//! Plugins on web servers and in OCI registries.
//!
//! A node trusts the configured `sha256`, not the source: every download and every cached copy is verified against it.
//!
//! Start at [`Remote::fetch`], which keeps its copies in `downloads`. A web source needs only `transport`. For a
//! registry, `reference` parses the source, and `registry` pulls and pushes the layout of `artifact` through a
//! `session`. The session responds to a `challenge` with `credentials`, which may come from a `credential_helper`.

mod artifact;
mod challenge;
mod credential_helper;
mod credentials;
mod digest;
mod downloads;
mod error;
mod reference;
mod registry;
mod session;
mod transport;

use std::fmt;
use std::path::Path;

use bytes::Bytes;
use http::{Method, StatusCode};
use url::Url;

use self::digest::Digest;
pub use self::error::RemoteError;
use self::reference::Reference;
use self::transport::Transport;

/// An `https://` or `oci://` plugin source. It is displayed without credentials and without a query.
#[derive(Clone, PartialEq, Eq)]
pub struct Remote(Source);

#[derive(Clone, PartialEq, Eq)]
enum Source {
    Web(Url),
    Registry(Reference),
}

impl Remote {
    /// The environment variables with registry credentials.
    pub const VARIABLES: [&'static str; 2] = [credentials::USERNAME, credentials::PASSWORD];

    /// Parses a plugin's `path`. Returns `None` for a file or a built-in plugin.
    ///
    /// # Errors
    /// If the source is malformed, has an unknown scheme, or is `http://` to a host other than loopback.
    pub fn parse(path: &Path) -> Result<Option<Remote>, RemoteError> {
        let Some(text) = path.to_str() else { return Ok(None) };
        let Some((scheme, rest)) = text.split_once("://") else { return Ok(None) };
        let source = match scheme.to_ascii_lowercase().as_str() {
            "oci" => Source::Registry(Reference::parse(rest)?),
            "http" | "https" => {
                let url = Url::parse(text).map_err(RemoteError::Url)?;
                if url.scheme() == "http" && !transport::is_loopback(&url) {
                    return Err(RemoteError::PlainHttp);
                }
                Source::Web(url)
            }
            // A single letter is a Windows drive.
            other if other.len() > 1 && other.bytes().all(|b| b.is_ascii_alphanumeric()) => {
                return Err(RemoteError::Scheme);
            }
            _ => return Ok(None),
        };
        Ok(Some(Remote(source)))
    }

    /// Returns the component with this digest: the copy in `cache_dir` if it is intact, or else a download, which is
    /// then stored there.
    ///
    /// # Errors
    /// If there is no such copy, and the download fails or has another digest.
    pub async fn fetch(&self, sha256: &str, cache_dir: Option<&Path>) -> Result<Vec<u8>, RemoteError> {
        let digest = Digest::parse(sha256).ok_or(RemoteError::InvalidDigest)?;
        let file = cache_dir.map(|dir| downloads::path(dir, &digest));
        if let Some(file) = &file
            && let Some(component) = downloads::read(file.clone(), digest.clone()).await
        {
            return Ok(component);
        }

        tracing::info!(source = %self, "downloading plugin");
        let component = self.download(Some(&digest)).await?;
        if let Some(file) = file
            && let Err(e) = downloads::write(file, component.clone()).await
        {
            tracing::warn!(error = %e, "failed to cache downloaded plugin; the next start will download it again");
        }
        Ok(Vec::from(component))
    }

    /// Downloads the component without a cache, and returns it with its SHA-256 in hexadecimal. Without `sha256`, this
    /// is whatever the source currently serves.
    ///
    /// # Errors
    /// If the download fails, has another digest or is not WebAssembly.
    pub async fn pull(&self, sha256: Option<&str>) -> Result<(Vec<u8>, String), RemoteError> {
        let pinned = sha256.map(|text| Digest::parse(text).ok_or(RemoteError::InvalidDigest)).transpose()?;
        let component = self.download(pinned.as_ref()).await?;
        let digest = Digest::of(&component).hex().to_owned();
        Ok((Vec::from(component), digest))
    }

    /// Uploads a component as a Wasm OCI artifact, and returns its SHA-256 in hexadecimal.
    ///
    /// # Errors
    /// If this is not an `oci://` reference with a tag, the component is invalid, or the registry refuses it.
    pub async fn push(&self, component: Vec<u8>) -> Result<String, RemoteError> {
        let Source::Registry(reference) = &self.0 else { return Err(RemoteError::PushTarget) };
        Ok(registry::push(reference, Bytes::from(component)).await?.hex().to_owned())
    }

    /// A file name for the component, such as `auth.wasm`. It never contains a directory.
    pub fn file_name(&self) -> String {
        let path = match &self.0 {
            Source::Web(url) => url.path(),
            Source::Registry(reference) => reference.name.as_str(),
        };
        let last = path.rsplit('/').next().unwrap_or_default();
        let stem = last.strip_suffix(".wasm").unwrap_or(last);
        let is_plain = stem.starts_with(|c: char| c.is_ascii_alphanumeric())
            && stem.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
        format!("{}.wasm", if is_plain { stem } else { "plugin" })
    }

    async fn download(&self, pinned: Option<&Digest>) -> Result<Bytes, RemoteError> {
        let component = match &self.0 {
            Source::Web(url) => {
                let request = transport::request(Method::GET, url, Bytes::new())?;
                let response = Transport::for_blobs()?.send(request).await?;
                if response.status() != StatusCode::OK {
                    return Err(RemoteError::Download(response.status()));
                }
                if let Some(pinned) = pinned {
                    pinned.expect_same(&Digest::of(response.body()))?;
                }
                response.into_body()
            }
            Source::Registry(reference) => registry::pull(reference, pinned).await?,
        };
        if component.starts_with(b"\0asm") { Ok(component) } else { Err(RemoteError::NotWasm) }
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            // The query of a presigned URL is a credential.
            Source::Web(url) => write!(f, "{}{}", url.origin().ascii_serialization(), url.path()),
            Source::Registry(reference) => write!(f, "{reference}"),
        }
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Remote({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Option<Remote>, RemoteError> {
        Remote::parse(Path::new(text))
    }

    #[test]
    fn files_and_builtins_are_not_remote() {
        for text in ["a.wasm", "/srv/a.wasm", "builtin:canary", "./https://a", "C://a.wasm"] {
            assert_eq!(parse(text).expect(text), None);
        }
    }

    #[test]
    fn sources_are_shown_without_credentials() {
        for (text, shown, file) in [
            ("https://u:secret@example.com/a.wasm?sig=secret", "https://example.com/a.wasm", "a.wasm"),
            ("http://[::1]:81/..%2Fa", "http://[::1]:81/..%2Fa", "plugin.wasm"),
            ("oci://example.com/team/auth", "oci://example.com/team/auth:latest", "auth.wasm"),
        ] {
            let remote = parse(text).expect(text).expect(text);
            assert_eq!((remote.to_string().as_str(), remote.file_name().as_str()), (shown, file));
        }
    }

    #[test]
    fn insecure_and_unknown_sources_are_refused() {
        assert!(matches!(parse("http://example.com/a.wasm"), Err(RemoteError::PlainHttp)));
        assert!(matches!(parse("http://localhost@example.com/a.wasm"), Err(RemoteError::PlainHttp)));
        assert!(matches!(parse("s3://bucket/a.wasm"), Err(RemoteError::Scheme)));
        assert!(matches!(parse("https://"), Err(RemoteError::Url(_))));
    }
}
