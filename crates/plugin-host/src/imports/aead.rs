//! The authenticated encryption of the `crypto` interface.

use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

use crate::contract::bindings::api::crypto::CryptoError;

/// A key and the nonce for one message.
pub(super) struct Cipher {
    key: LessSafeKey,
    nonce: Nonce,
}

impl Cipher {
    pub(super) fn new(algorithm: &str, key: &[u8], nonce: &[u8]) -> Result<Cipher, CryptoError> {
        let algorithm = match algorithm {
            "A128GCM" => &AES_128_GCM,
            "A256GCM" => &AES_256_GCM,
            _ => return Err(CryptoError::UnsupportedAlgorithm),
        };
        let key = UnboundKey::new(algorithm, key).map_err(|_| CryptoError::InvalidKey)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| CryptoError::UnsupportedAlgorithm)?;
        Ok(Cipher { key: LessSafeKey::new(key), nonce })
    }

    /// Returns the ciphertext, followed by the tag.
    pub(super) fn encrypt(self, aad: &[u8], mut data: Vec<u8>) -> Result<Vec<u8>, CryptoError> {
        let sealed = self.key.seal_in_place_append_tag(self.nonce, Aad::from(aad), &mut data);
        // This fails only for a message of many gigabytes, which no plugin can pass.
        sealed.map_err(|_| CryptoError::UnsupportedAlgorithm)?;
        Ok(data)
    }

    /// Returns `None` if the data is not authentic.
    pub(super) fn decrypt(self, aad: &[u8], mut data: Vec<u8>) -> Option<Vec<u8>> {
        let length = self.key.open_in_place(self.nonce, Aad::from(aad), &mut data).ok()?.len();
        data.truncate(length);
        Some(data)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// The vectors are test cases 2 and 14 of McGrew and Viega, "The Galois/Counter Mode of Operation".
    #[test]
    fn matches_the_published_vectors() {
        for (algorithm, key, expected) in [
            ("A128GCM", &[0; 16][..], "0388dace60b6a392f328c2b971b2fe78ab6e47d42cec13bdf53a67b21257bddf"),
            ("A256GCM", &[0; 32][..], "cea7403d4d606b6e074ec5d3baf39d18d0d1c8a799996bf0265b98b5d48ab919"),
        ] {
            let cipher = || Cipher::new(algorithm, key, &[0; 12]).unwrap();
            let sealed = cipher().encrypt(b"", vec![0; 16]).unwrap();
            assert_eq!(hex::encode(&sealed), expected);
            assert_eq!(cipher().decrypt(b"", sealed.clone()), Some(vec![0; 16]));
            assert_eq!(cipher().decrypt(b"other", sealed.clone()), None);
            for length in 0..sealed.len() {
                assert_eq!(cipher().decrypt(b"", sealed[..length].to_vec()), None);
            }
        }
    }

    #[test]
    fn parameters_must_fit_the_algorithm() {
        let error = |algorithm, key: &[u8], nonce: &[u8]| Cipher::new(algorithm, key, nonce).err();
        assert_eq!(error("A256GCM", &[0; 16], &[0; 12]), Some(CryptoError::InvalidKey));
        assert_eq!(error("A128GCM", &[0; 16], &[0; 16]), Some(CryptoError::UnsupportedAlgorithm));
        assert_eq!(error("A192GCM", &[0; 24], &[0; 12]), Some(CryptoError::UnsupportedAlgorithm));
    }
}
