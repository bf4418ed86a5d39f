//! SHA-256 digests of components and manifests.

use std::fmt;

use sha2::{Digest as _, Sha256};

use super::error::RemoteError;

/// A SHA-256 digest as 64 lowercase hexadecimal digits, which are safe in a URL and a file name. It is displayed as
/// `sha256:HEX`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Digest(String);

impl Digest {
    pub(super) fn of(bytes: &[u8]) -> Digest {
        Digest(hex::encode(Sha256::digest(bytes)))
    }

    pub(super) fn parse(text: &str) -> Option<Digest> {
        let is_valid = text.len() == 64 && text.bytes().all(|b| b.is_ascii_hexdigit());
        is_valid.then(|| Digest(text.to_ascii_lowercase()))
    }

    /// Parses `sha256:HEX`.
    pub(super) fn parse_prefixed(text: &str) -> Option<Digest> {
        Digest::parse(text.strip_prefix("sha256:")?)
    }

    pub(super) fn hex(&self) -> &str {
        &self.0
    }

    /// Fails unless `got` is this digest.
    pub(super) fn expect_same(&self, got: &Digest) -> Result<(), RemoteError> {
        if self == got {
            Ok(())
        } else {
            Err(RemoteError::Digest { want: self.0.clone(), got: got.0.clone() })
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.0)
    }
}
