//! The cluster secret and key derivation.
//!
//! Recorded traffic allows offline guessing. A random 16-byte secret resists that but a passphrase does not, so the
//! secret is stretched with Argon2id once at startup. Each key is then derived with HKDF (RFC 5869) under its own
//! purpose, which keeps the keys independent. Nothing that nodes exchange in plaintext is derived from the secret.

use std::sync::Arc;

use argon2::{Algorithm, Argon2, Params, Version};
use hkdf::Hkdf;
use sha2::Sha256;

use crate::config::secret::{SecretError, check};

/// The second recommended option of RFC 9106, section 4: 64 MiB, three passes, four lanes. Takes a few hundred
/// milliseconds.
const COST: (u32, u32, u32) = (64 << 10, 3, 4);
/// Fixed, because all nodes must derive the same key from the secret alone.
const SALT: &[u8] = b"piko cluster secret, version 2";

/// The master key shared by all nodes. It deliberately does not implement `Debug`.
#[derive(Clone)]
pub(crate) struct ClusterKey {
    master: Hkdf<Sha256>,
    accepted: Option<Arc<ClusterKey>>,
}

impl ClusterKey {
    /// Derives the master key. This is slow and uses 64 MiB, so do not call it on a worker thread.
    ///
    /// # Errors
    /// If the secret is too short.
    pub(crate) fn derive(secret: &str) -> Result<ClusterKey, SecretError> {
        check(secret)?;
        let (memory, passes, lanes) = COST;
        let failed = |e: argon2::Error| SecretError::Stretch(e.to_string());
        let params = Params::new(memory, passes, lanes, Some(32)).map_err(failed)?;
        let mut master = [0; 32];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(secret.trim().as_bytes(), SALT, &mut master)
            .map_err(failed)?;
        Ok(ClusterKey { master: Hkdf::new(None, &master), accepted: None })
    }

    /// Adds the key of `cluster.accepted_secret`.
    pub(crate) fn accepting(self, accepted: Option<ClusterKey>) -> ClusterKey {
        ClusterKey { accepted: accepted.map(Arc::new), ..self }
    }

    /// The second key of a rotation. It verifies and decrypts, but nothing is sent or stored with it.
    pub(crate) fn accepted(&self) -> Option<&ClusterKey> {
        self.accepted.as_deref()
    }

    /// A name for the secret in status output. It is just long enough to distinguish the two of a rotation.
    pub(crate) fn id(&self) -> String {
        hex::encode(&self.key("secret id", &[])[..3])
    }

    /// Derives a key for `purpose`. `salt` distinguishes keys with the same purpose.
    pub(crate) fn key(&self, purpose: &str, salt: &[u8]) -> [u8; 32] {
        let mut key = [0; 32];
        // HKDF fails only for outputs longer than 255 hash blocks.
        self.master
            .expand_multi_info(&[purpose.as_bytes(), &[0], salt], &mut key)
            .expect("32 bytes is a valid HKDF output length");
        key
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn keys_depend_on_secret_purpose_and_salt() {
        let one = ClusterKey::derive("a secret of the tests");
        let same = ClusterKey::derive("a secret of the tests\n");
        let one = one.unwrap();
        let same = same.unwrap();
        let other = ClusterKey::derive("b secret of the tests").unwrap();
        assert_eq!(one.key("a", b"x"), same.key("a", b"x"));
        let keys = [one.key("a", b"x"), one.key("b", b"x"), one.key("a", b"y"), other.key("a", b"x")];
        for (i, key) in keys.iter().enumerate() {
            assert!(!keys[..i].contains(key), "key {i} is a duplicate");
        }
    }
}
