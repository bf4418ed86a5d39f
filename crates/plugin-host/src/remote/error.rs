//! Errors of remote plugin sources.

use std::path::PathBuf;

use http::StatusCode;

/// The reason a remote source cannot be used. The text continues a sentence that starts with the source, and never
/// contains credentials.
#[derive(Debug, thiserror::Error)]
pub enum RemoteError {
    /// The scheme is unknown.
    #[error("has an unsupported scheme; use a file, builtin:NAME, https:// or oci://")]
    Scheme,
    /// An `https://` source is malformed.
    #[error("is not a valid URL: {0}")]
    Url(url::ParseError),
    /// An `http://` source is not on this machine.
    #[error("uses http://, which is allowed only for loopback hosts; use https://")]
    PlainHttp,
    /// An `oci://` source is malformed.
    #[error("is not a valid reference: {0}; expected oci://HOST[:PORT]/NAME[:TAG|@sha256:DIGEST]")]
    Reference(&'static str),
    /// The pinned digest is malformed.
    #[error("needs a sha256 of 64 hexadecimal digits, as `piko plugin pull` prints it")]
    InvalidDigest,
    /// The source has another component than the pinned one.
    #[error("has sha256 {got}, but {want} is expected; correct the source or the sha256")]
    Digest {
        /// The pinned digest.
        want: String,
        /// The digest of the source's component.
        got: String,
    },
    /// The download is something else, such as a login page.
    #[error("is not a WebAssembly component: it does not begin with \\0asm")]
    NotWasm,
    /// The component to push is invalid.
    #[error("cannot be pushed: the component is invalid: {0}")]
    InvalidComponent(String),
    /// The destination of a push is a URL or a digest.
    #[error("cannot be pushed to; use oci://HOST[:PORT]/NAME[:TAG]")]
    PushTarget,
    /// Connecting or TLS failed, or a limit was exceeded.
    #[error("cannot be transferred: {0}")]
    Transport(String),
    /// A web server did not respond with 200.
    #[error("cannot be downloaded: the server responded with {0}; check the URL")]
    Download(StatusCode),
    /// The registry has no such repository, tag or manifest.
    #[error("is not in the registry; check the name and tag, or upload it with `piko plugin push`")]
    NotFound,
    /// The registry denied access without credentials.
    #[error(
        "needs credentials, or does not exist; set PIKO_REGISTRY_USERNAME and PIKO_REGISTRY_PASSWORD, or log in \
         with `docker login`"
    )]
    Unauthenticated,
    /// The registry denied access with credentials. The value says where they came from.
    #[error("is denied with the credentials from {0}; check them and their access to the repository")]
    Denied(String),
    /// Only one of the two credential variables is set.
    #[error("needs both PIKO_REGISTRY_USERNAME and PIKO_REGISTRY_PASSWORD, but only one is set")]
    PartialCredentials,
    /// Docker's `config.json` is unusable.
    #[error("needs credentials from {}, which cannot be read: {reason}", .path.display())]
    DockerConfig {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The registry responded with an unexpected status.
    #[error("cannot be transferred: the registry responded to {step} with {status}")]
    Status {
        /// The request that failed.
        step: &'static str,
        /// The status, and the registry's error code if it sent one.
        status: String,
    },
    /// The registry violates the protocol, or names an insecure URL.
    #[error("cannot be transferred: the registry sent {0}")]
    Protocol(&'static str),
    /// The reference names something else, such as a container image.
    #[error("is not an artifact with exactly one WebAssembly layer; upload it with `piko plugin push`")]
    NotAnArtifact,
}

impl RemoteError {
    /// Whether the source may only be unavailable, so that the same configuration can work later.
    pub fn is_transient(&self) -> bool {
        match self {
            RemoteError::Transport(_) => true,
            RemoteError::Download(status) => is_transient(*status),
            RemoteError::Status { status, .. } => {
                status.get(..3).and_then(|code| code.parse().ok()).is_some_and(is_transient)
            }
            _ => false,
        }
    }
}

/// Whether the same request may succeed later.
pub(super) fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502..=504)
}
