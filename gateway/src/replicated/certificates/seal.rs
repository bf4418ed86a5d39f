//! Encryption of private keys on disk, and of messages between nodes, with a key derived from the cluster secret.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::cluster::trust::ClusterKey;

/// Authenticated encryption. A `context` binds each value to its use.
#[derive(Clone)]
pub(super) struct Sealer([u8; 32]);

impl Sealer {
    pub(super) fn new(key: &ClusterKey) -> Sealer {
        Sealer(key.key("certificates", &[]))
    }

    /// Returns the nonce and the ciphertext in base64.
    pub(super) fn seal(&self, context: &str, plaintext: &[u8]) -> String {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let mut data = plaintext.to_vec();
        self.key()
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(context.as_bytes()),
                &mut data,
            )
            .expect("the plaintext is far below the cipher's limit");
        URL_SAFE_NO_PAD.encode([nonce.as_slice(), data.as_slice()].concat())
    }

    /// Returns `None` if the value was altered, or sealed with another secret or context.
    pub(super) fn open(&self, context: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut bytes = URL_SAFE_NO_PAD.decode(sealed).ok()?;
        let (nonce, data) = bytes.split_at_mut_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let plaintext = self.key().open_in_place(nonce, Aad::from(context.as_bytes()), data).ok()?;
        Some(plaintext.to_vec())
    }

    fn key(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &self.0).expect("the key has 32 bytes"))
    }
}

/// The sealers of a node's secrets.
#[derive(Clone, Default)]
pub(super) struct Sealers {
    pub(super) current: Option<Sealer>,
    /// Of `cluster.accepted_secret`. It only opens.
    pub(super) accepted: Option<Sealer>,
    /// Of `cluster.previous_secret`. It only opens what is on disk.
    pub(super) previous: Option<Sealer>,
}

impl Sealers {
    /// Returns the text itself if the cluster has no secret.
    pub(super) fn seal(&self, context: &str, text: &str) -> String {
        self.current.as_ref().map_or_else(|| text.to_owned(), |sealer| sealer.seal(context, text.as_bytes()))
    }

    /// Opens a message from another node.
    pub(super) fn open_message(&self, context: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        self.current.iter().chain(&self.accepted).find_map(|sealer| sealer.open(context, sealed))
    }

    /// Returns the text, and whether it was sealed with the current secret.
    pub(super) fn open(&self, context: &str, sealed: &str) -> Option<(String, bool)> {
        [(&self.current, true), (&self.accepted, false), (&self.previous, false)].into_iter().find_map(
            |(sealer, is_current)| {
                Some((
                    String::from_utf8(sealer.as_ref()?.open(context, sealed.as_bytes())?).ok()?,
                    is_current,
                ))
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_and_context_open_a_value() {
        let sealer = Sealer([1; 32]);
        let sealed = sealer.seal("a", b"key");
        assert_eq!(sealer.open("a", sealed.as_bytes()), Some(b"key".to_vec()));
        assert_eq!(sealer.open("b", sealed.as_bytes()), None);
        assert_eq!(Sealer([2; 32]).open("a", sealed.as_bytes()), None);
        assert_eq!(sealer.open("a", b"AAAA"), None);
    }
}
